//! Timers: cells in no bucket, by which the wheel notifies a queue, a session, a transaction or a
//! space of a deadline.
//!
//! The lock of a timer's owner is held while it is set. When it is set to another deadline, it is
//! registered like a lease that was renewed: the caller stores the state, then loads the wheel's
//! word, and the wheel does the opposite (see `Cell::wheel_word`). A resize does not move timers.

use super::Table;
use super::cell::{DEAD, TIMER};
use super::layout::Layout;
use super::local::{Due, TableLocal};
use crate::Key;
use crate::sync::{Ordering, fence};
use crate::types::{OwnerId, Tick};

/// The kind of a timer's owner, in the cell's word for the owner.
const OF_QUEUE: u64 = 0;
const OF_SESSION: u64 = 1;
const OF_TRANSACTION: u64 = 2;
const OF_SPACE: u64 = 3;
const OF_ALARMS: u64 = 4;

/// The result of the wheel's visit to a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WheelVisit {
    /// No further visit is needed.
    Nothing,
    /// Visit again at that tick.
    At(Tick),
}

impl<L: Layout> Table<L> {
    /// A new timer, and the wheel's word of it; `None` if there is no cell.
    pub(crate) fn timer(
        &self,
        local: &mut TableLocal,
        due: Due,
        deadline: Tick,
    ) -> Option<(u32, u64)> {
        let at = self.take_cell(local)?;
        let (key, kind) = match due {
            Due::KeyQueue { key, .. } => (key, OF_QUEUE),
            Due::Session(id) => (Key::from_raw(u128::from(id)), OF_SESSION),
            Due::Transaction { owner, id } => {
                let both = u128::from(owner.0) << 64 | u128::from(id);
                (Key::from_raw(both), OF_TRANSACTION)
            }
            Due::Space(number) => (Key::from_raw(u128::from(number)), OF_SPACE),
            Due::Alarm | Due::Changes => (Key::from_raw(0), OF_ALARMS),
        };
        let cell = self.cell(at);
        cell.prepare_timer::<L>(key, kind, deadline);
        // `wheel_word` relies on a CAS before it, as a grant has. Here are only stores.
        fence(Ordering::SeqCst);
        Some((at, cell.wheel_word()))
    }

    /// Sets a timer to another deadline, and returns the wheel's word afterwards.
    pub(crate) fn set_timer(&self, at: u32, deadline: Tick) -> u64 {
        let cell = self.cell(at);
        cell.set_timer::<L>(deadline);
        cell.wheel_word()
    }

    /// Gives a timer's cell back. It stays registered in the wheel, as every cell does.
    pub(crate) fn stop_timer(&self, local: &mut TableLocal, at: u32) {
        let cell = self.cell(at);
        cell.set_state(cell.state::<L>().with_tag(DEAD));
        self.give_cell(local, at);
    }

    /// The wheel's visit to a cell that may be a timer; `None` if it is not.
    pub(super) fn visit_timer(&self, local: &mut TableLocal, at: u32) -> Option<WheelVisit> {
        let cell = self.cell(at);
        loop {
            let state = cell.state_in_order::<L>();
            if state.tag() != TIMER {
                return None;
            }
            let key = cell.key();
            let kind = cell.owner().0;
            let deadline = state.deadline(cell.era());
            // The cell may have been freed and reused meanwhile. Then these words are of two lives.
            if cell.state::<L>() != state {
                continue;
            }
            if deadline > local.tick {
                return Some(WheelVisit::At(deadline));
            }
            let due = match kind {
                OF_QUEUE => Due::KeyQueue {
                    key,
                    hash: self.hash(key),
                },
                OF_SESSION => Due::Session(key.as_raw() as u64),
                OF_TRANSACTION => Due::Transaction {
                    owner: OwnerId((key.as_raw() >> 64) as u64),
                    id: key.as_raw() as u64,
                },
                OF_ALARMS => Due::Alarm,
                _ => Due::Space(key.as_raw() as u64),
            };
            local.add_due(due);
            return Some(WheelVisit::Nothing);
        }
    }
}
