//! What the server keeps of a lock. It may have millions, so a lock of one client is one piece of memory:
//!
//! ```text
//! token    8 bytes
//! ends     8 bytes, in milliseconds of the manager's clock, rounded up; all bits are set if the lock has no TTL
//! database, mode, length of the name: in groups of 7 bits, the lowest first; the highest bit says that more follow
//! name
//! value
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use tenure::{FencingToken, Mode};

use crate::serve::durable::millis_up;

/// What stands under a name.
#[derive(Debug)]
pub(super) enum Entry {
    Lock(Record),
    Rare(Box<Rare>),
}

// The second kind takes no more room than the first.
const _: () = assert!(size_of::<Entry>() == size_of::<Box<[u8]>>());

/// What few names have.
#[derive(Debug)]
pub(super) struct Rare {
    pub(super) db: u32,
    pub(super) name: Box<[u8]>,
    pub(super) content: Content,
    /// The deadline of a set or a signal. Locks have their own.
    pub(super) ends: Option<Duration>,
}

#[derive(Debug)]
pub(super) enum Content {
    /// Of several clients that share the lock, in the order of their grants.
    Locks(Vec<Record>),
    /// Clients test their errors with it: no lock can be taken under this name.
    Set(BTreeSet<Box<[u8]>>),
    /// Stands until its deadline, or until a client takes it.
    Signal,
}

impl Entry {
    pub(super) fn name(&self) -> (u32, &[u8]) {
        match self {
            Self::Lock(lock) => {
                let text = lock.text();
                (text.db, text.name)
            }
            Self::Rare(rare) => (rare.db, &rare.name),
        }
    }

    /// Those who have the lock. `None` if it is something else.
    pub(super) fn locks(&self) -> Option<&[Record]> {
        match self {
            Self::Lock(lock) => Some(std::slice::from_ref(lock)),
            Self::Rare(rare) => match &rare.content {
                Content::Locks(locks) => Some(locks),
                Content::Set(_) | Content::Signal => None,
            },
        }
    }

    pub(super) fn locks_mut(&mut self) -> Option<&mut [Record]> {
        match self {
            Self::Lock(lock) => Some(std::slice::from_mut(lock)),
            Self::Rare(rare) => match &mut rare.content {
                Content::Locks(locks) => Some(locks),
                Content::Set(_) | Content::Signal => None,
            },
        }
    }

    /// Adds a client to those who share the lock.
    pub(super) fn share(&mut self, lock: Record) {
        if let Self::Rare(rare) = self
            && let Content::Locks(locks) = &mut rare.content
        {
            locks.push(lock);
            return;
        }
        let (db, name) = self.name();
        let rare = Rare {
            db,
            name: name.into(),
            content: Content::Locks(vec![]),
            ends: None,
        };
        if let Self::Lock(first) = std::mem::replace(self, Self::Rare(Box::new(rare))) {
            self.share(first);
        }
        self.share(lock);
    }

    /// Drops the locks that are not to be kept. False if there is none left, and nothing else.
    pub(super) fn retain(&mut self, mut is_kept: impl FnMut(&Record) -> bool) -> bool {
        match self {
            Self::Lock(lock) => is_kept(lock),
            Self::Rare(rare) => match &mut rare.content {
                Content::Locks(locks) => {
                    locks.retain(is_kept);
                    !locks.is_empty()
                }
                Content::Set(_) | Content::Signal => true,
            },
        }
    }
}

/// A lock of one client.
pub(in crate::serve) struct Record(Box<[u8]>);

/// What the client has said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Text<'r> {
    pub(super) db: u32,
    pub(super) mode: Mode,
    pub(super) name: &'r [u8],
    pub(super) value: &'r [u8],
}

const TOKEN: usize = 0;
const ENDS: usize = 8;
const REST: usize = 16;
/// Three numbers of up to 64 bits.
const HEAD: usize = REST + 3 * 10;

impl Record {
    pub(super) fn new(text: Text<'_>, token: FencingToken, ends: Option<Duration>) -> Self {
        let mode = match text.mode {
            Mode::Shared => 1,
            // There is at least one.
            Mode::Permit { of } => 1 + u64::from(of),
            _ => 0,
        };
        let mut head = [0; HEAD];
        head[TOKEN..ENDS].copy_from_slice(&token.get().to_le_bytes());
        let mut end = REST;
        for mut number in [u64::from(text.db), mode, text.name.len() as u64] {
            while number > 0x7f {
                head[end] = number as u8 | 0x80;
                number >>= 7;
                end += 1;
            }
            head[end] = number as u8;
            end += 1;
        }
        let mut bytes = Vec::with_capacity(end + text.name.len() + text.value.len());
        bytes.extend_from_slice(&head[..end]);
        bytes.extend_from_slice(text.name);
        bytes.extend_from_slice(text.value);
        let mut record = Self(bytes.into());
        record.set_ends(ends);
        record
    }

    fn eight(&self, at: usize) -> u64 {
        let bytes = self.0[at..].first_chunk();
        u64::from_le_bytes(*bytes.expect("a record begins with two numbers"))
    }

    pub(in crate::serve) fn token(&self) -> FencingToken {
        FencingToken::new(self.eight(TOKEN)).expect("it was one")
    }

    /// The deadline, on the scale of [`Store::now`](super::Store::now). `None` if it has no TTL.
    pub(in crate::serve) fn ends(&self) -> Option<Duration> {
        let ends = self.eight(ENDS);
        (ends != u64::MAX).then(|| Duration::from_millis(ends))
    }

    pub(super) fn set_ends(&mut self, ends: Option<Duration>) {
        let ends = ends.map_or(u64::MAX, |ends| millis_up(ends).min(u64::MAX - 1));
        self.0[ENDS..REST].copy_from_slice(&ends.to_le_bytes());
    }

    #[inline]
    pub(super) fn text(&self) -> Text<'_> {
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
        Text {
            db,
            mode,
            name,
            value,
        }
    }

    pub(in crate::serve) fn value(&self) -> &[u8] {
        self.text().value
    }

    pub(in crate::serve) fn mode(&self) -> Mode {
        self.text().mode
    }
}

impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut all = f.debug_struct("Record");
        all.field("text", &self.text())
            .field("token", &self.token())
            .field("ends", &self.ends())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_record_says_what_was_put_into_it(
            (db, of) in (any::<u32>(), 0..1_u32 << 30),
            (name, value) in any::<(Vec<u8>, Vec<u8>)>(),
            (token, ends, later) in (any::<u64>(), any::<Option<u64>>(), any::<u64>()),
        ) {
            let mode = match of {
                0 => Mode::Exclusive,
                1 => Mode::Shared,
                of => Mode::Permit { of },
            };
            let text = Text { db, mode, name: &name, value: &value };
            let token = FencingToken::new(token >> 1).unwrap_or(FencingToken::MIN);
            let ends = ends.filter(|ends| *ends != u64::MAX).map(Duration::from_millis);
            let mut record = Record::new(text, token, ends);
            prop_assert_eq!((record.text(), record.token(), record.ends()), (text, token, ends));
            let later = Some(Duration::from_millis(later.min(u64::MAX - 1)));
            record.set_ends(later);
            prop_assert_eq!((record.text(), record.token(), record.ends()), (text, token, later));
        }
    }
}
