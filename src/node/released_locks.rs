//! The locks that a transaction has given up while they were in force.
//!
//! The pieces of a range may be on several nodes, and each node releases its own. So the note of a
//! release has a *rest*: the pieces that it has not covered. The note moves with its shard. After
//! any moves and merges, a piece that is in the rest of all notes is either still held, or lost.

use crate::checkpoint::Bounds;
use crate::types::SlabMap;

/// The pieces of a range that a release has not covered, in their order. Other locks have none.
pub(crate) type Rest = Vec<Bounds>;

/// The rest of each lock, by its [`fingerprint`](super::ended_transactions::fingerprint).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Released(SlabMap<u64, Rest>);

impl Released {
    /// Notes a release. If the lock has a note already, only what is in both rests remains.
    #[inline(never)]
    pub(crate) fn add(&mut self, lock: u64, rest: &[Bounds]) {
        match self.0.get_mut(&lock) {
            Some(known) => *known = in_both(known, rest),
            None => _ = self.0.insert(lock, rest.to_vec()),
        }
    }

    pub(crate) fn from_slice(notes: &[(u64, Rest)]) -> Self {
        let mut released = Self::default();
        for (lock, rest) in notes {
            released.add(*lock, rest);
        }
        released
    }

    /// `None` if the lock has no note.
    #[inline(never)]
    pub(crate) fn rest_of(&self, lock: u64) -> Option<&[Bounds]> {
        self.0.get(&lock).map(Vec::as_slice)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &[Bounds])> {
        self.0.iter().map(|(&lock, rest)| (lock, rest.as_slice()))
    }

    #[inline(never)]
    pub(crate) fn to_vec(&self) -> Vec<(u64, Rest)> {
        let mut notes = vec![];
        for (lock, rest) in self.iter() {
            notes.push((lock, rest.to_vec()));
        }
        notes
    }

    /// The notes that have a rest.
    pub(crate) fn partial(&self) -> Self {
        let mut partial = Self::default();
        for (lock, rest) in self.iter().filter(|(_, rest)| !rest.is_empty()) {
            partial.add(lock, rest);
        }
        partial
    }
}

/// The positions that are in both rests.
pub(crate) fn in_both(mut one: &[Bounds], mut other: &[Bounds]) -> Rest {
    let mut common = vec![];
    while let ([first, ..], [second, ..]) = (one, other) {
        let ends_first = match (&first.end, &second.end) {
            (Some(first), Some(second)) => first <= second,
            (first, _) => first.is_some(),
        };
        let start = (&first.start).max(&second.start);
        let end = if ends_first {
            one = &one[1..];
            &first.end
        } else {
            other = &other[1..];
            &second.end
        };
        if end.as_ref().is_none_or(|end| start < end) {
            common.push(Bounds {
                start: start.clone(),
                end: end.clone(),
            });
        }
    }
    common
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests {
    use super::*;

    const POSITIONS: u8 = 6;

    /// The pieces of these positions, one for each bit. The last position has no end.
    fn pieces(bits: u8) -> Rest {
        let has = |at: u8| bits >> at & 1 == 1;
        let starts = (0..POSITIONS).filter(|&at| has(at) && (at == 0 || !has(at - 1)));
        let piece = |start| Bounds {
            start: vec![start],
            end: (start..POSITIONS).find(|&at| !has(at)).map(|end| vec![end]),
        };
        starts.map(piece).collect()
    }

    #[test]
    fn two_notes_of_a_lock_leave_what_neither_has_covered() {
        for one in 0..1 << POSITIONS {
            for other in 0..1 << POSITIONS {
                let released = Released::from_slice(&[(7, pieces(one)), (7, pieces(other))]);
                assert_eq!(released.to_vec(), [(7, pieces(one & other))]);
            }
        }
    }
}
