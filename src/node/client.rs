//! The coordinator: it takes the locks of a guard on whichever nodes serve them.
//!
//! Each transaction, lease and set of leases is a *holder*, of which the shards keep a record
//! (`node/holder_records.rs`). That gives each request an identity, its id and *step*, so any
//! message may be retried. A key of this node is locked in the same way, without the network.
//!
//! | file | job |
//! |---|---|
//! | `seam.rs` | the calls of guards |
//! | `holder.rs`, `locks.rs` | the state of one holder; its locks |
//! | `holder/confirm.rs`, `holder/ends.rs` | its heartbeat and `prepare`; its rollbacks and end |
//! | `locking.rs` | a request for locks |
//! | `waiting.rs`, `turns.rs`, `stamps.rs` | a wait; its turn; the time of the cluster |
//! | `retries.rs` | one request for a loop of short timeouts |
//! | `deadlock.rs` | the search for a cycle across nodes |
//! | `upkeep.rs`, `renewals.rs`, `chores.rs` | one holder's heartbeats: in a wait; by schedule |
//! | `groups.rs`, `batches.rs` | one heartbeat for many leases; one call for many holders |
//! | `watches.rs`, `watching.rs` | watches for losses and wounds; those of one holder |
//! | `feeds.rs` | the hints that nodes push for them |
//! | `leases.rs`, `sessions.rs` | the guards of leases; sessions |
//! | `keys.rs` | calls by key and by token |
//! | `divided.rs` | the end of a range whose first shard does not answer |
//! | `heartbeats.rs`, `caller.rs` | a renewal whose answer may come after its caller has left |
//! | `calls.rs` | requests and their links to the nodes, as plain data |
//! | `delivery.rs` | the lock around those; the future or the *sequel* that follows a call |
//! | `timers.rs`, `deadlines.rs` | timers, for futures and for background work |
//!
//! There is no executor. A caller polls the future of its own call. Background work is state that
//! sequels advance, on the thread that brings an answer or an alarm.
//!
//! `node/wire.rs` has the messages, `node/server.rs` the side that serves, and
//! `manager/coordinated.rs` that of the guards.
//!
//! # The states of a step
//!
//! | state | event | next state | sends |
//! |---|---|---|---|
//! | new | the caller asks | asked | `Lock` |
//! | asked | a grant | held | |
//! | asked | a refusal, a timeout, or the future is dropped | given up | `Rollback` |
//! | held | a heartbeat or `prepare` succeeds | held | |
//! | held | its shard says that it is over | lost, for good | |
//! | held, lost | an unlock, or a return to a savepoint | given up | `Rollback` |
//! | asked, held, lost | the holder ends | given up | `Commit` or `Abort` |
//! | given up | any reply | given up | |
//!
//! # Invariants
//!
//! - **Noted steps.** A step is noted before it is sent, and is never used again once it is given
//!   up. So an end reaches each shard that may grant it. That shard releases the lock, or remembers
//!   the end and refuses the late request. `tests/spin/clusters/coordinator.pml` checks this.
//! - **Named tokens.** Each call names its tokens and steps, or has their digest. A failover may
//!   lose a grant that was not durable, and a late request may then be granted anew. Only the token
//!   shows that.
//! - **Early deadlines.** A deadline counts from before its request was first sent. So no delay
//!   makes it too late. It is short by the [`Drift`], so no fast clock on the side of the shard
//!   does either.
//! - **One renewer.** Only the coordinator renews. So the locks of one that has crashed end within
//!   their TTL.
//! - **No timed release.** Only a caller releases, and never a timer. A shard may have told a later
//!   deadline to a caller that has the token. It ends a session and a `max_hold` by itself.
//! - **Clean-ups first.** Each request brings the holder's rollbacks and aborts that are not
//!   durable yet. A node carries them out first. So no call overtakes them, and no two steps get
//!   one token.
//!
//! # Locks
//!
//! No mutex of this layer is held while another one is taken, a sequel is run or dropped, or the
//! [`CoordinatorHost`] is called. `leases.rs`, `retries.rs`, `renewals.rs`, `groups.rs` and
//! `watches.rs` have exceptions, and the drop of a holder takes the list of leases. The calls ask
//! their [`Whereabouts`] under their lock.

mod batches;
mod caller;
mod calls;
mod chores;
mod deadlines;
mod deadlock;
mod delivery;
mod divided;
mod doubts;
mod feeds;
mod groups;
mod heartbeats;
mod holder;
mod keys;
mod leases;
mod locking;
mod locks;
mod renewals;
mod retries;
mod seam;
mod sessions;
mod stamps;
mod timers;
mod turns;
mod upkeep;
mod waiting;
mod watches;
mod watching;

use std::fmt;
use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use self::calls::Calls;
pub(crate) use self::calls::{CoordinatorIdentity, Whereabouts};
use self::deadlock::BusyNodes;
use self::delivery::CallDelivery;
use self::doubts::Doubts;
use self::groups::LeaseGroups;
use self::leases::CoordinatedLeases;
use self::renewals::RenewalSchedule;
pub(crate) use self::stamps::Stamps;
use self::timers::CoordinatorTimers;
use self::watches::HolderWatches;
use crate::clock::limits::Drift;
use crate::engine::seam::coordination::{Patience, TargetPlace};
use crate::engine::ticks::nanos;
use crate::node::telemetry::Telemetry;
use crate::node::wire::link::OpenFrame;
use crate::queue::SessionCore;
use crate::sync::{Arc, AtomicBool, Mutex};
use crate::types::{Timestamp, Victim};

/// How long a call waits for a shard of this node, if the node has no transport.
const LOCAL_CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The node of a coordinator.
pub(crate) trait CoordinatorHost: Whereabouts + Send + Sync {
    fn now(&self) -> Timestamp;
    /// Calls [`Coordinator::fire`] with that time, once it has come.
    fn set_alarm(&self, at: Timestamp);

    /// Carries out a frame on this node. Its answers go to [`Coordinator::receive`].
    fn serve(&self, frame: &[u8]);

    /// Hands a frame to the transport, for the node that serves the place.
    fn send(&self, place: TargetPlace, leader: Option<u64>, frame: Arc<OpenFrame>);

    /// Ends a session of this node uncleanly, as if it had expired.
    fn fail_session(&self, session: &Arc<SessionCore>);

    /// Drops the requests that wait on this node.
    fn close(&self);
}

/// See the head of this file.
pub(crate) struct Coordinator {
    me: Weak<Self>,
    host: Box<dyn CoordinatorHost>,
    /// Distinguishes this node from all others, also from an earlier one at the same address.
    pub(crate) origin: u64,
    tick: Duration,
    drift: Drift,
    /// The longest wait for a lock.
    max_wait: Duration,
    /// The rule of its own node.
    victim: Victim,
    stamps: Arc<Stamps>,
    busy: Mutex<BusyNodes>,
    /// In nanoseconds.
    call_timeout: AtomicU64,
    count: AtomicU64,
    /// Set before the calls and timers are dropped. A new one is listed, *then* reads this.
    is_closed: AtomicBool,
    timers: Mutex<CoordinatorTimers>,
    delivery: Mutex<CallDelivery>,
    leases: Mutex<CoordinatedLeases>,
    doubts: Mutex<Doubts>,
    left_turns: Mutex<turns::LeftTurns>,
    groups: Mutex<LeaseGroups>,
    schedule: RenewalSchedule,
    watches: Mutex<HolderWatches>,
    telemetry: Telemetry,
}

impl Coordinator {
    pub(crate) fn new(
        host: Box<dyn CoordinatorHost>,
        identity: CoordinatorIdentity,
        (tick, drift): (Duration, Drift),
        max_wait: Duration,
        victim: Victim,
        stamps: Arc<Stamps>,
        telemetry: Telemetry,
    ) -> Arc<Self> {
        let origin = identity.origin;
        let calls = Calls::new(identity, drift, LOCAL_CALL_TIMEOUT);
        Arc::new_cyclic(|me| Self {
            me: Weak::clone(me),
            host,
            origin,
            tick,
            drift,
            max_wait,
            victim,
            stamps,
            busy: Mutex::default(),
            call_timeout: AtomicU64::new(nanos(LOCAL_CALL_TIMEOUT).0),
            count: AtomicU64::new(1),
            timers: Mutex::default(),
            delivery: Mutex::new(CallDelivery::new(calls)),
            is_closed: AtomicBool::new(false),
            leases: Mutex::default(),
            doubts: Mutex::default(),
            left_turns: Mutex::default(),
            groups: Mutex::default(),
            schedule: RenewalSchedule::default(),
            watches: Mutex::default(),
            telemetry,
        })
    }

    /// A number that this node uses once.
    pub(crate) fn next_number(&self) -> u64 {
        self.count.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.host.now()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Does what is due. The alarm for that time has gone off.
    pub(crate) fn fire(self: &Arc<Self>, alarm: Timestamp) {
        let now = self.now().max(alarm);
        self.fire_calls(alarm, now);
        self.fire_timers(alarm, now);
    }

    /// Until when a request may wait that begins now. `None` if it may not.
    fn end_of_wait(&self, patience: Patience, now: Timestamp) -> Option<Timestamp> {
        match patience {
            Patience::None => None,
            Patience::Default => Some(now.saturating_add(self.max_wait)),
            Patience::Endless => Some(NEVER),
        }
    }

    /// How long a caller waits for an answer.
    pub(crate) fn call_timeout(&self) -> Duration {
        Duration::from_nanos(self.call_timeout.load(Ordering::Relaxed))
    }

    fn set_call_timeout(&self, call_timeout: Duration) {
        (self.call_timeout).store(nanos(call_timeout).0, Ordering::Relaxed);
    }

    /// Drops all background work, and fails the calls that wait. The node was dropped.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.close_calls();
        self.close_timers();
        self.host.close();
        self.close_watches();
        let groups = std::mem::take(&mut *self.groups.lock());
        let leases = std::mem::take(&mut *self.leases.lock());
        drop((groups, leases));
        self.schedule.close();
    }
}

impl fmt::Debug for Coordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Coordinator").finish_non_exhaustive()
    }
}

/// A time that never comes.
const NEVER: Timestamp = Timestamp::from_nanos(u64::MAX);
