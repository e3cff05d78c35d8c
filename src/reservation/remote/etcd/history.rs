//! Compacts etcd's history before it fills the quota.
//!
//! etcd keeps each revision until a compaction, and by default never compacts. At its quota it
//! refuses the writes of all its users. A compaction cuts the history of all users too, so it comes
//! late, and leaves the recent revisions:
//!
//! 1. A writer *looks* at the server's status in the background: once a second, or after it has
//!    filled a 64th of the free space. At rest it never looks.
//! 2. It keeps a *mark*: a revision, and the bytes that were in use then. The mark follows the
//!    present while at most a quarter of the quota is in use, and whenever the use has fallen below
//!    the mark's.
//! 3. It compacts up to the mark when half of the quota is in use, and a third of the space that
//!    was free at the mark has filled since. So it does not compact while the use is steady, be it
//!    live data or the history that another compaction leaves.
//! 4. A writer may not live that long. If its first look finds three quarters in use, it compacts
//!    at once, and leaves one revision for each 32 KiB of the quota.
//! 5. With authentication, only root may compact. After such a refusal, the writer stops while nine
//!    tenths are in use. The rest is for the other users.
//!
//! Writers need no agreement. Their marks are close to each other, so the first compaction leaves
//! the others little to do. A watch from a compacted revision is cancelled; its owner reads anew.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, StatusResponse};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::is_denied;
use crate::reservation::ReservationError;
use crate::reservation::remote::retry::Fault;

/// Servers before 3.6 don't report theirs.
const DEFAULT_QUOTA: i64 = 2 << 30;
/// The bytes of a revision besides its values, roughly.
const OVERHEAD: usize = 1024;
const QUOTA_PER_KEPT_REVISION: i64 = 32 << 10;

const INTERVAL: Duration = Duration::from_secs(1);
/// A look that has failed is repeated after that time.
const TIMEOUT: Duration = Duration::from_secs(5);

const NEARLY_FULL: &str = "etcd is near its quota, and only root may compact its history: run \
    `etcdctl compact`, and start etcd with `--auto-compaction-retention=1m`";

/// What one connection knows of the size of etcd's database. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Compactor(Arc<Mutex<CompactorState>>);

#[derive(Default)]
struct CompactorState {
    mark: Option<RevisionMark>,
    /// The first write after that time looks.
    next_look: Option<Instant>,
    /// The bytes that may be written before the next look.
    allowance: usize,
    is_compaction_denied: bool,
    /// Compaction is denied and the quota nearly full, so writes are refused.
    is_stopped: bool,
}

#[derive(Clone, Copy)]
struct RevisionMark {
    revision: i64,
    used: i64,
}

impl Compactor {
    /// Precedes each write, whose values have that many bytes. It waits only if writes are stopped.
    pub(crate) async fn before_write(&self, client: &Client, bytes: usize) -> Result<(), Fault> {
        let (is_due, is_stopped) = {
            let mut state = self.0.lock();
            (state.count_write(bytes), state.is_stopped)
        };
        if is_due {
            let look = tokio::spawn(timeout(TIMEOUT, self.clone().look(client.clone())));
            if is_stopped {
                // The runtime of a store runs only while a call waits.
                let _ = look.await;
            }
        }
        if is_stopped && self.0.lock().is_stopped {
            let reason = NEARLY_FULL.to_owned();
            return Err(ReservationError::Storage { reason }.into());
        }
        Ok(())
    }

    /// An error needs no handling: a later look tries again, or the writes get it too.
    async fn look(self, mut client: Client) {
        let Ok(status) = client.status().await else {
            return;
        };
        let Some(revision) = self.0.lock().plan(&status) else {
            return;
        };
        let compacted = client.compact(revision, None).await;
        let is_denied = compacted.as_ref().is_err_and(is_denied);
        #[cfg(feature = "tracing")]
        if is_denied {
            tracing::warn!(target: "tenure", error = NEARLY_FULL, "compaction refused");
        }
        let mut state = self.0.lock();
        state.is_compaction_denied = is_denied;
        state.update_stop(&status);
    }
}

impl CompactorState {
    /// Returns whether the caller has to look.
    fn count_write(&mut self, bytes: usize) -> bool {
        self.allowance = self.allowance.saturating_sub(bytes + OVERHEAD);
        let now = Instant::now();
        if self.allowance > 0 && self.next_look.is_some_and(|next| now < next) {
            return false;
        }
        self.allowance = usize::MAX;
        self.next_look = Some(now + TIMEOUT);
        true
    }

    /// Returns the revision up to which the history has to be compacted now.
    fn plan(&mut self, status: &StatusResponse) -> Option<i64> {
        let quota = match status.db_size_quota() {
            ..0 => i64::MAX,
            0 => DEFAULT_QUOTA,
            quota => quota,
        };
        let now = RevisionMark {
            revision: status.header()?.revision(),
            used: status.raft_used_db_size().clamp(0, quota),
        };
        self.next_look = Some(Instant::now() + INTERVAL);
        self.allowance = usize::try_from((quota - now.used) / 64).unwrap_or(usize::MAX);
        self.update_stop(status);

        let Some(mark) = self.mark else {
            self.mark = Some(now);
            let kept_from = now.revision - quota / QUOTA_PER_KEPT_REVISION;
            return (now.used >= quota / 4 * 3).then_some(kept_from.max(now.revision / 2));
        };
        let is_due = now.used >= quota / 2 && now.used - mark.used > (quota - mark.used) / 3;
        if is_due || now.used <= quota / 4 || now.used < mark.used {
            self.mark = Some(now);
        }
        is_due.then_some(mark.revision)
    }

    /// A quota that is only assumed stops no write.
    fn update_stop(&mut self, status: &StatusResponse) {
        let quota = status.db_size_quota();
        let is_nearly_full = quota > 0 && status.raft_used_db_size() >= quota / 10 * 9;
        self.is_stopped = self.is_compaction_denied && is_nearly_full;
    }
}
