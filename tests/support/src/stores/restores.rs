//! Clusters whose store is restored from a backup, with the steps of the manual.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use tempfile::TempDir;
use tenure::FencingToken;
use tenure::node::Node;
use tenure::node::cluster::{Cluster, ClusterBuilder, ClusterError, File, Status, Store};

use super::journals::{assert_kept, journaled, take_and_release, take_durably};
use super::{Fixture, LONG, SLOTS, TIMEOUT, done, eventually, loads};

/// A store that no other test uses, and its backup tool.
pub trait Backups: Fixture {
    fn back_up(&self);

    /// Puts the backup in place of the store's data.
    fn restore(&self);
}

/// A store in a directory. It is reached by a link, so that a restore is one step.
pub struct Directory(TempDir);

impl Directory {
    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

impl Fixture for Directory {
    const SHORT_TERM: Duration = TempDir::SHORT_TERM;

    fn new() -> Option<Self> {
        let directory = Self(tempfile::tempdir().unwrap());
        fs::create_dir(directory.path("data")).unwrap();
        symlink("data", directory.path("store")).unwrap();
        Some(directory)
    }

    fn store(&self) -> impl Store {
        File::new(self.path("store"))
    }
}

impl Backups for Directory {
    fn back_up(&self) {
        // A keep-alive may rename a file under the copy.
        eventually(|| {
            let _ = fs::remove_dir_all(self.path("backup"));
            copy_directory(&self.path("data"), &self.path("backup")).ok()
        });
    }

    fn restore(&self) {
        symlink("backup", self.path("link")).unwrap();
        fs::rename(self.path("link"), self.path("store")).unwrap();
    }
}

pub fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &copy)?;
        } else {
            fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}

#[track_caller]
pub fn assert_stops_rolled_back(member: &Cluster) {
    let reason = eventually(|| match member.status() {
        Status::Stopped(reason) => Some(reason),
        _ => None,
    });
    let is_rolled_back = matches!(reason, ClusterError::RolledBack { .. });
    assert!(is_rolled_back, "{reason}");
    assert_eq!(member.node().shards(), []);
}

#[track_caller]
pub fn assert_cannot_join(builder: ClusterBuilder) {
    let joined = builder.join().wait_timeout(TIMEOUT);
    let is_refused = matches!(joined, Err(ClusterError::RolledBack { .. }));
    assert!(is_refused, "{joined:?}");
}

/// A durable lease on the key `late`, and the time until which its holder relies on it.
fn take_late(members: &[&Cluster], ttl: Duration) -> (FencingToken, Instant) {
    let take = |member: &&Cluster| {
        let node = member.node();
        let lease = node.try_acquire("late", 1, ttl).ok()?;
        let deadline = lease.durable().wait().ok()?;
        let until = Instant::now() + deadline.saturating_duration_since(node.precise_now());
        Some((lease.detach(), until))
    };
    eventually(|| members.iter().find_map(take))
}

/// Recovers the store. A new member then has no lock of the backup, and makes new ones durable.
fn recover(
    builder: impl Fn() -> ClusterBuilder,
    ttl: Duration,
    late: (FencingToken, Instant),
) -> Cluster {
    done(builder().recover(ttl, 100));
    let heir = done(builder().join());
    let token = eventually(|| heir.node().try_acquire("late", 2, ttl).ok()).token();
    assert!(Instant::now() >= late.1, "I1");
    assert!(token > late.0, "I2");
    let tokens = take_durably(&[&heir], 10);
    assert_kept(&[&heir], &tokens);
    heir
}

pub fn members_at_rest_notice_lost_records_and_serve_again_after_a_recovery<F: Backups>(
    fixture: &F,
) {
    let builder = |address| journaled(fixture.store(), address).term(F::SHORT_TERM);
    let [a, b] = ["a", "b"].map(|address| done(builder(address).join()));
    assert_eq!(loads(&b), [2, 2]);
    take_and_release(&[&a, &b], 10);
    fixture.back_up();
    let (token, _) = take_late(&[&a, &b], LONG);
    // Its expiry would be a record, and the members are to write none after the restore.
    let nodes = [a.node(), b.node()];
    let release = |node: &&Node| node.release("late", token).is_ok();
    let node = eventually(|| nodes.into_iter().find(release));
    eventually(|| node.flush(node.span_of("late")?).wait().ok());
    fixture.restore();

    assert_stops_rolled_back(&a);
    assert_stops_rolled_back(&b);
    assert_cannot_join(builder("c"));
    recover(|| builder("c"), F::SHORT_TERM, (token, Instant::now()));
}

/// No member is left to tell what the backup lacks.
pub fn a_recovery_outlasts_the_locks_and_epochs_that_the_backup_lacks<F: Backups>(fixture: &F) {
    let builder = || {
        journaled(fixture.store(), "a")
            .shards(1)
            .term(F::SHORT_TERM)
    };
    let a = done(builder().join());
    take_durably(&[&a], 10);
    fixture.back_up();
    for _ in 0..3 {
        done(a.split(0..1, 1..SLOTS));
        done(a.merge(0..1, 1..SLOTS));
    }
    let ttl = 4 * F::SHORT_TERM;
    let (late, node) = (take_late(&[&a], ttl), a.node().clone());
    drop(a);
    eventually(|| node.shards().is_empty().then_some(()));
    fixture.restore();

    let _heir = recover(builder, ttl, late);
    let store = fixture.store();
    eventually(|| (store.streams().unwrap().len() == 1).then_some(()));
}
