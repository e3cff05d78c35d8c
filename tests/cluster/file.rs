//! The store in a directory, also with a member in another process. In real time.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs};

use tempfile::TempDir;
use tenure::node::cluster::{Cluster, ClusterError, File, SessionId, Store, StoreError};
use tenure_test_support::stores::{Fixture, done, found, member, take, volatile};

use crate::{refusal, wait_until};

tenure_test_support::store_tests!(TempDir);

#[test]
fn the_shards_of_a_killed_process_are_taken_over_and_its_files_are_removed() {
    const DIRECTORY: &str = "TENURE_TEST_STORE";
    let join = |directory: &std::path::Path, address| {
        let builder = volatile(File::new(directory), address);
        done(builder.term(TempDir::SHORT_TERM).join())
    };
    if let Some(directory) = env::var_os(DIRECTORY) {
        let child = join(directory.as_ref(), "child");
        println!("\ntoken {}", take(&[&child], 1)[0].get());
        // Until it is killed, or its parent ends.
        let _ = std::io::stdin().read(&mut [0]);
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    found(File::new(directory.path()));
    let mut child = Command::new(env::current_exe().unwrap())
        .args(["the_shards_of_a_killed_process", "--nocapture"])
        .env(DIRECTORY, directory.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let token = lines.find_map(|line| line.unwrap().strip_prefix("token ")?.parse::<u64>().ok());
    child.kill().unwrap();
    child.wait().unwrap();
    let successor = join(directory.path(), "heir");
    assert!(take(&[&successor], 1)[0].get() > token.unwrap(), "I2");
    let sessions = || {
        fs::read_dir(directory.path().join("sessions"))
            .unwrap()
            .count()
    };
    wait_until(|| sessions() == 1);
}

#[test]
fn a_session_ends_even_if_another_program_has_put_a_file_into_its_directory() {
    let directory = tempfile::tempdir().unwrap();
    let (store, session) = (File::new(directory.path()), SessionId::new(1).unwrap());
    store
        .open_session(session, Duration::from_millis(10))
        .unwrap();
    let stray = format!("sessions/{session}/.DS_Store");
    fs::write(directory.path().join(stray), []).unwrap();
    wait_until(|| store.read(0).unwrap().sessions.is_empty());
}

#[test]
fn a_log_that_was_removed_cut_or_replaced_is_refused() {
    let damages: [fn(&std::path::Path); 3] = [
        |log| fs::remove_file(log).unwrap(),
        |log| fs::write(log, &fs::read(log).unwrap()[..30]).unwrap(),
        |log| fs::write(log, "something else entirely").unwrap(),
    ];
    for damage in damages {
        let directory = tempfile::tempdir().unwrap();
        let join = || member(File::new(directory.path()), "a").join();
        found(File::new(directory.path()));
        done(done(join()).leave());
        damage(&directory.path().join("log"));
        let error = match refusal(join()) {
            ClusterError::NotFounded { .. } => {
                refusal(Cluster::found(File::new(directory.path()), "test"))
            }
            error => error,
        };
        let ClusterError::Store(error) = error else {
            panic!("another error")
        };
        assert!(matches!(*error, StoreError::Refused(_)), "{error}");
    }
}

#[test]
fn a_path_that_is_no_directory_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let error = refusal(member(File::new(file.path()), "a").join()).to_string();
    assert!(
        error.contains("refuses") && error.contains(file.path().to_str().unwrap()),
        "{error}"
    );
}

#[cfg(target_os = "linux")]
#[test]
fn no_entry_is_read_from_a_directory_that_a_power_failure_can_remove() {
    let test = "file::no_entry_is_read_from_a_directory_that_a_power_failure_can_remove";
    tenure_test_support::unsynced::in_a_directory_that_cannot_be_synced(test, |parent| {
        let store = File::new(parent.join("store"));
        let error = store.append(1, b"entry", 0).unwrap_err().to_string();
        assert!(error.contains("could not sync"), "{error}");
        assert_eq!(store.read(0).unwrap().last, 0);
    });
}
