//! What commands do with names: the rules of grants, renewals and releases.

use std::cell::RefMut;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::error::{LockError, WrongType};
use super::state::Keyspace;
use super::waiters::{QueueKey, Served, Wait, Want};
use super::watch::Watch;
use crate::server::table::{BLOCKED, Cursor, Db, Entry, Kind, NEVER, Record};

/// A signal is for clients that have just found the lock taken, so a longer TTL is of no use.
const MAX_SIGNAL_TTL: Duration = Duration::from_secs(60);

impl Keyspace {
    /// Whether the name shows no holder, although a client may have it.
    fn is_blocked(&mut self, db: Db, name: &[u8]) -> bool {
        self.entry(db | BLOCKED, name).is_some() || !self.recovery_wait().is_zero()
    }

    /// Whether the holders of the name let in another one of that kind.
    fn check_free(&mut self, db: Db, name: &[u8], kind: Kind) -> Result<(), LockError> {
        let fits = self
            .entry(db, name)
            .is_none_or(|entry| match (entry.first().kind(), kind) {
                (Kind::Shared, Kind::Shared) => true,
                (Kind::Permit(_), Kind::Permit(of)) => entry.count() < of as usize,
                _ => false,
            });
        if !fits {
            Err(LockError::Held)
        } else if self.is_blocked(db, name) {
            Err(LockError::Recovering)
        } else {
            Ok(())
        }
    }

    /// Grants to the first waiters, as far as the holders allow.
    pub(super) fn serve_queue(&mut self, key: &QueueKey) {
        let (db, name) = (key.0, &key.1[..]);
        while let Some((place, want)) = self.waiters.first(key) {
            let entry = self.entry(db, name);
            let signal = entry
                .map(Entry::first)
                .filter(|it| it.kind() == Kind::Signal)
                .map(Record::token);
            let own = entry
                .and_then(|it| it.with_value(&want.value))
                .filter(|it| it.kind().is_lock())
                .cloned();
            let is_due = match &own {
                _ if want.kind == Kind::Signal => signal.is_some(),
                Some(own) => own.kind().covers(want.kind),
                None => self.check_free(db, name, want.kind).is_ok(),
            };
            let Some(waiter) = is_due.then(|| self.waiters.remove(key, place)).flatten() else {
                return;
            };
            let deadline = self.deadline(Some(waiter.ttl));
            let outcome = if let Some(token) = signal {
                self.remove(db, name, token);
                Ok(waiter.position)
            } else if let Some(own) = own {
                self.put(db, own.with_deadline(deadline.max(own.deadline())));
                Ok(own.token())
            } else {
                self.admit_to(db, name, name.len() + want.value.len())
                    .map(|()| {
                        self.stats.granted.add(1);
                        self.insert(db, name, &want.value, want.kind, deadline)
                    })
            };
            waiter.answer(|| Served {
                outcome,
                ticket: self.ticket(),
            });
        }
    }

    /// Ends a wait whose channel is closed. The error says whether another client is in the way, or the recovery is. `None` if
    /// the wait was one of an earlier keyspace.
    pub(crate) fn cancel(&mut self, wait: &mut Wait) -> Option<LockError> {
        if wait.writer != self.writer {
            return None;
        }
        let mut cause = LockError::Held;
        for (key, place) in std::mem::take(&mut wait.places) {
            self.waiters.prune(&key, place);
            if !key.2 && self.entry(key.0, &key.1).is_none() && self.is_blocked(key.0, &key.1) {
                cause = LockError::Recovering;
            }
            self.unblocked.push(key);
        }
        Some(cause)
    }

    /// Passes the names of the next part of a database to `found`. False if the walk is over.
    pub(crate) fn scan(&self, db: u32, cursor: &mut Cursor, mut found: impl FnMut(&[u8])) -> bool {
        let mut seen = 0;
        while seen < 1000 {
            let Some((_, stripe)) = self
                .table
                .step(cursor)
                .filter(|(of, _)| *of == Db::from(db))
            else {
                return false;
            };
            seen += stripe.len();
            let live = stripe
                .iter()
                .map(Entry::latest)
                .filter(|it| it.deadline() > self.millis());
            live.for_each(|it| found(it.name()));
        }
        true
    }
}

/// One database of a keyspace, during a command. No lock expires meanwhile.
#[derive(Debug)]
pub(crate) struct View<'s> {
    keyspace: RefMut<'s, Keyspace>,
    db: Db,
}

impl<'s> View<'s> {
    pub(crate) fn new(keyspace: RefMut<'s, Keyspace>, db: u32) -> Self {
        Self {
            keyspace,
            db: db.into(),
        }
    }

    fn entry(&mut self, name: &[u8]) -> Option<&Entry> {
        self.keyspace.entry(self.db, name)
    }

    pub(crate) fn kind(&mut self, name: &[u8]) -> Option<Kind> {
        Some(self.entry(name)?.first().kind())
    }

    pub(crate) fn exists(&mut self, name: &[u8]) -> bool {
        self.entry(name).is_some()
    }

    /// The holders of the lock, if it has any.
    pub(crate) fn holders(&mut self, name: &[u8]) -> Result<Option<&Entry>, WrongType> {
        match self.entry(name) {
            Some(entry) if !entry.first().kind().is_lock() => Err(WrongType),
            entry => Ok(entry),
        }
    }

    /// The first holder, which is the one that Redis commands see.
    pub(crate) fn first(&mut self, name: &[u8]) -> Result<Option<&Record>, WrongType> {
        Ok(self.holders(name)?.map(Entry::first))
    }

    pub(crate) fn holder(
        &mut self,
        name: &[u8],
        value: &[u8],
    ) -> Result<Option<&Record>, WrongType> {
        Ok(self
            .holders(name)?
            .and_then(|entry| entry.with_value(value)))
    }

    /// Whether the name shows no lock, although a client may hold it.
    pub(crate) fn is_blocked(&mut self, name: &[u8]) -> bool {
        self.first(name).ok().flatten().is_none() && self.keyspace.is_blocked(self.db, name)
    }

    /// The name's remaining TTL in milliseconds, rounded down. `None` if it has no TTL, or does not exist.
    pub(crate) fn remaining(&mut self, name: &[u8]) -> Option<i64> {
        let deadline = self.entry(name)?.latest().deadline();
        let remaining = Duration::from_millis(deadline).saturating_sub(self.keyspace.now);
        (deadline != NEVER).then(|| i64::try_from(remaining.as_millis()).unwrap_or(i64::MAX))
    }

    /// Grants all these locks, or none, to a client that does not wait. Returns the last token.
    pub(crate) fn grant(
        &mut self,
        names: &[&[u8]],
        value: &[u8],
        ttl: Option<Duration>,
        kind: Kind,
    ) -> Result<u64, LockError> {
        let (keyspace, db) = (&mut *self.keyspace, self.db);
        for name in names {
            keyspace.check_free(db, name, kind)?;
            if kind != Kind::Exclusive {
                keyspace.admit_to(db, name, name.len() + value.len())?;
            }
            if !keyspace.waiters.is_empty()
                && keyspace
                    .waiters
                    .first(&(db, name.to_vec(), false))
                    .is_some()
            {
                return Err(LockError::Held);
            }
        }
        keyspace.admit(names.iter().map(|name| name.len() + value.len()).sum())?;
        let (deadline, mut token) = (keyspace.deadline(ttl), 0);
        for (at, name) in names.iter().enumerate() {
            // A name may be given twice.
            if at == 0 || keyspace.table.get(db, name).is_none() {
                token = keyspace.insert(db, name, value, kind, deadline);
            }
        }
        Ok(token)
    }

    /// Grants these locks, or none, and revokes those of all holders.
    pub(crate) fn replace(
        &mut self,
        names: &[&[u8]],
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<(), LockError> {
        self.keyspace
            .admit(names.iter().map(|name| name.len() + value.len()).sum())?;
        let deadline = self.keyspace.deadline(ttl);
        for name in names {
            self.remove(name, None);
            self.keyspace
                .insert(self.db, name, value, Kind::Exclusive, deadline);
        }
        Ok(())
    }

    /// Removes the lock of the client with that value, or all that the name has. False if nothing was there.
    pub(crate) fn remove(&mut self, name: &[u8], value: Option<&[u8]>) -> bool {
        // A blocked lock does not count: its client would take that as proof that it has held the lock until now.
        self.remove_from(self.db | BLOCKED, name, value);
        self.remove_from(self.db, name, value)
    }

    fn remove_from(&mut self, db: Db, name: &[u8], value: Option<&[u8]>) -> bool {
        let mut has_removed = false;
        while let Some(record) = self.keyspace.entry(db, name).and_then(|entry| match value {
            Some(value) => entry.with_value(value).filter(|it| it.kind().is_lock()),
            None => Some(entry.first()),
        }) {
            let token = record.token();
            has_removed |= self.keyspace.remove(db, name, token).is_some();
        }
        has_removed
    }

    /// Makes the lock of the client with that value last for exactly `ttl` from now, or without a TTL. False if it has
    /// none.
    pub(crate) fn set_ttl(&mut self, name: &[u8], value: &[u8], ttl: Option<Duration>) -> bool {
        let deadline = self.keyspace.deadline(ttl);
        let renewed = self
            .holder(name, value)
            .ok()
            .flatten()
            .map(|it| it.with_deadline(deadline));
        renewed
            .map(|record| self.keyspace.put(self.db, record))
            .is_some()
    }

    /// Sets the TTL of all that the name has. False if it has nothing.
    pub(crate) fn set_ttl_of_all(&mut self, name: &[u8], ttl: Option<Duration>) -> bool {
        let deadline = self.keyspace.deadline(ttl);
        let records = self.entry(name).into_iter().flat_map(Entry::iter);
        let renewed: Vec<_> = records.map(|it| it.with_deadline(deadline)).collect();
        let exists = !renewed.is_empty();
        for record in renewed {
            self.keyspace.put(self.db, record);
        }
        exists
    }

    /// Renews the lock of the client with that value, if it has the first of the tokens. All later ones are above the
    /// second.
    pub(crate) fn raise(
        &mut self,
        name: &[u8],
        value: &[u8],
        (token, minimum): (u64, u64),
        ttl: Duration,
    ) -> Result<bool, LockError> {
        if self
            .holder(name, value)
            .ok()
            .flatten()
            .is_none_or(|it| it.token() != token)
        {
            return Ok(false);
        }
        self.keyspace.raise_tokens(minimum)?;
        Ok(self.set_ttl(name, value, Some(ttl)))
    }

    /// Queues the client for these names.
    pub(crate) fn wait(&mut self, names: &[&[u8]], want: &Want, ttl: Duration) -> Wait {
        let (sender, served) = oneshot::channel();
        let (keyspace, sender) = (&mut *self.keyspace, Arc::new(Mutex::new(Some(sender))));
        if keyspace.waiters.is_empty() {
            // From now on, expiry has to be prompt.
            keyspace.timer.notify_one();
        }
        let places = names.iter().zip(0..).map(|(name, position)| {
            let key = (self.db, name.to_vec(), want.kind == Kind::Signal);
            (
                key.clone(),
                keyspace.waiters.push(key, want, ttl, position, &sender),
            )
        });
        Wait {
            served,
            places: places.collect(),
            writer: keyspace.writer,
        }
    }

    pub(crate) fn watch(&mut self, name: &[u8]) -> Watch {
        self.entry(name);
        self.keyspace.watches.watch(self.db, name)
    }

    /// Tells the watches of the name about a write.
    pub(crate) fn touch(&mut self, name: &[u8]) {
        self.keyspace.watches.touch(self.db, name);
    }

    /// Adds members to a set or a free name, and returns how many are new.
    pub(crate) fn add_members(
        &mut self,
        name: &[u8],
        members: &[&[u8]],
    ) -> Result<usize, LockError> {
        self.keyspace.admit_to(
            self.db,
            name,
            members.iter().map(|member| name.len() + member.len()).sum(),
        )?;
        let before = self.entry(name).map_or(0, Entry::count);
        let deadline = self.entry(name).map_or(NEVER, |it| it.first().deadline());
        for member in members {
            if self
                .entry(name)
                .is_none_or(|it| it.with_value(member).is_none())
            {
                self.keyspace
                    .insert(self.db, name, member, Kind::Member, deadline);
            }
        }
        Ok(self.entry(name).map_or(0, Entry::count) - before)
    }

    /// Leaves a signal for one client of `BLPOP`, unless the name has another type. So python-redis-lock tells a waiting
    /// client to try the lock again.
    pub(crate) fn signal(&mut self, name: &[u8], ttl: Duration) {
        let is_awaited = self.keyspace.waiters.has(&(self.db, name.to_vec(), true));
        if (is_awaited || self.keyspace.admit(name.len()).is_ok()) && self.take_signal(name).is_ok()
        {
            let deadline = self.keyspace.deadline(Some(ttl.min(MAX_SIGNAL_TTL)));
            self.keyspace
                .insert(self.db, name, b"", Kind::Signal, deadline);
        }
    }

    pub(crate) fn has_signal(&mut self, name: &[u8]) -> Result<bool, WrongType> {
        self.kind(name).map_or(Ok(false), |kind| {
            (kind == Kind::Signal).then_some(true).ok_or(WrongType)
        })
    }

    /// False if there is none.
    pub(crate) fn take_signal(&mut self, name: &[u8]) -> Result<bool, WrongType> {
        Ok(self.has_signal(name)? && self.remove_from(self.db, name, None))
    }
}
