//! More than one process. Each test is its own child: it starts this program again, for itself
//! alone, and finds out by a variable which of the two it is.

use std::env;
use std::io::{BufRead, BufReader, Read, Write};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use fork::{Fork, fork};
use rustix::process::{Pid, Resource, Rlimit, WaitOptions, setrlimit, waitpid};
use tenure::LockManager;
use tenure::reservation::{File, Reservation, ReservationError};
use tenure_test_support::threads::while_repeating;

use super::{assert_storage, beside, first, unused, used};

const VARIABLE: &str = "TENURE_TEST_CHILD";

/// The path that this process was given, if it is a child.
fn as_child() -> Option<PathBuf> {
    env::var_os(VARIABLE).map(PathBuf::from)
}

/// A process that is killed when the test ends, whichever way.
struct Running {
    child: Child,
    out: BufReader<ChildStdout>,
}

impl Running {
    /// Starts `command`, which ends in this program, for that test.
    fn start(mut command: Command, test: &str, path: &std::path::Path) -> Self {
        let mut child = command
            .args([
                &format!("file::processes::{test}"),
                "--exact",
                "--nocapture",
            ])
            .env(VARIABLE, path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("this program starts again");
        let out = BufReader::new(child.stdout.take().unwrap());
        Self { child, out }
    }

    /// Reads until it has said that.
    fn wait_for(&mut self, words: &str) {
        let mut said = String::new();
        while !said.lines().last().is_some_and(|line| line.contains(words)) {
            let read = self.out.read_line(&mut said).unwrap();
            assert!(read > 0, "it never said {words:?}, but {said}");
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn this_program() -> Command {
    Command::new(env::current_exe().unwrap())
}

#[test]
fn a_second_process_is_kept_out_and_told_by_whom_until_the_first_is_killed() {
    if let Some(path) = as_child() {
        let mut file = File::open(path).unwrap();
        println!("\nhas handed out {}", first(&mut file, 10));
        // For ever, unless the parent is gone.
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        return;
    }
    let (_directory, path) = used();
    let test = "a_second_process_is_kept_out_and_told_by_whom_until_the_first_is_killed";
    let mut other = Running::start(this_program(), test, &path);
    other.wait_for("has handed out 11");
    let number = other.child.id();
    let error = File::open(&path).unwrap_err();
    assert!(matches!(error, ReservationError::Held { .. }), "{error:?}");
    assert!(
        error.to_string().contains(&format!("process {number},")),
        "{error}"
    );
    drop(other);
    assert_eq!(first(&mut File::open(&path).unwrap(), 10), 21);
}

#[test]
fn a_second_time_in_the_same_process_is_refused_and_says_so() {
    let (_directory, path) = used();
    let file = File::open(&path).unwrap();
    let error = File::open(&path).unwrap_err();
    let expected = format!("this process ({})", std::process::id());
    assert!(error.to_string().contains(&expected), "{error}");
    drop(file);
    File::open(&path).unwrap();
}

#[test]
fn a_full_disk_is_an_error_that_risks_no_token_and_ends_when_there_is_space() {
    if let Some(path) = as_child() {
        return fill_and_free_space(&path);
    }
    let (_directory, path) = used();
    let test = "a_full_disk_is_an_error_that_risks_no_token_and_ends_when_there_is_space";
    // A process that exceeds its limit for the size of files is killed by a signal, unless it
    // ignores the signal. The program inherits that from the shell. Then it gets an error, like
    // that of a full disk, in the middle of a write. This works for root, too.
    let mut shell = Command::new("sh");
    shell.args(["-c", "trap '' XFSZ; exec \"$0\" \"$@\""]);
    shell.arg(env::current_exe().unwrap());
    let mut other = Running::start(shell, test, &path);
    other.wait_for("made space");
    drop(other);
    assert_eq!(first(&mut File::open(&path).unwrap(), 10), 31);
}

fn fill_and_free_space(path: &std::path::Path) {
    let ten = NonZeroU64::new(10).unwrap();
    let limit = |bytes| {
        let limit = Rlimit {
            current: bytes,
            maximum: None,
        };
        setrlimit(Resource::Fsize, limit).unwrap();
    };
    let mut file = File::open(path).unwrap();
    assert_eq!(first(&mut file, 10), 11);
    let before = std::fs::read(path).unwrap();
    for space in [0, 1, 20] {
        limit(Some(space));
        let failed = file.reserve(ten);
        let opened = File::open(beside(path, ".other"));
        limit(None);
        let text = assert_storage(failed, &beside(path, ".tmp"));
        assert!(text.contains("could not write"), "{text}");
        assert_storage(opened, &beside(path, ".other"));
        assert_eq!(std::fs::read(path).unwrap(), before);
        // It does not keep the space that others need.
        assert!(!beside(path, ".tmp").exists());
    }
    assert_eq!(first(&mut file, 10), 21);
    println!("\nmade space");
}

#[test]
fn a_file_that_is_closed_can_be_opened_at_once_while_other_threads_start_processes() {
    let (_directory, path) = used();
    let meddle = || {
        // Has a copy of every open file until it runs its own program.
        let status = Command::new("true").status().unwrap();
        assert!(status.success());
    };
    while_repeating(meddle, || {
        let until = Instant::now() + Duration::from_secs(1);
        let mut outcome = Ok(());
        while Instant::now() < until && outcome.is_ok() {
            outcome = File::open(&path).map(drop);
        }

        assert_eq!(outcome, Ok(()));
    });
}

#[test]
fn managers_on_one_file_grant_rising_tokens_one_after_the_other() {
    let (_directory, path) = unused();
    let mut last = 0;
    for _ in 0..10 {
        let locks = LockManager::builder()
            .reservation(File::open(&path).unwrap())
            .block_size(NonZeroU64::new(100).unwrap())
            .build()
            .unwrap();
        for _ in 0..500 {
            // The next block is on its way, now and then.
            let lease = loop {
                if let Ok(lease) = locks.try_acquire("key", 1, Duration::from_secs(600)) {
                    break lease;
                }
                thread::sleep(Duration::from_micros(50));
            };
            assert!(lease.token().get() > last);
            last = lease.token().get();
            lease.release().unwrap();
        }
    }
    assert!(last >= 5000);
}

/// Forks. The child does that, and ends without the test's harness, which has no threads there.
fn forked(child: impl FnOnce()) -> Pid {
    match fork().expect("a process can fork") {
        Fork::Parent(pid) => Pid::from_raw(pid).expect("not zero"),
        Fork::Child => {
            let well = std::panic::catch_unwind(std::panic::AssertUnwindSafe(child)).is_ok();
            std::process::exit(i32::from(!well))
        }
    }
}

#[test]
fn a_child_that_was_forked_is_handed_tokens_when_its_parent_lets_go_and_not_before() {
    let ten = NonZeroU64::new(10).unwrap();
    let Some(path) = as_child() else {
        let (_directory, path) = unused();
        let test =
            "a_child_that_was_forked_is_handed_tokens_when_its_parent_lets_go_and_not_before";
        return Running::start(this_program(), test, &path).wait_for("all was well");
    };
    let mut file = File::open(&path).unwrap();
    assert_eq!(first(&mut file, 10), 1);
    let (mut told, mut tell) = std::io::pipe().unwrap();
    let (mut asked, mut ask) = std::io::pipe().unwrap();
    let mut mine = Some(file);
    let copy = &mut mine;
    let child = forked(move || {
        let mut file = copy.take().unwrap();
        let refused = file.reserve(ten).unwrap_err();
        assert!(
            matches!(refused, ReservationError::Held { .. }),
            "{refused}"
        );
        ask.write_all(&[0]).unwrap();
        told.read_exact(&mut [0]).unwrap();
        // Tokens that the parent has handed out since are not handed out again.
        assert_eq!(first(&mut file, 10), 21);
        assert!(File::open(&path).is_err(), "the lock is the child's now");
    });
    let _ = asked.read_exact(&mut [0]);
    let mut file = mine.take().unwrap();
    assert_eq!(first(&mut file, 10), 11);
    drop(file);
    tell.write_all(&[0]).unwrap();
    let (_, status) = waitpid(Some(child), WaitOptions::empty()).unwrap().unwrap();
    assert_eq!(status.exit_status(), Some(0));
    println!("\nall was well");
}

/// As daemons do: the file is opened, so that errors are told, and then the process goes to the
/// background.
#[test]
fn a_process_that_leaves_its_file_to_a_child_and_ends_is_succeeded_by_it() {
    let Some(path) = as_child() else {
        let (_directory, path) = unused();
        let test = "a_process_that_leaves_its_file_to_a_child_and_ends_is_succeeded_by_it";
        let mut daemon = Running::start(this_program(), test, &path);
        daemon.wait_for("has handed out 11");
        assert!(matches!(
            File::open(&path),
            Err(ReservationError::Held { .. })
        ));
        return;
    };
    let mut file = File::open(&path).unwrap();
    assert_eq!(first(&mut file, 10), 1);
    let mut mine = Some(file);
    let copy = &mut mine;
    forked(move || {
        let mut file = copy.take().unwrap();
        println!("\nhas handed out {}", first(&mut file, 10));
        // Until the test's end of the pipe closes.
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
    });
    // Drops nothing, as a daemon's parent.
    std::process::exit(0);
}
