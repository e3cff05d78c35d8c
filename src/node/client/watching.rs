//! The watch of one holder, as plain data. `watches.rs` has its events.

use std::sync::Weak;
use std::task::Waker;
use std::time::Duration;

use smallvec::SmallVec;

use super::NEVER;
use super::chores::bring_forward;
use crate::queue::EndSignal;
use crate::types::{Loss, Timestamp};

/// The least time between two checks, unless the deadline comes before.
const SHORTEST_PAUSE: Duration = Duration::from_millis(20);

/// The part of a holder's state that it has only while it is watched.
pub(super) struct WatchState {
    /// That of its id. A restart begins another watch.
    pub(super) number: u64,
    pub(super) feeds: SmallVec<u64, 1>,
    pub(super) review_at: Timestamp,
    /// When it has to place its watches next.
    pub(super) place_at: Timestamp,
    pub(super) subject: WatchSubject,
    pub(super) wait: Option<Box<LongWait>>,
}

pub(super) enum WatchSubject {
    /// Only its wait.
    Nothing,
    Leases(LeaseWatch),
    Wounds(WoundWatch),
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct LeaseWatch {
    pub(super) signals: Vec<Weak<EndSignal>>,
    /// How a lease has ended that its node calls over: by the last hint.
    pub(super) cause: Loss,
    /// When the last check has begun.
    pub(super) checked: Timestamp,
    pub(super) is_checking: bool,
    /// A hint of a new deadline has come since then.
    pub(super) is_outdated: bool,
    /// The last check that has ended had an answer.
    pub(super) was_answered: bool,
    /// The last answer has found the lease near its end.
    pub(super) is_ending: bool,
    /// Set for a watch by token.
    pub(super) lingers_until: Option<Timestamp>,
}

#[derive(Default)]
pub(super) struct WoundWatch {
    /// One lock stands for all on its node, until a shard moves. So only the first lock on each of
    /// these nodes is watched at once, and the others after a pause.
    pub(super) nodes: Vec<u64>,
    /// The locks before this step are watched.
    pub(super) next_step: u64,
}

#[derive(Default)]
pub(super) struct LongWait {
    pub(super) stir: Option<Stir>,
    pub(super) waker: Option<Waker>,
}

/// Why a long wait has to search again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stir {
    NewBlockers,
    /// A shard may have lost what it was told.
    Forgotten,
}

impl WatchState {
    /// Sets its signals, and adds their wakers.
    pub(super) fn set_signals(&mut self, loss: Loss, wakers: &mut Vec<Waker>) {
        if let WatchSubject::Leases(leases) = &mut self.subject {
            for signal in leases.signals.drain(..) {
                EndSignal::set_if_watched(&signal, loss, wakers);
            }
        }
    }

    pub(super) fn stir(&mut self, stir: Stir) -> Option<Waker> {
        let wait = self.wait.as_mut()?;
        wait.stir = wait.stir.max(Some(stir));
        wait.waker.take()
    }

    /// Has all its watches placed again, by that time.
    pub(super) fn place_again(&mut self, at: Timestamp) {
        match &mut self.subject {
            WatchSubject::Nothing => return,
            WatchSubject::Leases(_) => {}
            WatchSubject::Wounds(wounds) => wounds.next_step = 0,
        }
        self.place_at = self.place_at.min(at);
    }
}

impl LeaseWatch {
    pub(super) fn has_signal(&self) -> bool {
        self.signals.iter().any(|signal| signal.strong_count() > 0)
    }

    /// Whether a caller may be waiting for its deadline.
    pub(super) fn is_awaited(&self) -> bool {
        self.lingers_until.is_some() || self.has_signal()
    }

    /// The time of the next check. That of a guard comes only within `near` of its deadline.
    pub(super) fn next_check(&self, until: Timestamp, near: Duration) -> Timestamp {
        if self.is_outdated && !self.is_checking {
            return Timestamp::ZERO;
        }
        if self.is_checking || until <= self.checked {
            return NEVER;
        }
        let half = (until.saturating_duration_since(self.checked) / 2).max(SHORTEST_PAUSE);
        let halfway = self.checked.saturating_add(half).min(until);
        if self.lingers_until.is_none() {
            let first = until.saturating_sub(near);
            return if self.checked < first { first } else { halfway };
        }
        // So that checks by token share their requests.
        bring_forward(halfway, halfway.nanos_since(self.checked))
    }
}
