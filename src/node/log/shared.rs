//! The lock around a replica, and its alarms.
//!
//! That lock comes before all others of the node, and wakers run after it is free again. An alarm
//! only wakes the callers that wait for a proposal, or fails requests. So the thread that turns the
//! wheel opens and closes no shard, and waits for no thread that does.

use std::sync::Arc;

use super::proposal::{Proposal, ProposalTimer};
use super::replica::{INSPECTION, ReplicaCore};
use super::setup::Setup;
use crate::node::telemetry::LogProbe;
use crate::sync::Mutex;
use crate::sync::wake::postpone;
use crate::types::Timestamp;

pub(super) struct SharedReplica {
    pub(super) setup: Setup,
    locked: Mutex<Locked>,
}

struct Locked {
    replica: ReplicaCore,
    /// The time of the last alarm for a proposal.
    wakes_at: Option<Timestamp>,
    /// The alarm for an inspection is set.
    is_inspected: bool,
    probe: LogProbe,
}

impl Locked {
    /// Reports the changes of the replica.
    #[inline]
    fn observe(&mut self, setup: &Setup) {
        (self.probe).observe(|| self.replica.standing(), || setup.node.now());
    }
}

impl SharedReplica {
    pub(super) fn new(setup: Setup, replica: ReplicaCore) -> Arc<Self> {
        let locked = Mutex::new(Locked {
            replica,
            wakes_at: None,
            is_inspected: false,
            probe: LogProbe::new(setup.telemetry(), setup.id),
        });
        Arc::new(Self { setup, locked })
    }

    /// Runs the call under the replica's lock.
    pub(super) fn with<R>(&self, call: impl FnOnce(&mut ReplicaCore, &Setup) -> R) -> R {
        let _postponed = postpone();
        let mut locked = self.locked.lock();
        let result = call(&mut locked.replica, &self.setup);
        locked.observe(&self.setup);
        result
    }

    /// Runs the call under the replica's lock, and wakes the callers that wait for a proposal.
    pub(super) fn change<R>(&self, call: impl FnOnce(&mut ReplicaCore, &Setup) -> R) -> R {
        self.with(|replica, setup| {
            let result = call(replica, setup);
            if replica.is_elected() {
                setup.journal.log().wake_cutters();
            }
            result
        })
    }

    pub(super) fn elect(self: &Arc<Self>, name: u64) {
        let _postponed = postpone();
        let mut locked = self.locked.lock();
        if locked.replica.is_elected() {
            return;
        }
        locked.replica.elect(name);
        locked.observe(&self.setup);
        if !std::mem::replace(&mut locked.is_inspected, true) {
            self.inspect_later();
        }
        self.setup.journal.log().wake_cutters();
    }

    pub(super) fn proposal(self: &Arc<Self>) -> Option<Proposal> {
        let _postponed = postpone();
        let mut locked = self.locked.lock();
        let mut timer = ProposalTimer {
            now: self.setup.node.now(),
            base_timeout: self.setup.base_timeout,
            timeout: locked.replica.meter.timeout(),
            log: self.setup.id,
            next: None,
        };
        let proposal = locked.replica.proposal(&self.setup, &mut timer);
        if let Some(own) = proposal.as_ref().filter(|own| own.log == self.setup.id) {
            locked.replica.meter.note_proposal(own, timer.now);
            (locked.probe).proposed(|| locked.replica.meter.has_retried());
        }
        locked.observe(&self.setup);
        let set = locked.wakes_at.filter(|&set| set > timer.now);
        if let Some(next) = timer.next.filter(|&next| set.is_none_or(|set| next < set)) {
            locked.wakes_at = Some(next);
            self.alarm(next, |_| {});
        }
        proposal
    }

    fn inspect_later(self: &Arc<Self>) {
        let due = self
            .setup
            .node
            .now()
            .saturating_add(self.setup.base_timeout * INSPECTION);
        self.alarm(due, |shared| {
            if let Some(mut locked) = shared.locked.try_lock() {
                debug_assert!(locked.is_inspected, "one alarm at a time inspects");
                locked.is_inspected = locked.replica.is_elected();
                if !locked.is_inspected {
                    return;
                }
                locked.replica.inspect(&shared.setup);
            }
            shared.inspect_later();
        });
    }

    /// Runs the job after that time, and wakes the callers that wait for a proposal.
    fn alarm(self: &Arc<Self>, due: Timestamp, job: fn(&Arc<Self>)) {
        let engine = self.setup.node.locks.engine();
        let tick = engine.time.tick_of(due).saturating_add(1);
        let shared = Arc::downgrade(self);
        engine.expiry().alarm(tick, move |engine| {
            let Some(shared) = shared.upgrade() else {
                return;
            };
            let _postponed = postpone();
            // So that a coarse clock is not behind the wheel.
            engine.time.precise_now();
            job(&shared);
            shared.setup.journal.log().wake_cutters();
        });
    }
}

impl Drop for SharedReplica {
    fn drop(&mut self) {
        self.with(ReplicaCore::depose);
    }
}
