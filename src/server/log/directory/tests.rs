use super::*;
use crate::server::log::{Saved, SavedMode};

fn lock(name: &str, left: Option<u64>) -> Saved {
    Saved {
        db: 1,
        name: name.into(),
        value: b"\xff\0".to_vec(),
        left,
        mode: SavedMode::Permit(3),
    }
}

fn read(path: &Path) -> Contents {
    let contents = Contents::read(path).expect("it can be read");
    assert!(contents.damage.is_empty(), "{contents:?}");
    contents
}

fn open(path: &Path) -> (Directory, Contents) {
    let (owner, contents) = (DirectoryLock::new(path).expect("it is free"), read(path));
    crate::reservation::File::open(path.join("tokens")).expect("it is free");
    let directory = Directory::open(owner, &contents);
    if contents.is_new {
        directory
            .save(Locks::default, Duration::ZERO, false)
            .expect("saved");
    }
    (directory, contents)
}

#[test]
fn what_was_saved_and_noted_is_found_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("new");
    let (first, contents) = open(&path);
    assert_eq!(
        (contents.locks.held.len(), contents.recovery_wait),
        (0, Duration::ZERO)
    );
    let gone = Change::Gone {
        db: 0,
        name: vec![],
        value: vec![1],
    };
    first
        .append(vec![Change::Taken(lock("before", None))])
        .expect("noted");
    first
        .save(
            || Locks {
                held: vec![lock("a", Some(5))],
                unconfirmed: vec![],
            },
            Duration::ZERO,
            false,
        )
        .expect("saved");
    first
        .append(vec![Change::Taken(lock("b", None))])
        .expect("noted");
    first.append(vec![gone.clone()]).expect("noted");
    first.record_ttl(Duration::from_secs(1)).expect("noted");
    drop(first);
    for _ in 0..2 {
        let (_, contents) = open(&path);
        assert_eq!(contents.locks.held, [lock("a", Some(5))]);
        assert_eq!(
            contents.changes,
            [Change::Taken(lock("b", None)), gone.clone()]
        );
        assert_eq!(contents.recovery_wait, Duration::from_millis(1_500));
    }
    let (last, _) = open(&path);
    last.save(Locks::default, Duration::from_millis(7), true)
        .expect("saved");
    drop(last);
    let (last, contents) = open(&path);
    assert_eq!(
        contents.recovery_wait,
        Duration::from_millis(7),
        "it is not over yet"
    );
    last.save(Locks::default, Duration::ZERO, true)
        .expect("saved");
    let contents = read(&path);
    assert_eq!((contents.locks.held.len(), contents.changes.len()), (0, 0));
    assert_eq!(contents.recovery_wait, Duration::ZERO);
}

#[test]
fn a_crash_leaves_all_changes_of_a_transaction_or_none() {
    let directory = tempfile::tempdir().expect("a directory");
    let (open, _) = open(directory.path());
    let changes = ["a", "b"].map(|name| Change::Taken(lock(name, None)));
    open.atomically(|| {
        for change in &changes {
            open.append(vec![change.clone()]).expect("noted");
            assert_eq!(read(directory.path()).changes, []);
        }
    })
    .expect("committed");
    assert_eq!(read(directory.path()).changes, changes);
}

#[test]
fn no_snapshot_is_stored_with_the_changes_of_a_failed_commit() {
    let directory = tempfile::tempdir().expect("a directory");
    let (open, _) = open(directory.path());
    let during = || {
        open.fail_commits();
        let change = || {
            open.append(vec![Change::Taken(lock("a", None))])
                .expect("room");
        };
        open.atomically(change).expect_err("the disk fails");
        Locks {
            held: vec![lock("a", None)],
            unconfirmed: vec![],
        }
    };
    open.save(during, Duration::ZERO, false)
        .expect_err("it ran meanwhile");
    open.save(Locks::default, Duration::ZERO, true)
        .expect_err("it ran before");
    let contents = read(directory.path());
    assert!(contents.locks.held.is_empty() && contents.changes.is_empty() && !contents.is_final);
}

/// A snapshot lowers the longest TTL to that of locks which it may have missed.
#[test]
fn a_ttl_is_covered_until_a_snapshot_has_its_lock() {
    let directory = tempfile::tempdir().expect("a directory");
    let recovery_wait = || read(directory.path()).recovery_wait;
    let (open, _) = open(directory.path());
    open.record_ttl(Duration::from_secs(100)).expect("noted");
    assert_eq!(recovery_wait(), Duration::from_secs(150));
    let during = || {
        open.record_ttl(Duration::from_secs(10))
            .expect("covered already");
        Locks::default()
    };
    open.save(during, Duration::ZERO, false).expect("saved");
    assert_eq!(recovery_wait(), Duration::from_secs(10));
    open.save(Locks::default, Duration::ZERO, false)
        .expect("saved");
    assert_eq!(recovery_wait(), Duration::ZERO);
    open.record_ttl(Duration::from_secs(1)).expect("noted");
    assert_eq!(recovery_wait(), Duration::from_millis(1_500));
}

#[test]
fn a_directory_does_not_move_with_the_working_directory() {
    let lock = DirectoryLock::new(Path::new(".")).expect("free");
    assert_eq!(lock.path, std::env::current_dir().expect("it exists"));
}

/// A process that is forked has such a copy until it runs its own program.
#[cfg(unix)]
#[test]
fn a_copy_of_the_descriptor_does_not_keep_a_directory_locked() {
    let directory = tempfile::tempdir().expect("a directory");
    let lock = DirectoryLock::new(directory.path()).expect("free");
    let _copy = lock
        .lock
        .as_ref()
        .expect("locked")
        .try_clone()
        .expect("a descriptor");
    assert!(DirectoryLock::new(directory.path()).is_err());
    drop(lock);
    DirectoryLock::new(directory.path()).expect("free again");
}
