//! What a record remembers of the calls for a lease that it does not list as a lock.
//!
//! Such a call must take effect once, whatever moves and failovers its retries meet. So its facts
//! have to be in each export and journal. They are stored as rollbacks of steps that no request
//! uses. A cut writes those with the row of the key. Unlike a rollback, they are decisions of the
//! shard, so the node [forgets](forget) them with it.

use std::ops::Range;

use super::book::Book;
use crate::engine::Engine;
use crate::queue::Undone;
use crate::types::{HolderId, Key, Mode, OwnerId, Token};

/// The changes of a guard's mode are numbered from here.
const ORDERS: Range<u64> = 1 << 40..1 << 41;

/// Part `n` of a receipt is the one step `RECEIPT + (n << PART_SHIFT) + value`. It is left out if
/// its value is 0.
const RECEIPT: u64 = 1 << 62;
const PART_SHIFT: u32 = 50;
const PART_BITS: u32 = 48;
const PARTS: u64 = 16;

/// The value of part 0. A stored record of a program's own calls is unlikely
/// to have a rollback of just that step.
const SEAL: u64 = 0x7c5e_19a4_d36b;

/// A fact about the guard of a hold. It is never taken back.
#[derive(Clone, Copy)]
pub(super) enum Fact {
    /// A release by token waits for this guard (`reentries.rs`).
    DefersRelease = 1,
    /// The guard has left its hold while that was in force.
    Released = 2,
}

impl Fact {
    fn step(self) -> u64 {
        ORDERS.end + 2 * self as u64
    }

    pub(super) fn is_in(self, undone: &Undone) -> bool {
        undone.contains(self.step())
    }

    pub(super) fn add_to(self, undone: &mut Undone) {
        undone.insert(self.step()..self.step() + 1);
    }
}

fn step_of(order: u64) -> u64 {
    ORDERS.start.saturating_add(order).min(ORDERS.end - 1)
}

/// Whether that change of a guard's mode, or a later one, has taken effect.
pub(super) fn has_passed(undone: &Undone, order: u64) -> bool {
    undone.contains(step_of(order))
}

/// Whether a request with that step is out of date. Once a guard has changed or left its hold, a
/// late copy of its request would undo that.
#[inline]
pub(super) fn refuses(undone: &Undone, step: u64) -> bool {
    !undone.is_empty()
        && (undone.contains(step) || step == 1 && undone.length_from(ORDERS.start) > 0)
}

/// Refuses that change from now on, and all earlier ones.
pub(super) fn pass(undone: &mut Undone, order: u64) {
    undone.insert(ORDERS.start..step_of(order) + 1);
}

impl Book {
    /// Notes that the holder may have got a fact or a receipt for that key.
    pub(super) fn note_decision(&mut self, engine: &Engine, id: HolderId, key: Key) {
        let routes = engine.node().routes;
        let name = routes.needs_name(key).then(|| routes.name_of(key));
        self.decided.insert(id, (key, name.flatten()));
        self.note(id, key);
    }
}

/// Drops the facts and the receipt of a record when the shard that has decided them closes. A
/// failover may undo their calls, and the retries then have to take effect.
pub(super) fn forget(undone: &mut Undone) {
    undone.remove_within(&(ORDERS.start..Fact::Released.step() + 1));
    if Receipt::read(undone).is_some() {
        undone.remove_within(&(RECEIPT..RECEIPT + (PARTS << PART_SHIFT)));
    }
}

/// The result of a holder's one request.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Receipt {
    /// The lease that it has entered or revoked, if any.
    pub(super) token: Token,
    pub(super) owner: OwnerId,
    pub(super) mode: Mode,
    /// The number of a hold, or a time in nanoseconds.
    pub(super) number: u64,
    /// Set for a further hold.
    pub(super) key: Option<Key>,
}

impl Receipt {
    pub(super) fn write(&self, undone: &mut Undone) {
        let key = self.key.map_or(0, Key::as_raw);
        let numbers = [
            SEAL,
            self.token.0,
            self.owner.0,
            self.mode.code(),
            self.number,
            self.key.is_some().into(),
            key as u64,
            (key >> 64) as u64,
        ];
        let parts = numbers
            .into_iter()
            .flat_map(|number| [number & ((1 << PART_BITS) - 1), number >> PART_BITS]);
        for (index, value) in (0_u64..).zip(parts).filter(|(_, value)| *value != 0) {
            let step = RECEIPT + (index << PART_SHIFT) + value;
            undone.insert(step..step + 1);
        }
    }

    #[inline]
    pub(super) fn read(undone: &Undone) -> Option<Self> {
        if undone.is_empty() || undone.length_from(RECEIPT + SEAL) != 1 {
            return None;
        }
        Some(Self::read_slow(undone))
    }

    #[cold]
    fn read_slow(undone: &Undone) -> Self {
        let mut numbers = [0; PARTS as usize / 2];
        for steps in undone.as_slice().iter().filter(|own| own.start >= RECEIPT) {
            let index = (steps.start - RECEIPT) >> PART_SHIFT;
            let value = steps.start & ((1 << PART_BITS) - 1);
            if let Some(number) = numbers.get_mut(index as usize / 2) {
                *number |= value << (PART_BITS * (index as u32 % 2));
            }
        }
        let [_, token, owner, mode, number, has_key, low, high] = numbers;
        let key = Key::from_raw(u128::from(low) | u128::from(high) << 64);
        Self {
            token: Token(token),
            owner: OwnerId(owner),
            mode: Mode::from_code(mode),
            number,
            key: (has_key != 0).then_some(key),
        }
    }
}
