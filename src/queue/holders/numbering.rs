//! The numbers and tokens of a lease's entries, which move with it. So after a move each guard
//! finds its own entry on the next node.

use super::Holder;
use crate::queue::entries::{Entries, Entry};
use crate::table::MAX_ENTRIES;
use crate::types::{Epoch, Mode, Tick, Token};

/// Each epoch has so many numbers of its own. With the highest epoch, they end below
/// [`MAX_ENTRIES`].
const PER_EPOCH: u64 = 1 << 39;

/// Release 0.2.0 reads no number from this one on.
const END_IN_FORMAT_1: u64 = 1 << 36;

/// The node that leads the shard of a lease for a journal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lead {
    pub(crate) epoch: Epoch,
    pub(crate) writes_format_1: bool,
}

/// The first number of an epoch as release 0.2.0 chooses it. Epochs share 4,093 windows there.
fn first_in_format_1(next: u64, epoch: Epoch) -> u64 {
    const WINDOW: u64 = 1 << 16;
    const WINDOWS: u64 = 4093;
    let first = next / WINDOW + 2;
    let window = first + (epoch.0 % WINDOWS + WINDOWS - first % WINDOWS) % WINDOWS;
    window * WINDOW
}

/// The numbering of a lease's entries, as an export stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Numbering {
    /// The number of the next entry.
    pub(crate) next: u64,
    /// In the order of their numbers.
    pub(crate) entries: Vec<Numbered>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Numbered {
    pub(crate) number: u64,
    /// The token of its guard.
    pub(crate) token: Token,
    pub(crate) is_guarded: bool,
    /// The mode of an entry that has lapsed, and whose guard is still good.
    pub(crate) lapsed: Option<Mode>,
}

impl Numbering {
    /// Whether it is valid for a lease with that token and this many entries that last.
    pub(crate) fn fits(&self, token: Token, lasting: usize) -> bool {
        let entries = &self.entries;
        let tokens = Token(1)..=token;
        let not_lapsed = entries.iter().filter(|entry| entry.lapsed.is_none());
        self.next < MAX_ENTRIES
            && entries.is_sorted_by(|one, next| one.number < next.number)
            && entries
                .iter()
                .all(|entry| entry.number < self.next && tokens.contains(&entry.token))
            && lasting > 0
            && not_lapsed.count() == lasting
    }
}

impl Holder {
    /// `None` if the lease was entered only once, and has no former token.
    pub(crate) fn numbering(&self, tick: Tick) -> Option<Numbering> {
        if !self.was_entered() && self.former.is_empty() {
            return None;
        }
        let mut entries = vec![];
        for (number, entry) in self.entries.iter() {
            let has_lapsed = entry.deadline <= tick;
            let may_return = entry.cap > tick && self.is_good(number, tick);
            if !has_lapsed || may_return {
                entries.push(Numbered {
                    number,
                    token: self.token_of(number),
                    is_guarded: !entry.unguarded,
                    lapsed: has_lapsed.then_some(entry.mode),
                });
            }
        }
        Some(Numbering {
            next: self.next_number,
            entries,
        })
    }

    /// Moves on to the numbers of this node's epoch, before it adds an entry in a shard with a
    /// journal.
    ///
    /// A takeover loses the entries that had not committed, but their guards live on. If a new
    /// entry had the number of one, the drop of its guard would end the new entry (I1).
    pub(crate) fn skip_numbers(&mut self, lead: impl FnOnce() -> Option<Lead>) {
        if self.numbers_end > END_IN_FORMAT_1 {
            return;
        }
        let is_first = self.numbers_end == 0;
        self.numbers_end = match lead() {
            None => MAX_ENTRIES,
            Some(lead) if lead.writes_format_1 => {
                if is_first && self.next_number < END_IN_FORMAT_1 {
                    let first = first_in_format_1(self.next_number, lead.epoch);
                    self.next_number = first.min(END_IN_FORMAT_1 - 1);
                }
                END_IN_FORMAT_1
            }
            Some(lead) => {
                self.next_number = self.next_number.max(lead.epoch.0 * PER_EPOCH);
                (lead.epoch.0 + 1) * PER_EPOCH
            }
        };
    }

    /// Restores the numbering of a lease that has just been imported with the entries that last.
    pub(crate) fn renumber(&mut self, numbering: &Numbering, tick: Tick) {
        let mut lasting = self.entries.iter().map(|(_, entry)| *entry);
        let mut entries = None::<Entries>;
        for numbered in &numbering.entries {
            let lapsed = numbered.lapsed.map(|mode| Entry {
                mode,
                ..Entry::plain(tick)
            });
            let Some(mut entry) = lapsed.or_else(|| lasting.next()) else {
                continue;
            };
            entry.unguarded = !numbered.is_guarded;
            match &mut entries {
                Some(entries) => entries.insert(numbered.number, entry),
                None => entries = Some(Entries::One(numbered.number, entry)),
            }
            if numbered.token != self.token {
                self.former.insert(numbered.number, numbered.token);
            }
        }
        drop(lasting);
        if let Some(entries) = entries {
            self.entries = entries;
            self.next_number = numbering.next;
        }
        self.update(tick);
    }
}
