//! Several leases that end together: those of a session, and those of `acquire_all`.
//!
//! The deadline of such a set can't be moved from outside. So it is over exactly if it was ended or its deadline has
//! passed; that of `acquire_all` also if one of its keys was revoked. One of its leases is over only if the set is
//! over, the lease was released, or its key was revoked.

use std::time::Duration;

use tenure::{FencingToken, Mode, MultiLease, Session, Timestamp};

use super::worker::WaitingWorker;
use crate::stress::key::Before;
use crate::stress::occupancy::OpenInterval;
use crate::stress::state::SharedState;
use crate::stress::tally::{Tally, Violation};

/// A guard of several leases.
pub(super) trait Guard {
    /// The loss of one lease is the loss of the set.
    const NEEDS_ALL: bool;

    fn deadline(&self) -> Timestamp;
    fn is_live(&self) -> bool;
    /// Makes it last for `ttl` from now; `None` if it is over.
    fn extend(&self, ttl: Duration) -> Option<Timestamp>;
    /// Ends it; false if it was over before.
    fn end(self) -> bool;
}

impl Guard for Session<'_> {
    const NEEDS_ALL: bool = false;

    fn deadline(&self) -> Timestamp {
        self.deadline()
    }

    fn is_live(&self) -> bool {
        self.is_live()
    }

    /// For the session's own TTL, which is the same here.
    fn extend(&self, _: Duration) -> Option<Timestamp> {
        self.keep_alive().ok()
    }

    fn end(self) -> bool {
        self.close().is_ok()
    }
}

impl Guard for MultiLease<'_> {
    const NEEDS_ALL: bool = true;

    fn deadline(&self) -> Timestamp {
        self.deadline()
    }

    fn is_live(&self) -> bool {
        self.is_live()
    }

    fn extend(&self, ttl: Duration) -> Option<Timestamp> {
        self.renew(ttl).ok()
    }

    fn end(self) -> bool {
        self.release().is_ok()
    }
}

/// One of the leases.
#[derive(Debug)]
struct Member {
    key: u32,
    token: FencingToken,
    before: Before,
    interval: OpenInterval,
}

/// A guard with its leases; every answer about them is checked.
#[derive(Debug)]
pub(super) struct LeaseSet<'w, G> {
    state: &'w SharedState,
    pub(super) guard: G,
    deadline: Timestamp,
    members: Vec<Member>,
    /// The keys whose revocation ends the set.
    needed: Vec<(u32, Before)>,
}

impl<'w, G: Guard> LeaseSet<'w, G> {
    /// A set that was granted after `asked` on the manager's clock.
    pub(super) fn new(
        state: &'w SharedState,
        guard: G,
        asked: Timestamp,
        tally: &mut Tally,
    ) -> Self {
        let begun = state.setup.manager.now();
        let deadline = guard.deadline();
        let mut set = Self {
            state,
            guard,
            deadline,
            members: vec![],
            needed: vec![],
        };
        if deadline == Timestamp::ZERO {
            // This thread was stopped for so long that the set is over, and has no deadline any more.
            // It had one that was not before this.
            set.deadline = asked.saturating_add(state.setup.ttl);
            set.in_time(begun, false, tally);
        } else {
            set.long_enough(asked, tally);
        }
        set
    }

    /// Adds a lease that has just been granted.
    pub(super) fn add(&mut self, key: u32, token: FencingToken, before: Before, tally: &mut Tally) {
        tally.counts.grants += 1;
        self.state.setup.granted(key, token, before, tally);
        let interval = self
            .state
            .history(key)
            .occupancy
            .enter(Mode::Exclusive, token);
        self.needed.extend(G::NEEDS_ALL.then_some((key, before)));
        self.members.push(Member {
            key,
            token,
            before,
            interval,
        });
    }

    /// Whether the set is live; the answer is checked against its deadline.
    pub(super) fn is_live(&self, tally: &mut Tally) -> bool {
        let begun = self.state.setup.manager.now();
        let live = self.guard.is_live();
        self.in_time(begun, live, tally);
        live
    }

    /// Makes it last for a TTL from now; whether it still could.
    pub(super) fn extend(&mut self, tally: &mut Tally) -> bool {
        let manager = &self.state.setup.manager;
        let begun = manager.now();
        let extended = self.guard.extend(self.state.setup.ttl);
        self.in_time(begun, extended.is_some(), tally);
        if let Some(deadline) = extended {
            tally.counts.renewals += 1;
            self.deadline = deadline;
            self.long_enough(begun, tally);
        }
        extended.is_some()
    }

    /// Asks for each lease whether it is live.
    ///
    /// One that is not, while the set is live even afterwards, must have been revoked from a session.
    pub(super) fn confirm(&mut self, tally: &mut Tally) {
        let (manager, guard) = (&self.state.setup.manager, &self.guard);
        for member in &mut self.members {
            let Member { key, token, .. } = *member;
            let occupancy = &self.state.history(key).occupancy;
            let is_live = || manager.validate(key, token).is_ok();
            if !occupancy.confirm(&mut member.interval, is_live) && guard.is_live() {
                let check = &self.state.setup.checked[key as usize];
                if G::NEEDS_ALL || !check.may_be_revoked(member.before.revocations) {
                    tally.violate(Violation::EarlyExpiry, || {
                        format!("key {key}: {token} is over, and the set that it belongs to is not")
                    });
                }
            }
        }
    }

    /// Ends the set, after a last look at it.
    pub(super) fn end(mut self, worker: &mut WaitingWorker<'_>) {
        self.confirm(&mut worker.tally);
        let leases = self.leave(worker);
        let begun = self.state.setup.manager.now();
        let (state, deadline) = (self.state, self.deadline);
        let ended = self.guard.end();
        in_time(
            state,
            (deadline, &self.needed),
            begun,
            ended,
            &mut worker.tally,
        );
        all_over(state, &leases, &mut worker.tally);
    }

    /// Leaves the guard alone; the manager must end everything by itself.
    pub(super) async fn crash(mut self, worker: &mut WaitingWorker<'_>) {
        worker.tally.counts.crashes += 1;
        self.confirm(&mut worker.tally);
        let leases = self.leave(worker);
        // The guard is dropped when it can't end a lease any more. If it were forgotten, its memory would never be
        // freed.
        let (state, deadline, guard) = (self.state, self.deadline, self.guard);
        let now = state.setup.manager.now();
        let left = deadline.saturating_duration_since(now);
        worker.host.sleep(left + state.setup.ttl / 4).await;
        if state.setup.manager.now() >= deadline {
            all_over(state, &leases, &mut worker.tally);
        }
        drop(guard);
    }

    /// Ends the intervals of all leases, and counts that these end with the set.
    fn leave(&mut self, worker: &mut WaitingWorker<'_>) -> Vec<(u32, FencingToken)> {
        worker.tally.counts.closed += self.members.len() as u64;
        self.members
            .drain(..)
            .map(|member| {
                worker.leave(member.key, member.interval);
                (member.key, member.token)
            })
            .collect()
    }

    fn in_time(&self, begun: Timestamp, live: bool, tally: &mut Tally) {
        in_time(
            self.state,
            (self.deadline, &self.needed),
            begun,
            live,
            tally,
        );
    }

    /// The deadline must be a whole TTL after `asked`.
    fn long_enough(&self, asked: Timestamp, tally: &mut Tally) {
        let length = self.deadline.saturating_duration_since(asked);
        if length < self.state.setup.ttl {
            tally.violate(Violation::EarlyExpiry, || {
                format!("several leases were given only {length:?}")
            });
        }
    }
}

/// An operation that began at `begun` has found the set live, or not.
fn in_time(
    state: &SharedState,
    (deadline, needed): (Timestamp, &[(u32, Before)]),
    begun: Timestamp,
    live: bool,
    tally: &mut Tally,
) {
    let left = deadline.saturating_duration_since(state.setup.manager.now());
    let revoked = |&(key, before): &(u32, Before)| {
        state.setup.checked[key as usize].may_be_revoked(before.revocations)
    };
    if live && begun >= deadline {
        tally.violate(Violation::Resurrection, || {
            "several leases were live past their deadline".to_owned()
        });
    } else if !live && !left.is_zero() && !needed.iter().any(revoked) {
        tally.violate(Violation::EarlyExpiry, || {
            format!("several leases were over with {left:?} left")
        });
    }
}

/// The set is over, and so must all its leases be.
fn all_over(state: &SharedState, leases: &[(u32, FencingToken)], tally: &mut Tally) {
    for &(key, token) in leases {
        if let Ok(holder) = state.setup.manager.validate(key, token) {
            tally.violate(Violation::Resurrection, || {
                format!("key {key}: {holder:?} outlived the set that it belongs to")
            });
        }
    }
}
