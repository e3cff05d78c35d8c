//! The numbers and tokens of a lease's holds, which move with it. So after a move each guard
//! finds its own hold on the next node.

use super::QueuedLease;
use crate::queue::holds::{Holds, LeaseHold};
use crate::table::MAX_HOLDS;
use crate::types::{Epoch, Mode, Tick, Token};

/// Each epoch has so many numbers of its own. With the highest epoch, they end below
/// [`MAX_HOLDS`].
const PER_EPOCH: u64 = 1 << 39;

/// The numbering of a lease's holds, as an export stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Numbering {
    /// The number of the next hold.
    pub(crate) next: u64,
    /// In the order of their numbers.
    pub(crate) holds: Vec<Numbered>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Numbered {
    pub(crate) number: u64,
    /// The token of its guard.
    pub(crate) token: Token,
    pub(crate) is_guarded: bool,
    /// The mode of a hold that has lapsed, and whose guard is still good.
    pub(crate) lapsed: Option<Mode>,
}

impl Numbering {
    /// Whether it is valid for a lease with that token and this many holds that last.
    pub(crate) fn fits(&self, token: Token, lasting: usize) -> bool {
        let holds = &self.holds;
        let tokens = Token(1)..=token;
        let not_lapsed = holds.iter().filter(|hold| hold.lapsed.is_none());
        self.next < MAX_HOLDS
            && holds.is_sorted_by(|one, next| one.number < next.number)
            && holds
                .iter()
                .all(|hold| hold.number < self.next && tokens.contains(&hold.token))
            && lasting > 0
            && not_lapsed.count() == lasting
    }
}

impl QueuedLease {
    /// `None` if the lease was entered only once, and has no former token.
    pub(crate) fn numbering(&self, tick: Tick) -> Option<Numbering> {
        if !self.was_entered() && self.former.is_empty() {
            return None;
        }
        let mut holds = vec![];
        for (number, hold) in self.holds.iter() {
            let has_lapsed = hold.deadline <= tick;
            let may_return = hold.cap > tick && self.good(number, tick).is_some();
            if !has_lapsed || may_return {
                holds.push(Numbered {
                    number,
                    token: self.token_of(number),
                    is_guarded: !hold.unguarded,
                    lapsed: has_lapsed.then_some(hold.mode),
                });
            }
        }
        Some(Numbering {
            next: self.next_number,
            holds,
        })
    }

    /// Moves on to the numbers of this node's epoch, before it adds a hold in a shard with a
    /// journal.
    ///
    /// A takeover loses the holds that had not committed, but their guards live on. If a new
    /// hold had the number of one, the drop of its guard would end the new hold (I1).
    pub(crate) fn skip_numbers(&mut self, led_epoch: impl FnOnce() -> Option<Epoch>) {
        if self.numbers_end > 0 {
            return;
        }
        self.numbers_end = match led_epoch() {
            None => MAX_HOLDS,
            Some(epoch) => {
                self.next_number = self.next_number.max(epoch.0 * PER_EPOCH);
                (epoch.0 + 1) * PER_EPOCH
            }
        };
    }

    /// Restores the numbering of a lease that has just been imported with the holds that last.
    pub(crate) fn renumber(&mut self, numbering: &Numbering, tick: Tick) {
        let mut lasting = self.holds.iter().map(|(_, hold)| *hold);
        let mut holds = None::<Holds>;
        for numbered in &numbering.holds {
            let lapsed = numbered.lapsed.map(|mode| LeaseHold {
                mode,
                ..LeaseHold::plain(tick)
            });
            let Some(mut hold) = lapsed.or_else(|| lasting.next()) else {
                continue;
            };
            hold.unguarded = !numbered.is_guarded;
            match &mut holds {
                Some(holds) => holds.insert(numbered.number, hold),
                None => holds = Some(Holds::One(numbered.number, hold)),
            }
            if numbered.token != self.token {
                self.former.insert(numbered.number, numbered.token);
            }
        }
        drop(lasting);
        if let Some(holds) = holds {
            self.holds = holds;
            self.next_number = numbering.next;
        }
        self.update(tick);
    }
}
