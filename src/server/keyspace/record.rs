//! Entries and lock records. A server may have millions of locks, so each record is one allocation:
//!
//! ```text
//! token    8 bytes
//! deadline 8 bytes, in milliseconds of the manager's clock, rounded up; all bits are set if the lock has no TTL
//! database, mode, length of the name: LEB128
//! name
//! value
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use crate::server::log::{Change, Saved, millis_up};
use crate::{FencingToken, Mode};

/// A key's value.
#[derive(Debug)]
pub(super) enum Entry {
    Lock(Record),
    Boxed(Box<Boxed>),
}

// The second kind takes no more room than the first.
const _: () = assert!(size_of::<Entry>() == size_of::<Box<[u8]>>());

/// The uncommon values: a shared lock, a set or a signal.
#[derive(Debug)]
pub(super) struct Boxed {
    pub(super) db: u32,
    pub(super) name: Box<[u8]>,
    pub(super) content: Content,
    /// The deadline of a set or a signal. Locks have their own.
    pub(super) deadline: Option<Duration>,
}

#[derive(Debug)]
pub(super) enum Content {
    /// Of several clients that share the lock, in the order of their grants.
    Locks(Vec<Record>),
    /// Clients test their errors with it: no lock can be taken under this name.
    Set(BTreeSet<Box<[u8]>>),
    /// Exists until its deadline, or until a client takes it.
    Signal,
}

impl Entry {
    pub(super) fn name(&self) -> (u32, &[u8]) {
        match self {
            Self::Lock(lock) => {
                let fields = lock.fields();
                (fields.db, fields.name)
            }
            Self::Boxed(boxed) => (boxed.db, &boxed.name),
        }
    }

    /// The holders of the lock. `None` if the value is of another type.
    pub(super) fn locks(&self) -> Option<&[Record]> {
        match self {
            Self::Lock(lock) => Some(std::slice::from_ref(lock)),
            Self::Boxed(boxed) => match &boxed.content {
                Content::Locks(locks) => Some(locks),
                Content::Set(_) | Content::Signal => None,
            },
        }
    }

    pub(super) fn locks_mut(&mut self) -> Option<&mut [Record]> {
        match self {
            Self::Lock(lock) => Some(std::slice::from_mut(lock)),
            Self::Boxed(boxed) => match &mut boxed.content {
                Content::Locks(locks) => Some(locks),
                Content::Set(_) | Content::Signal => None,
            },
        }
    }

    pub(super) fn is_signal(&self) -> bool {
        matches!(self, Self::Boxed(boxed) if matches!(boxed.content, Content::Signal))
    }

    /// Adds a holder to a shared lock.
    pub(super) fn share(&mut self, lock: Record) {
        if let Self::Boxed(boxed) = self
            && let Content::Locks(locks) = &mut boxed.content
        {
            locks.push(lock);
            return;
        }
        let (db, name) = self.name();
        let boxed = Boxed {
            db,
            name: name.into(),
            content: Content::Locks(vec![]),
            deadline: None,
        };
        if let Self::Lock(first) = std::mem::replace(self, Self::Boxed(Box::new(boxed))) {
            self.share(first);
        }
        self.share(lock);
    }

    /// Keeps only the selected locks. False if the entry is empty afterwards.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&Record) -> bool) -> bool {
        match self {
            Self::Lock(lock) => keep(lock),
            Self::Boxed(boxed) => match &mut boxed.content {
                Content::Locks(locks) => {
                    locks.retain(keep);
                    !locks.is_empty()
                }
                Content::Set(_) | Content::Signal => true,
            },
        }
    }
}

/// A lock of one client.
pub(crate) struct Record(Box<[u8]>);

/// The fields of a record that the client has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fields<'r> {
    pub(super) db: u32,
    pub(super) mode: Mode,
    pub(super) name: &'r [u8],
    pub(super) value: &'r [u8],
}

const TOKEN: usize = 0;
const DEADLINE: usize = 8;
const REST: usize = 16;
/// Three numbers of up to 64 bits.
const HEAD: usize = REST + 3 * 10;

impl Record {
    pub(super) fn new(fields: Fields<'_>, token: FencingToken, deadline: Option<Duration>) -> Self {
        let mode = match fields.mode {
            Mode::Shared => 1,
            // There is at least one.
            Mode::Permit { of } => 1 + u64::from(of),
            _ => 0,
        };
        let mut head = [0; HEAD];
        head[TOKEN..DEADLINE].copy_from_slice(&token.get().to_le_bytes());
        let mut end = REST;
        for mut number in [u64::from(fields.db), mode, fields.name.len() as u64] {
            while number > 0x7f {
                head[end] = number as u8 | 0x80;
                number >>= 7;
                end += 1;
            }
            head[end] = number as u8;
            end += 1;
        }
        let mut bytes = Vec::with_capacity(end + fields.name.len() + fields.value.len());
        bytes.extend_from_slice(&head[..end]);
        bytes.extend_from_slice(fields.name);
        bytes.extend_from_slice(fields.value);
        let mut record = Self(bytes.into());
        record.set_deadline(deadline);
        record
    }

    fn word(&self, at: usize) -> u64 {
        let bytes = self.0[at..].first_chunk();
        u64::from_le_bytes(*bytes.expect("a record begins with two numbers"))
    }

    pub(crate) fn token(&self) -> FencingToken {
        FencingToken::new(self.word(TOKEN)).expect("it was one")
    }

    /// The deadline, on the scale of [`Keyspace::now`](super::state::Keyspace::now). `None` if it has no TTL.
    pub(crate) fn deadline(&self) -> Option<Duration> {
        let deadline = self.word(DEADLINE);
        (deadline != u64::MAX).then(|| Duration::from_millis(deadline))
    }

    pub(super) fn set_deadline(&mut self, deadline: Option<Duration>) {
        let deadline = deadline.map_or(u64::MAX, |deadline| millis_up(deadline).min(u64::MAX - 1));
        self.0[DEADLINE..REST].copy_from_slice(&deadline.to_le_bytes());
    }

    #[inline]
    pub(super) fn fields(&self) -> Fields<'_> {
        let mut rest = &self.0[REST..];
        let mut number = || {
            let (mut number, mut shift) = (0, 0);
            while let Some((&byte, next)) = rest.split_first() {
                rest = next;
                number |= u64::from(byte & 0x7f) << shift;
                shift += 7;
                if byte < 0x80 {
                    break;
                }
            }
            number
        };
        let (db, mode, name) = (number() as u32, number(), number() as usize);
        let (name, value) = rest.split_at(name);
        let mode = match mode {
            0 => Mode::Exclusive,
            1 => Mode::Shared,
            of => Mode::Permit {
                of: (of - 1) as u32,
            },
        };
        Fields {
            db,
            mode,
            name,
            value,
        }
    }

    pub(crate) fn value(&self) -> &[u8] {
        self.fields().value
    }

    pub(crate) fn mode(&self) -> Mode {
        self.fields().mode
    }
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut all = f.debug_struct("Record");
        all.field("fields", &self.fields())
            .field("token", &self.token())
            .field("deadline", &self.deadline())
            .finish()
    }
}

/// The log records that end the locks without a TTL, of the client with that value or of all.
pub(super) fn releases_of(locks: &[Record], value: Option<&[u8]>) -> impl Iterator<Item = Change> {
    let is_selected = move |lock: &&Record| {
        lock.deadline().is_none() && value.is_none_or(|value| value == lock.value())
    };
    locks.iter().filter(is_selected).map(release_of)
}

/// The stored form of a lock, without its TTL.
pub(super) fn to_saved(lock: &Record) -> Saved {
    let fields = lock.fields();
    Saved {
        db: fields.db,
        name: fields.name.to_vec(),
        value: fields.value.to_vec(),
        left: None,
        mode: fields.mode.into(),
    }
}

pub(super) fn release_of(lock: &Record) -> Change {
    let fields = lock.fields();
    Change::Gone {
        db: fields.db,
        name: fields.name.to_vec(),
        value: fields.value.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_record_round_trips(
            (db, of) in (any::<u32>(), 0..1_u32 << 30),
            (name, value) in any::<(Vec<u8>, Vec<u8>)>(),
            (token, deadline, later) in (any::<u64>(), any::<Option<u64>>(), any::<u64>()),
        ) {
            let mode = match of {
                0 => Mode::Exclusive,
                1 => Mode::Shared,
                of => Mode::Permit { of },
            };
            let fields = Fields { db, mode, name: &name, value: &value };
            let token = FencingToken::new(token >> 1).unwrap_or(FencingToken::MIN);
            let deadline = deadline.filter(|deadline| *deadline != u64::MAX).map(Duration::from_millis);
            let mut record = Record::new(fields, token, deadline);
            prop_assert_eq!((record.fields(), record.token(), record.deadline()), (fields, token, deadline));
            let later = Some(Duration::from_millis(later.min(u64::MAX - 1)));
            record.set_deadline(later);
            prop_assert_eq!((record.fields(), record.token(), record.deadline()), (fields, token, later));
        }
    }
}
