//! The state that a member's tasks share, and what it does while it leads.

use std::io;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::directory::allows_founding;
use super::entry::BatchHead;
use super::error::{GroupError, NOT_FOUNDED};
use super::machine::{ReplicaMachine, SLACK, Sizes};
use super::reporter::GroupReporter;
use crate::node::network::{Listener, Network};
use crate::node::{LogError, LogReplica, Node};
use crate::raft::log::LogCapacity;
use crate::raft::{Outage, POLL_INTERVAL, RaftMember, RaftService, Role, random};

/// A member whose files may be copies skips this part of all epochs: 254 by default. On some file
/// systems each crash looks like that, so it is less than a recovery skips.
const SKIPPED_PART: u64 = 4096;
/// The proposals of the replica wait for one piece at most.
const PIECE_SIZE: usize = 256 << 10;
/// As `SLACK`, on a disk that is nearly full.
const LOW_SLACK: usize = 256 << 10;
/// After a snapshot that the disk has no room for.
const REWRITE_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct GroupService {
    pub(super) member: Arc<RaftMember>,
    pub(super) machine: Arc<ReplicaMachine>,
    pub(super) locks: Node,
    pub(super) listener: Listener,
    pub(super) network: Network,
    pub(super) directory: PathBuf,
    pub(super) reporter: Arc<GroupReporter>,
    /// They stop the member with a hand-over, and without one.
    pub(super) leave: CancellationToken,
    pub(super) crash: CancellationToken,
    /// Set when it has stopped, and its directory is free.
    pub(super) outcome: watch::Sender<Option<Result<(), GroupError>>>,
}

impl Deref for GroupService {
    type Target = RaftMember;

    fn deref(&self) -> &RaftMember {
        &self.member
    }
}

impl GroupService {
    pub(super) async fn end(&self) -> Result<(), GroupError> {
        let mut outcome = self.outcome.subscribe();
        let outcome = outcome.wait_for(Option::is_some).await;
        outcome
            .ok()
            .and_then(|outcome| outcome.clone())
            .unwrap_or(Ok(()))
    }

    /// Fails unless the member follows a leader that serves, or is that leader. It does not block.
    pub(super) fn check_part(&self) -> Result<(), GroupError> {
        if let Some(outcome) = self.outcome.borrow().clone() {
            return outcome.and(Err(GroupError::Stopped));
        }
        match (self.obstacle(), self.outage()) {
            _ if self.leave.is_cancelled() => Err(GroupError::Stopped),
            (Some(_), _) | (_, Some(Outage::Unavailable))
                if let Some(reason) = self.misplacement() =>
            {
                Err(GroupError::Waiting { reason })
            }
            (Some(reason), _) if reason == NOT_FOUNDED => Err(GroupError::NotFounded),
            (Some(reason), _) => Err(GroupError::Waiting { reason }),
            (_, Some(_)) if matches!(self.capacity(), LogCapacity::None(_)) => {
                Err(GroupError::DiskFull)
            }
            (_, Some(Outage::Unavailable)) => Err(GroupError::NoLeader {
                cause: self.reporter.of_peer.lock().clone(),
            }),
            (_, Some(Outage::CatchingUp)) => Err(GroupError::CatchingUp),
            _ if self.machine.sizes().is_none() || self.status().role == Role::Learner => {
                Err(GroupError::CatchingUp)
            }
            _ => Ok(()),
        }
    }

    /// Why the others don't call this member, if they know it by another address.
    fn misplacement(&self) -> Option<String> {
        let (status, own) = (self.status(), self.listener.address());
        let known = status
            .address
            .filter(|known| known != own && status.members.len() > 1)?;
        Some(format!(
            "this directory is that of the member at {known}. If that member has moved here, \
             replace {known} by {own}. If the directory is a copy, empty it"
        ))
    }

    pub(super) fn check(&self) -> Result<(), GroupError> {
        match self.check_part() {
            // It may never catch up without more room.
            Err(GroupError::CatchingUp) if self.is_low_on_disk() => {}
            checked => checked?,
        }
        if self.capacity().is_low() {
            return Err(GroupError::DiskFull);
        }
        self.listener.check_certificate()?;
        self.machine.replica.check().map_err(|error| match error {
            LogError::NotLeader { .. } => GroupError::CatchingUp,
            error => GroupError::Log(error),
        })
    }

    /// A skip commits before the replica is elected, and so before its first grant. So this member
    /// never serves with a skip under way, and needs no `is_skipping`.
    async fn lead(&self, term: u64) -> io::Result<bool> {
        if self.owes_skip() {
            tracing::warn!("the tokens jump ahead, since a member's directory may be a copy");
            let skip = BatchHead::Skip {
                nonce: random(),
                above: 0,
                epochs: self.locks.max_epoch().div_ceil(SKIPPED_PART),
            };
            self.commit(term, skip.write(&[])).await?;
        }
        let name = self.node;
        self.machine
            .call(move |replica| replica.elected(name))
            .await?;
        let mut proposer = JoinSet::new();
        let proposing = propose_all(Arc::clone(&self.member), Arc::clone(&self.machine), term);
        proposer.spawn_on(proposing, &self.raft_runtime);
        let serving = async {
            let ready = self.machine.call(LogReplica::ready).await?;
            ready.await.map_err(io::Error::other)?;
            self.serving.send_replace(Some(term));
            self.compact(term).await
        };
        tokio::select! {
            Some(failed) = proposer.join_next() => failed??,
            served = serving => served?,
        }
    }

    /// Rewrites the log whenever it has grown enough.
    async fn compact(&self, term: u64) -> io::Result<!> {
        loop {
            sleep(POLL_INTERVAL).await;
            let Sizes { snapshot, growth } = self.machine.sizes().unwrap_or_default();
            let is_due = match self.capacity() {
                LogCapacity::Plenty => growth > SLACK.max(2 * snapshot),
                LogCapacity::Tight | LogCapacity::Low | LogCapacity::Scarce => {
                    growth > LOW_SLACK.max(snapshot / 8)
                }
                LogCapacity::None(_) => false,
            };
            if is_due {
                self.rewrite(term).await?;
            }
        }
    }

    /// The snapshot is made after `Rewrite` was applied. So it covers all entries up to the new
    /// base, which is the entry before that one. A restore skips the later entries that it has too.
    async fn rewrite(&self, term: u64) -> io::Result<()> {
        self.propose(term, BatchHead::Rewrite.write(&[])).await?;
        let snapshot = self.machine.call(LogReplica::snapshot).await?;
        let snapshot = snapshot.map_err(io::Error::other)?;
        // The pieces are copied from SQLite's log one by one, so they need their room only once.
        if !self.log.fits(snapshot.len() / 2 + PIECE_SIZE) {
            sleep(REWRITE_PAUSE).await;
            return Ok(());
        }
        for (bytes, offset) in snapshot.chunks(PIECE_SIZE).zip((0..).step_by(PIECE_SIZE)) {
            let piece = BatchHead::Piece {
                offset: offset as u64,
                is_last: offset + bytes.len() == snapshot.len(),
            };
            self.propose(term, piece.write(bytes)).await?;
        }
        Ok(())
    }
}

/// It has no timeout, since the replica applies its claim only with all its locks. Callers have
/// timeouts of their own.
async fn propose_all(
    member: Arc<RaftMember>,
    machine: Arc<ReplicaMachine>,
    term: u64,
) -> io::Result<!> {
    loop {
        let proposal = machine.next_proposal().await?;
        let start = Instant::now();
        let batch = BatchHead::Proposal.write(proposal.bytes());
        member.propose_awaited(term, batch).await?;
        let callers = machine.callers.load(Ordering::Relaxed);
        let journal = machine.replica.journal();
        if let Some((gathered, limit)) = journal.gather(callers, start.elapsed()) {
            _ = timeout(limit, gathered).await;
        }
    }
}

impl RaftService for GroupService {
    fn may_found(&self) -> bool {
        allows_founding(&self.directory)
    }

    fn elected(&self, term: u64) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(self.lead(term))
    }

    /// Keeps the locks that no caller has waited for, such as those of a transaction.
    fn finish(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let handed_over = async {
                self.machine
                    .call(LogReplica::hand_over)
                    .await
                    .ok()?
                    .await
                    .ok()
            };
            _ = timeout(self.timing.hand_over(), handed_over).await;
        })
    }

    fn deposed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { _ = self.machine.call(LogReplica::deposed).await })
    }

    fn on_capacity(&self, capacity: LogCapacity) -> bool {
        self.locks.server.set_disk_full(capacity.is_low());
        false
    }
}
