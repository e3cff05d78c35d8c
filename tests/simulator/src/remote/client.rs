//! What each caller has: its choices, its time, and the state that it shares with the others.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::Poll;

use fastrand::Rng;

use super::ambush::OpenCall;
use super::checker::Checker;
use super::guards::{Bank, Quota};
use super::holders::{Holder, Kind, POSITIONS, Target, Tick};
use super::network::Network;
use super::plan::Setting;

/// All that the callers share with each other and with the simulator.
pub(super) struct Shared {
    pub(super) network: RefCell<Network>,
    pub(super) checker: RefCell<Checker>,
    pub(super) bank: Bank,
    pub(super) quotas: RefCell<[Quota; POSITIONS]>,
    /// The call that a guard has polled last.
    pub(super) polled: Cell<Weak<OpenCall>>,
    /// The last owner, or tag of an ambush.
    serial: Cell<u64>,
    /// The faults have stopped. No caller begins another holder.
    pub(super) is_calm: Cell<bool>,
}

impl Shared {
    pub(super) fn new(network: Network, checker: Checker) -> Self {
        Self {
            network: network.into(),
            checker: checker.into(),
            bank: Bank::default(),
            quotas: RefCell::default(),
            polled: Cell::default(),
            serial: Cell::new(0),
            is_calm: Cell::new(false),
        }
    }

    pub(super) fn now(&self) -> Tick {
        self.network.borrow().links.now
    }

    pub(super) fn next_serial(&self) -> u64 {
        self.serial.set(self.serial.get() + 1);
        self.serial.get()
    }
}

/// The simulator polls a caller in each tick, so its futures need no waker.
pub(super) struct Client {
    pub(super) setting: Setting,
    pub(super) shared: Rc<Shared>,
    rng: RefCell<Rng>,
}

impl Client {
    pub(super) fn new(setting: Setting, shared: &Rc<Shared>, rng: Rng) -> Self {
        Self {
            setting,
            shared: Rc::clone(shared),
            rng: rng.into(),
        }
    }

    pub(super) fn chance(&self, percent: u8) -> bool {
        self.rng.borrow_mut().u8(..100) < percent
    }

    pub(super) fn below(&self, end: usize) -> usize {
        self.rng.borrow_mut().usize(..end)
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    pub(super) fn new_holder(&self, kind: Kind) -> Holder {
        let holder = Holder {
            kind,
            owner: self.shared.next_serial(),
            // Only a raid has the age 0.
            age: 1 + self.below(1000) as u64,
        };
        self.shared.checker.borrow_mut().admit(holder);
        holder
    }

    pub(super) fn choose_target(&self, may_be_range: bool) -> Target {
        // Far apart, so that few positions are in different logs too.
        let position = [1, 2, 0, 3][self.below(self.setting.positions)];
        let pair = position / 2 * 2;
        match self.chance(self.setting.ranges) && may_be_range {
            true if self.chance(50) => Target::Range(pair, pair + 2),
            true => Target::Range(position, position + 1),
            false => Target::Row(position),
        }
    }

    pub(super) async fn sleep(&self, ticks: Tick) {
        let end = self.shared.now() + ticks;
        poll_fn(|_| {
            if self.shared.now() < end {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }
}

/// Runs two futures until one is ready.
pub(super) async fn race<T>(one: impl Future<Output = T>, other: impl Future<Output = T>) -> T {
    let mut one = pin!(one);
    let mut other = pin!(other);
    poll_fn(|context| match one.as_mut().poll(context) {
        Poll::Pending => other.as_mut().poll(context),
        ready @ Poll::Ready(_) => ready,
    })
    .await
}
