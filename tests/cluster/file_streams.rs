//! The streams of the store in a directory: torn writes, damage, and a writer in another process.
//! In real time.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
#[cfg(unix)]
use std::{
    collections::BTreeSet,
    env,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use tempfile::TempDir;
use tenure::node::cluster::{File, SessionId, Store, StoreError};
use tenure_test_support::stores::LONG;
use tenure_test_support::stores::streams::{numbers, record};

const SESSION: SessionId = SessionId::new(7).unwrap();

/// A store with a live session, whose stream has the records 1 to `count`.
fn with_records(count: u64) -> (TempDir, File) {
    let directory = tempfile::tempdir().unwrap();
    let store = File::new(&directory);
    store.open_session(SESSION, LONG).unwrap();
    (1..=count).for_each(|number| append(&store, number));
    (directory, store)
}

fn append(store: &File, number: u64) {
    store
        .append_record(SESSION, number, &record(number), 0)
        .unwrap();
}

fn stream(directory: &impl AsRef<Path>) -> PathBuf {
    directory.as_ref().join(format!("streams/{SESSION}"))
}

/// The bytes that the append of record 3 adds to the first segment.
fn third_frame() -> Vec<u8> {
    let (directory, store) = with_records(2);
    let path = stream(&directory).join("1.0");
    let before = fs::read(&path).unwrap();
    append(&store, 3);
    fs::read(path)
        .unwrap()
        .strip_prefix(&before[..])
        .unwrap()
        .to_vec()
}

fn add_to_the_first_segment(directory: &TempDir, bytes: &[u8]) {
    let file = fs::File::options()
        .append(true)
        .open(stream(directory).join("1.0"));
    file.unwrap().write_all(bytes).unwrap();
}

#[test]
fn a_torn_record_is_ignored_and_can_be_written_again() {
    let frame = third_frame();
    let zeros_from = |start| [&frame[..start], &vec![0; frame.len() - start]].concat();
    let without_head = [&[0; 40], &frame[40..]].concat();
    let cut = [1, 39, 40, frame.len() - 1].map(|length| frame[..length].to_vec());
    for torn in cut
        .into_iter()
        .chain([0, 20, 40].map(zeros_from))
        .chain([without_head])
    {
        let (directory, _) = with_records(2);
        add_to_the_first_segment(&directory, &torn);
        // And a later try has left the beginning of a segment.
        fs::write(stream(&directory).join("2.2"), "tenu").unwrap();
        let store = File::new(&directory);
        assert_eq!(numbers(&store, SESSION, 0), [1, 2]);
        append(&store, 3);
        store.close_session(SESSION).unwrap();
        assert_eq!(numbers(&store, SESSION, 2), [3]);
        assert_eq!(numbers(&store, SESSION, 0), [1, 2, 3]);
    }
}

/// I1. The writer was paused between the check of its session and its write.
#[test]
fn a_record_that_is_written_after_the_end_was_read_stays_hidden() {
    let (directory, store) = with_records(2);
    store.close_session(SESSION).unwrap();
    assert_eq!(numbers(&store, SESSION, 1), [2]);
    add_to_the_first_segment(&directory, &third_frame());
    assert_eq!(numbers(&File::new(&directory), SESSION, 0), [1, 2]);
}

#[test]
fn a_damaged_stream_is_refused() {
    fn flip(stream: &Path, offset: usize) {
        let mut bytes = fs::read(stream.join("3.4")).unwrap();
        bytes[offset] ^= 2;
        fs::write(stream.join("3.4"), bytes).unwrap();
    }
    let damages: [fn(&Path); 7] = [
        // The format, the head of the first frame, and its record.
        |stream| flip(stream, 8),
        |stream| flip(stream, 26),
        |stream| flip(stream, 50),
        |stream| fs::remove_file(stream.join("1.0")).unwrap(),
        |stream| fs::remove_file(stream.join("2.2")).unwrap(),
        |stream| fs::rename(stream.join("open"), stream.join("end.7")).unwrap(),
        |stream| fs::remove_file(stream.join("open")).unwrap(),
    ];
    for (index, damage) in damages.into_iter().enumerate() {
        let (directory, store) = with_records(2);
        // Each new store begins a segment.
        for pair in [[3, 4], [5, 6]] {
            let store = File::new(&directory);
            for number in pair {
                append(&store, number);
            }
        }
        store.close_session(SESSION).unwrap();
        damage(&stream(&directory));
        let answer = store.records(SESSION, 0);
        assert!(
            matches!(answer, Err(StoreError::Refused(_))),
            "{index}: {answer:?}"
        );
    }
}

/// A copy over the directory leaves the later segments in place.
#[test]
fn a_writer_notices_that_an_older_copy_has_replaced_any_of_its_segments() {
    for name in ["1.0", "2.3", "3.6"] {
        for appends in [true, false] {
            let (directory, store) = with_records(0);
            let append = |number| store.append_record(SESSION, number, &vec![1; 100_000], 0);
            (1..=8).for_each(|number| append(number).unwrap());
            let segment = fs::File::options()
                .write(true)
                .open(stream(&directory).join(name));
            segment.unwrap().set_len(100_049).unwrap();
            let answer = if appends {
                append(9)
            } else {
                store.stream_ends(&[(SESSION, 8)]).map(drop)
            };
            let is_noticed = matches!(answer, Err(StoreError::RolledBack));
            assert!(is_noticed, "{name}: {answer:?}");
        }
    }
}

#[test]
fn old_records_free_their_space_and_a_removed_stream_leaves_no_file() {
    let (directory, store) = with_records(0);
    for number in 1..=100 {
        store
            .append_record(SESSION, number, &vec![1; 50_000], number)
            .unwrap();
    }
    let files = fs::read_dir(stream(&directory)).unwrap();
    let size: u64 = files
        .map(|file| file.unwrap().metadata().unwrap().len())
        .sum();
    assert!(size < 400_000, "{size}");
    store.close_session(SESSION).unwrap();
    store.remove_stream(SESSION).unwrap();
    assert_eq!(
        fs::read_dir(directory.path().join("streams"))
            .unwrap()
            .count(),
        0
    );
}

/// A limit on the size of files stands in for a full disk.
#[cfg(unix)]
#[test]
fn an_append_without_space_leaves_nothing_behind() {
    const DIRECTORY: &str = "TENURE_TEST_FULL_STREAM";
    let files = |directory: &Path| {
        let files = fs::read_dir(stream(&directory)).unwrap();
        let size = |file: fs::DirEntry| (file.file_name(), file.metadata().unwrap().len());
        files.flatten().map(size).collect::<BTreeSet<_>>()
    };
    if let Some(directory) = env::var_os(DIRECTORY) {
        let store = File::new(&directory);
        append(&store, 1);
        let before = files(directory.as_ref());
        for _ in 0..5 {
            let long = store.append_record(SESSION, 2, &vec![1; 100_000], 0);
            assert!(long.is_err());
            assert_eq!(files(directory.as_ref()), before);
        }
        return append(&store, 2);
    }
    let (directory, store) = with_records(0);
    let child = Command::new("sh")
        .args(["-c", r#"trap '' XFSZ; ulimit -f 64; exec "$@""#, "sh"])
        .arg(env::current_exe().unwrap())
        .arg("an_append_without_space")
        .env(DIRECTORY, directory.path())
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&child.stdout);
    assert!(child.status.success(), "{output}");
    assert_eq!(numbers(&store, SESSION, 0), [1, 2]);
}

/// I1.
#[cfg(unix)]
#[test]
fn a_paused_process_holds_up_no_reader_and_adds_no_record_when_it_goes_on() {
    use rustix::process::{Pid, Signal, kill_process};

    const DIRECTORY: &str = "TENURE_TEST_STREAM";
    if let Some(directory) = env::var_os(DIRECTORY) {
        let store = File::new(directory);
        let is_stored = |number: &u64| {
            store
                .append_record(SESSION, *number, &record(*number), 0)
                .is_ok()
        };
        (1..u64::MAX)
            .take_while(is_stored)
            .for_each(|number| println!("\nstored {number}"));
        return;
    }
    for _ in 0..20 {
        let (directory, store) = with_records(0);
        let mut child = Command::new(env::current_exe().unwrap())
            .args(["a_paused_process_holds_up_no_reader", "--nocapture"])
            .env(DIRECTORY, directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut stored =
            lines.filter_map(|line| line.unwrap().strip_prefix("stored ")?.parse::<usize>().ok());
        let third = stored.nth(2).unwrap();
        kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
        store.close_session(SESSION).unwrap();
        let at_the_end = store.records(SESSION, 0);
        kill_process(Pid::from_child(&child), Signal::CONT).unwrap();
        let (last, count) = (stored.last().unwrap_or(third), at_the_end.unwrap().len());
        assert!(child.wait().unwrap().success());
        assert!(count == last || count == last + 1, "{count} of {last}");
        assert_eq!(numbers(&store, SESSION, 0).len(), count);
    }
}
