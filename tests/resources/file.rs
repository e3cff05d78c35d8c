//! Files: the lock, the comparison and the rename.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
#[cfg(target_os = "linux")]
use std::{
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use tempfile::TempDir;
use tenure::resources::file::{read, split, write};
use tenure::{FencingToken, StaleToken};

use crate::scenarios::{Access, Number, number, resource_tests, stale};
use crate::token;

struct Writer(Arc<TempDir>);

impl Writer {
    fn path(&self) -> PathBuf {
        self.0.path().join("account-7")
    }
}

fn begin(_: Access) -> impl Fn() -> Writer {
    let directory = Arc::new(tempfile::tempdir().unwrap());
    move || Writer(Arc::clone(&directory))
}

/// The path of a file that is not there yet.
fn new_file() -> (TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("value");
    (directory, path)
}

impl Number for Writer {
    fn read(&mut self, access: Access, token: FencingToken) -> Result<u64, StaleToken> {
        match access {
            Access::Fenced => stale(read(self.path(), token)).map(number),
            Access::Unfenced => Ok(number(fs::read(self.path()).ok())),
        }
    }

    fn write(&mut self, access: Access, token: FencingToken, new: u64) -> Result<(), StaleToken> {
        match access {
            Access::Fenced => stale(write(self.path(), token, new.to_string().as_bytes())),
            Access::Unfenced => {
                // Replaces the file atomically: this test is about lost updates, not torn files.
                let new_file = tempfile::NamedTempFile::new_in(self.0.path()).unwrap();
                fs::write(new_file.path(), new.to_string()).unwrap();
                new_file.persist(self.path()).unwrap();
                Ok(())
            }
        }
    }
}

resource_tests!(with_a_lock, begin);

#[test]
fn an_empty_value_is_a_value_and_the_largest_token_is_stored_in_full() {
    let (_directory, path) = new_file();
    assert_eq!(read(&path, token(34)).unwrap(), None);
    write(&path, token(34), b"").unwrap();
    assert_eq!(read(&path, token(35)).unwrap().unwrap(), b"");
    assert!(stale(write(&path, token(34), b"late")).is_err());
    write(&path, FencingToken::MAX, b"5").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"9223372036854775807\n5");
}

#[test]
fn a_file_that_holds_no_token_is_left_as_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("foreign");
    fs::write(&path, "balance = 100\n").unwrap();
    for error in [
        write(&path, token(34), b"1").unwrap_err(),
        read(&path, token(34)).unwrap_err(),
    ] {
        assert_eq!(error.stale(), None);
        let text = error.to_string();
        assert!(
            text.contains("foreign") && text.contains("no fencing token"),
            "{text}"
        );
    }
    assert_eq!(fs::read(&path).unwrap(), b"balance = 100\n");
}

#[test]
fn the_files_that_a_crash_left_block_no_call() {
    let (directory, path) = new_file();
    write(&path, token(34), b"kept").unwrap();
    // Half of a new file, never renamed, and the lock's file.
    fs::write(directory.path().join("value#1"), "35\nhal").unwrap();
    assert_eq!(read(&path, token(34)).unwrap().unwrap(), b"kept");
    write(&path, token(34), b"x").unwrap();
    assert_eq!(
        split(&fs::read(&path).unwrap()).unwrap(),
        (token(34), Some(&b"x"[..]))
    );
}

#[test]
fn a_directory_that_is_not_there_is_an_error_that_names_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let error = write(directory.path().join("no/value"), token(34), b"1").unwrap_err();
    assert!(error.to_string().contains("no/value"), "{error}");
}

#[test]
fn an_unreadable_file_is_not_taken_for_a_missing_one() {
    let (directory, path) = new_file();
    fs::create_dir(&path).unwrap();
    for error in [
        read(&path, token(34)).unwrap_err(),
        write(&path, token(34), b"1").unwrap_err(),
    ] {
        assert!(error.to_string().contains("value: "), "{error}");
    }
    assert!(
        !directory.path().join("value#1").exists(),
        "nothing was put in its place"
    );
}

/// `flock` is part of util-linux, which every Linux has. This tests the operating system's lock.
#[test]
#[cfg(target_os = "linux")]
fn another_process_that_holds_the_lock_keeps_writers_waiting_until_it_is_killed() {
    let (directory, path) = new_file();
    write(&path, token(34), b"1").unwrap();
    let mut other = Command::new("flock")
        .arg("--no-fork")
        .arg(directory.path().join("value#0"))
        .args(["sh", "-c", "echo locked; exec sleep 60"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("flock, of the package util-linux");
    let mut locked = [0; 7];
    std::io::Read::read_exact(other.stdout.as_mut().unwrap(), &mut locked).unwrap();
    thread::scope(|scope| {
        let writer = scope.spawn(|| write(&path, token(34), b"2").map(|()| Instant::now()));
        thread::sleep(Duration::from_millis(150));
        let killed = Instant::now();
        other.kill().unwrap();
        other.wait().unwrap();
        let written = writer.join().unwrap().unwrap();
        assert!(written >= killed, "written while another held the lock");
    });
}

/// Writers that use different names for one file share its fence.
#[test]
#[cfg(unix)]
fn a_symbolic_link_is_the_file_that_it_points_to() {
    let (directory, path) = new_file();
    let link = directory.path().join("link");
    std::os::unix::fs::symlink("value", &link).unwrap();
    write(&link, token(33), b"1").unwrap();
    assert_eq!(read(&path, token(33)).unwrap().unwrap(), b"1");
    write(&link, token(34), b"2").unwrap();
    let late = stale(write(&path, token(33), b"3")).unwrap_err();
    assert_eq!(late.highest, token(34));
    assert_eq!(fs::read(&path).unwrap(), b"34\n2");
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
}

/// A process that is forked while a call holds the lock has a copy of the open lock file.
#[test]
#[cfg(target_os = "linux")]
fn a_child_that_was_forked_during_a_call_does_not_keep_the_lock() {
    let (_directory, path) = new_file();
    // A pipe holds the call up at the moment when it has the lock and reads the file.
    let made = Command::new("mkfifo").arg(&path).status().unwrap();
    assert!(made.success(), "mkfifo, of the package coreutils");
    thread::scope(|scope| {
        let writer = scope.spawn(|| write(&path, token(34), b"1"));
        // Opens when the writer has opened its end.
        let mut pipe = fs::File::options().write(true).open(&path).unwrap();
        let child = match ::fork::fork().expect("a process can fork") {
            ::fork::Fork::Parent(pid) => pid,
            ::fork::Fork::Child => {
                // The writer waits for the end of the pipe, so the child must close it.
                drop(pipe);
                thread::sleep(Duration::from_secs(30));
                std::process::exit(0)
            }
        };
        std::io::Write::write_all(&mut pipe, b"33\n0").unwrap();
        drop(pipe);
        writer.join().unwrap().unwrap();
        let begin = Instant::now();
        write(&path, token(34), b"2").unwrap();
        let waited = begin.elapsed();
        let child = rustix::process::Pid::from_raw(child).unwrap();
        rustix::process::kill_process(child, rustix::process::Signal::KILL).unwrap();
        rustix::process::waitpid(Some(child), rustix::process::WaitOptions::empty()).unwrap();
        assert!(waited < Duration::from_secs(15), "waited for {waited:?}");
    });
}

/// A file that is private, or that several users may write, stays so after a write.
#[cfg(unix)]
#[test]
fn a_write_keeps_the_permissions_of_the_file() {
    use std::os::unix::fs::PermissionsExt;

    let (_directory, path) = new_file();
    for (last, mode) in [(1, 0o600), (3, 0o660), (5, 0o644)] {
        write(&path, token(last), b"as it was").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        write(&path, token(last + 1), b"new").unwrap();
        read(&path, token(last + 2)).unwrap();
        let kept = fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        assert_eq!(kept, mode, "{kept:o} instead of {mode:o}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_read_does_not_rely_on_a_fence_whose_sync_has_failed() {
    let test = "file::a_read_does_not_rely_on_a_fence_whose_sync_has_failed";
    tenure_test_support::unsynced::in_a_directory_that_cannot_be_synced(test, |directory| {
        let path = directory.join("value");
        write(&path, token(34), b"1").unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"34\n1");
        let error = read(&path, token(34)).unwrap_err().to_string();
        assert!(error.contains("could not sync"), "{error}");
    });
}
