//! A *mark* tells all callers that an operation is done, also those that can't have its outcome.
//!
//! A caller reads the mark after it has got its turn, and sets it before it ends that turn. So the
//! next caller sees it. A mark lasts for as long as the outcome is kept.
//!
//! On a node, it is a shared lease without a guard, on a key next to that of the turn. So it moves
//! with its shard, and a journal keeps it through a failover. Any other manager has its marks in
//! memory, where they take none of its leases. Only those with a value are leases there too, for
//! its checkpoints.
//!
//! The value of a mark is stored data. Runs that overlap may each set a mark, in any order, so it
//! names its run:
//!
//! | value | means |
//! |---|---|
//! | none | the caller does not share outcomes, or is of a version that could not |
//! | `TOKEN` | the run with that token has an outcome that can't be shared |
//! | `TOKEN:BYTES` | the run with that token has that outcome |

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;

use super::{Once, OnceError};
use crate::manager::remote::WaitForAnswer;
use crate::recipes::keys::{MARK_ATTEMPTS, RecipeKey, all_holders_of, try_to_keep};
use crate::{AcquireError, FencingToken, Key, Lease, OwnerId, Timestamp, Value};

/// The most bytes of a shared outcome. It leaves room for the 19 digits of any token, and a colon.
const LONGEST_OUTCOME: usize = 1000;
const _: () = assert!(LONGEST_OUTCOME + 20 <= Value::MAX_LEN);

const WITHOUT_FINGERPRINT: OwnerId = OwnerId(0);

/// The format of shared outcomes.
pub(super) struct Codec<T> {
    pub(super) encode: fn(&T) -> Option<Vec<u8>>,
    pub(super) decode: fn(&[u8]) -> Option<T>,
}

impl<T> Clone for Codec<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Codec<T> {}

/// The mark of an operation.
#[derive(Clone)]
pub(super) struct Mark {
    /// A hash of the fingerprint.
    owner: OwnerId,
    value: Option<Value>,
}

impl Mark {
    fn field(&self, index: usize) -> Option<&[u8]> {
        let bytes = self.value.as_ref()?.as_bytes();
        bytes.splitn(2, |&byte| byte == b':').nth(index)
    }

    /// The token of the run that has succeeded.
    pub(super) fn run(&self) -> Option<FencingToken> {
        str::from_utf8(self.field(0)?).ok()?.parse().ok()
    }

    /// Of several marks, that of the highest token counts. One that names no run may be that.
    fn rank(&self) -> FencingToken {
        self.run().unwrap_or(FencingToken::MAX)
    }
}

/// The marks of a manager that is no node.
#[derive(Default)]
struct Marks {
    by_key: HashMap<Key, (Mark, Timestamp)>,
    ends: BTreeSet<(Timestamp, Key)>,
}

impl Marks {
    fn get(&mut self, key: Key, now: Timestamp) -> Option<Mark> {
        while let Some(&(until, key)) = self.ends.first()
            && until <= now
        {
            self.ends.pop_first();
            self.by_key.remove(&key);
        }
        Some(self.by_key.get(&key)?.0.clone())
    }

    fn insert(&mut self, key: Key, mut mark: Mark, until: Timestamp) {
        if let Some((other, its_end)) = self.by_key.remove(&key) {
            self.ends.remove(&(its_end, key));
            mark = std::cmp::max_by_key(other, mark, Mark::rank);
        }
        self.by_key.insert(key, (mark, until));
        self.ends.insert((until, key));
    }
}

impl<T> Once<T> {
    /// `None` on a node.
    fn marks(&self) -> Option<&Mutex<Marks>> {
        let engine = self.locks.engine();
        if engine.shards().is_node() {
            return None;
        }
        let new = || Box::new(Mutex::new(Marks::default())) as _;
        engine.of_recipes.get_or_init(new).downcast_ref()
    }

    fn owner_of_marks(&self) -> OwnerId {
        let Some(fingerprint) = &self.fingerprint else {
            return WITHOUT_FINGERPRINT;
        };
        let hash = self.locks.engine().seed.derive(fingerprint).get();
        OwnerId(hash as u64 | 1)
    }

    /// The mark of a success. It asks for that only if outcomes are shared.
    pub(super) fn own_mark(&self, success: impl FnOnce() -> Option<(FencingToken, T)>) -> Mark {
        let value = self.codec.and_then(|codec| {
            let (token, outcome) = success()?;
            let bytes = (codec.encode)(&outcome).filter(|bytes| bytes.len() <= LONGEST_OUTCOME);
            let fields = [Some(token.to_string().into_bytes()), bytes];
            Some(Vec::from_iter(fields.into_iter().flatten()).join(&b':'))
        });
        Mark {
            owner: self.owner_of_marks(),
            value: value.map(Value::from),
        }
    }

    /// The answer to a caller that finds the mark of another `Once`.
    pub(super) fn outcome_in<E>(&self, mark: &Mark) -> Result<T, OnceError<E>> {
        let own = self.owner_of_marks();
        if own != mark.owner && ![own, mark.owner].contains(&WITHOUT_FINGERPRINT) {
            return Err(OnceError::KeyReused);
        }
        let shared = self.codec.zip(mark.field(1));
        let outcome = shared.and_then(|(codec, bytes)| (codec.decode)(bytes));
        outcome.ok_or(OnceError::AlreadyDone)
    }

    pub(super) async fn read_mark(
        &self,
        key: &RecipeKey,
        wait: WaitForAnswer,
    ) -> Result<Option<Mark>, AcquireError> {
        let now = self.locks.now();
        if let Some(mark) = self.marks().and_then(|own| own.lock().get(key.key, now)) {
            return Ok(Some(mark));
        }
        let holders = all_holders_of(&self.locks, key.key, wait).await?;
        let marks = holders.into_iter().map(|holder| Mark {
            owner: holder.owner,
            value: holder.value,
        });
        Ok(marks.max_by_key(Mark::rank))
    }

    /// Returns `false` if the node has refused the mark, or has not answered.
    pub(super) async fn set_mark(
        &self,
        key: &RecipeKey,
        mark: Mark,
        turn: &Lease<'_>,
        wait: WaitForAnswer,
    ) -> bool {
        if self.kept.is_zero() {
            return true;
        }
        let in_memory = self.marks();
        if let Some(marks) = in_memory {
            let until = self.locks.now().saturating_add(self.kept);
            marks.lock().insert(key.key, mark.clone(), until);
            if mark.value.is_none() {
                return true;
            }
        }
        let ttl = self.locks.engine().time.nearest_ttl(self.kept);
        for _ in 0..MARK_ATTEMPTS {
            let mut acquire = self.locks.acquire(key.key, mark.owner, ttl).shared();
            if let Some(value) = &mark.value {
                acquire = acquire.value(value.clone());
            }
            match try_to_keep(acquire, wait).await {
                Ok(_) => return true,
                Err(AcquireError::Unanswered) => super::renew(turn, self.ttl, wait).await,
                Err(_) => break,
            }
        }
        in_memory.is_some()
    }
}
