//! The operations on names: the rules of grants, renewals and releases.

use std::cell::RefMut;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::error::{LockError, WrongType};
use super::state::Keyspace;
use super::waiters::{ClientWait, QueueKey, Recipient, ServedWait, WaitGrant, Want};
use super::watch::NameWatch;
use crate::server::table::{
    BLOCKED, Db, EXPIRY_TOKEN, NEVER, NameEntry, NameRecord, RecordKind, ScanCursor,
};

/// The longest value of a counter.
pub(super) const COUNTER_SIZE: usize = 20;

impl Keyspace {
    /// Whether the name shows no holder, although a client may have it.
    pub(super) fn is_blocked(&mut self, db: Db, name: &[u8]) -> bool {
        self.has_blocked()
            && (self.entry(db | BLOCKED, name).is_some() || !self.recovery_wait().is_zero())
    }

    /// Whether any name is blocked.
    pub(crate) fn has_blocked(&self) -> bool {
        self.table.has_blocked() || self.table.header.recovery_end > self.millis()
    }

    /// Whether a client waits for the lock, and so comes first.
    fn is_awaited(&mut self, db: Db, name: &[u8]) -> bool {
        !self.waiters.is_empty() && self.waiters.first(&(db, name.to_vec(), false)).is_some()
    }

    /// Fails unless the holders of the name are compatible with a new one of that kind.
    fn check_free(&mut self, db: Db, name: &[u8], kind: RecordKind) -> Result<(), LockError> {
        let fits = self
            .entry(db, name)
            .is_none_or(|entry| match (entry.kind(), kind) {
                (RecordKind::Shared, RecordKind::Shared) => true,
                (RecordKind::Permit(held), RecordKind::Permit(of)) => {
                    held == of && entry.count() < of as usize
                }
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
        let db = key.0;
        let name = &key.1[..];
        while let Some((position, want)) = self.waiters.first(key) {
            let own = match &want {
                Want::Lock { value, .. } => self
                    .entry(db, name)
                    .and_then(|entry| entry.with_member(value)),
                Want::Item(..) => None,
            };
            let own = own.filter(|record| record.kind().is_lock()).cloned();
            let is_due = match (&want, &own) {
                (Want::Item(..), _) => self
                    .entry(db, name)
                    .is_some_and(|entry| entry.kind() == RecordKind::Item),
                (Want::Lock { kind, .. }, Some(own)) => own.kind().covers(*kind),
                (Want::Lock { kind, .. }, None) => self.check_free(db, name, *kind).is_ok(),
            };
            let Some(waiter) = is_due.then(|| self.waiters.remove(key, position)).flatten() else {
                return;
            };
            let deadline = self.deadline(Some(waiter.ttl));
            let outcome = match (want, own) {
                (Want::Item(from, Some((list, to))), _) => self
                    .shift(db, (name, from), (&list, to))
                    .map(|item| WaitGrant::Moved(item.unwrap_or_default())),
                (Want::Item(end, None), _) => Ok(WaitGrant::Item {
                    list: name.to_vec(),
                    item: self.pop(db, name, end).unwrap_or_default(),
                }),
                (Want::Lock { .. }, Some(own)) => {
                    self.put(db, own.with_deadline(deadline.max(own.deadline())));
                    Ok(WaitGrant::Token(own.token()))
                }
                (Want::Lock { value, kind }, None) => self
                    .admit_to(db, name, name.len() + value.len(), 1)
                    .map(|()| WaitGrant::Token(self.insert(db, name, &value, kind, deadline))),
            };
            for recipient in waiter.recipients() {
                if let Some(receipts) = outcome
                    .as_ref()
                    .ok()
                    .and_then(|grant| recipient.receipts(grant))
                {
                    self.log_receipt(&receipts.receipt());
                }
                let _ = recipient.served.send(ServedWait {
                    outcome: outcome.clone(),
                    ticket: self.ticket(),
                });
            }
        }
    }

    /// Ends a wait whose channel is closed. The error says whether another client or the recovery
    /// has prevented the grant. `None` if the wait was one of an earlier keyspace.
    pub(crate) fn cancel(&mut self, wait: &mut ClientWait) -> Option<LockError> {
        if wait.writer != self.writer {
            return None;
        }
        let mut cause = LockError::Held;
        for (key, position) in std::mem::take(&mut wait.positions) {
            self.waiters.prune(&key, position);
            if !key.2 && self.entry(key.0, &key.1).is_none() && self.is_blocked(key.0, &key.1) {
                cause = LockError::Recovering;
            }
            self.unblocked.push(key);
        }
        Some(cause)
    }

    /// Passes the next entries of a database to `found`, about `count` of them. False if the scan
    /// is over.
    pub(crate) fn scan<'k>(
        &'k self,
        cursor: &mut ScanCursor,
        count: usize,
        mut found: impl FnMut(&'k NameEntry),
    ) -> bool {
        let db = cursor.db;
        let mut seen = 0;
        while seen < count && cursor.db == db {
            let Some((_, stripe)) = self.table.step(cursor).filter(|(of, _)| *of == db) else {
                return false;
            };
            seen += stripe.len();
            stripe
                .iter()
                .filter(|entry| entry.deadline() > self.millis())
                .for_each(&mut found);
        }
        cursor.db == db
    }

    /// The time until a deadline in milliseconds, rounded down. `None` if it never comes.
    pub(crate) fn remaining(&self, deadline: u64) -> Option<i64> {
        let remaining = Duration::from_millis(deadline).saturating_sub(self.now);
        (deadline != NEVER).then(|| i64::try_from(remaining.as_millis()).unwrap_or(i64::MAX))
    }

    /// The holders of an entry that have not expired, each with its remaining time.
    pub(crate) fn unexpired<'e>(
        &self,
        entry: &'e NameEntry,
    ) -> impl Iterator<Item = (&'e NameRecord, Option<i64>)> {
        let end = entry.deadline();
        let unexpired = entry
            .holders()
            .filter(|holder| holder.deadline() > self.millis());
        unexpired.map(move |holder| (holder, self.remaining(holder.deadline().min(end))))
    }

    /// The number of clients that wait for a name.
    pub(crate) fn waiting(&self, db: Db, name: &[u8]) -> usize {
        let queues = [false, true]
            .into_iter()
            .filter(|_| !self.waiters.is_empty());
        queues
            .map(|is_pop| self.waiters.count(&(db, name.to_vec(), is_pop)))
            .sum()
    }

    /// The names for which clients wait, although they have no holder.
    pub(crate) fn awaited(&self, db: Db) -> BTreeSet<&[u8]> {
        let names = self
            .waiters
            .keys()
            .filter(|key| key.0 == db)
            .map(|key| &key.1[..]);
        names
            .filter(|name| self.table.get(db, name).is_none())
            .collect()
    }
}

/// One database of a keyspace, during a command. No lock expires meanwhile.
#[derive(Debug)]
pub(crate) struct DbView<'s> {
    pub(super) keyspace: RefMut<'s, Keyspace>,
    pub(super) db: Db,
}

impl<'s> DbView<'s> {
    pub(crate) fn new(keyspace: RefMut<'s, Keyspace>, db: u32) -> Self {
        Self {
            keyspace,
            db: db.into(),
        }
    }

    pub(crate) fn entry(&mut self, name: &[u8]) -> Option<&NameEntry> {
        self.keyspace.entry(self.db, name)
    }

    pub(crate) fn kind(&mut self, name: &[u8]) -> Option<RecordKind> {
        Some(self.entry(name)?.kind())
    }

    pub(crate) fn exists(&mut self, name: &[u8]) -> bool {
        self.entry(name).is_some()
    }

    pub(crate) fn is_awaited(&mut self, name: &[u8]) -> bool {
        self.keyspace.is_awaited(self.db, name)
    }

    /// The holders of the lock, if it has any.
    pub(crate) fn holders(&mut self, name: &[u8]) -> Result<Option<&NameEntry>, WrongType> {
        match self.entry(name) {
            Some(entry) if !entry.kind().is_lock() => Err(WrongType),
            entry => Ok(entry),
        }
    }

    /// The first holder, which is the one that Redis commands see.
    pub(crate) fn first(&mut self, name: &[u8]) -> Result<Option<&NameRecord>, WrongType> {
        Ok(self.holders(name)?.map(NameEntry::first))
    }

    pub(crate) fn holder(
        &mut self,
        name: &[u8],
        value: &[u8],
    ) -> Result<Option<&NameRecord>, WrongType> {
        Ok(self
            .holders(name)?
            .and_then(|entry| entry.with_member(value)))
    }

    /// Whether the name shows no lock, although a client may hold it.
    pub(crate) fn is_blocked(&mut self, name: &[u8]) -> bool {
        !self.exists(name) && self.keyspace.is_blocked(self.db, name)
    }

    /// The name's remaining TTL in milliseconds, rounded down. `None` if it has no TTL, or does not
    /// exist.
    pub(crate) fn remaining(&mut self, name: &[u8]) -> Option<i64> {
        let deadline = self.entry(name)?.deadline();
        self.keyspace.remaining(deadline)
    }

    /// Grants a lock to a client that does not wait, and returns its token.
    pub(crate) fn grant(
        &mut self,
        name: &[u8],
        value: &[u8],
        ttl: Option<Duration>,
        kind: RecordKind,
    ) -> Result<u64, LockError> {
        let keyspace = &mut *self.keyspace;
        let db = self.db;
        let size = name.len() + value.len();
        keyspace.check_free(db, name, kind)?;
        if keyspace.is_awaited(db, name) {
            return Err(LockError::Held);
        }
        match kind {
            RecordKind::Exclusive => keyspace.admit(size)?,
            _ => keyspace.admit_to(db, name, size, 1)?,
        }
        let deadline = keyspace.deadline(ttl);
        Ok(keyspace.insert(db, name, value, kind, deadline))
    }

    /// Sets the values of all these names, or of none. A client that writes the present value again
    /// keeps its token. Any other holder is revoked.
    pub(crate) fn replace(
        &mut self,
        pairs: &[[&[u8]; 2]],
        ttl: Option<Duration>,
    ) -> Result<(), LockError> {
        let mut size = 0;
        let mut count = 0;
        for [name, value] in pairs {
            if self.is_blocked(name) {
                return Err(LockError::Recovering);
            } else if !self.is_only_holder(name, value) {
                size += name.len() + value.len();
                count += 1;
            }
        }
        if count > 0 {
            self.keyspace.admit_many(size, count)?;
        }
        let deadline = self.keyspace.deadline(ttl);
        for [name, value] in pairs {
            if self.is_only_holder(name, value) {
                self.set_ttl(name, value, ttl);
            } else {
                self.remove(name, None);
                self.keyspace
                    .insert(self.db, name, value, RecordKind::Exclusive, deadline);
            }
        }
        Ok(())
    }

    /// As [`replace`](Self::replace) for one name, which keeps its deadline. An existing counter is
    /// changed even at the limits of memory and disk: it may be a semaphore that a client releases.
    pub(crate) fn overwrite(&mut self, name: &[u8], value: &[u8]) -> Result<(), LockError> {
        let Some((deadline, size)) = self
            .entry(name)
            .map(|entry| (entry.deadline(), entry.first().value().len()))
        else {
            return self.replace(&[[name, value]], None);
        };
        if self.is_only_holder(name, value) {
            self.touch(name);
            return Ok(());
        } else if value.len() > size.max(COUNTER_SIZE) {
            self.keyspace.admit(value.len())?;
        }
        self.keyspace.admit_tokens()?;
        self.remove(name, None);
        self.keyspace
            .insert(self.db, name, value, RecordKind::Exclusive, deadline);
        Ok(())
    }

    fn is_only_holder(&mut self, name: &[u8], value: &[u8]) -> bool {
        let holders = self.holders(name).ok().flatten();
        holders.is_some_and(|entry| entry.count() == 1 && entry.first().value() == value)
    }

    /// Removes the lock of the client with that value, or all that the name has. False if nothing
    /// was there.
    pub(crate) fn remove(&mut self, name: &[u8], value: Option<&[u8]>) -> bool {
        // A blocked lock does not count: its client would take that as proof that it has held the
        // lock until now.
        if self.keyspace.has_blocked() {
            self.remove_from(self.db | BLOCKED, name, value);
        }
        self.remove_from(self.db, name, value)
    }

    fn remove_from(&mut self, db: Db, name: &[u8], value: Option<&[u8]>) -> bool {
        let Some(entry) = self.keyspace.entry(db, name) else {
            return false;
        };
        let Some(value) = value else {
            self.keyspace.delete(db, name);
            return true;
        };
        let held = entry
            .with_member(value)
            .filter(|record| record.kind().is_lock());
        held.map(NameRecord::token)
            .is_some_and(|token| self.keyspace.remove(db, name, token))
    }

    /// Makes the lock of the client with that value last for exactly `ttl` from now, or without a
    /// TTL. False if it has none.
    pub(crate) fn set_ttl(&mut self, name: &[u8], value: &[u8], ttl: Option<Duration>) -> bool {
        let deadline = self.keyspace.deadline(ttl);
        let renewed = self
            .holder(name, value)
            .ok()
            .flatten()
            .map(|holder| holder.with_deadline(deadline));
        renewed
            .map(|record| self.keyspace.put(self.db, record))
            .is_some()
    }

    /// Sets the TTL of all that the name has. False if it has nothing.
    pub(crate) fn set_ttl_of_all(&mut self, name: &[u8], ttl: Option<Duration>) -> bool {
        let deadline = self.keyspace.deadline(ttl);
        let Some(entry) = self.entry(name) else {
            return false;
        };
        if entry.kind().is_lock() {
            let renewed: SmallVec<_, 1> = entry
                .iter()
                .map(|holder| holder.with_deadline(deadline))
                .collect();
            for record in renewed {
                self.keyspace.put(self.db, record);
            }
        } else if ttl.is_some() {
            self.keyspace.put(
                self.db,
                NameRecord::new(name, b"", RecordKind::Expiry, EXPIRY_TOKEN, deadline),
            );
        } else {
            self.keyspace.remove(self.db, name, EXPIRY_TOKEN);
        }
        true
    }

    /// Renews the lock of the client with that value, if it has `token`. All later tokens are above
    /// `minimum`.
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
            .is_none_or(|holder| holder.token() != token)
        {
            return Ok(false);
        }
        self.keyspace.raise_tokens(minimum)?;
        Ok(self.set_ttl(name, value, Some(ttl)))
    }

    /// Queues the client for these names.
    pub(crate) fn wait(&mut self, names: &[&[u8]], want: &Want, ttl: Duration) -> ClientWait {
        let (sender, served) = oneshot::channel();
        let recipient = Recipient {
            served: sender,
            remote: None,
        };
        let keyspace = &mut *self.keyspace;
        let sender = Arc::new(Mutex::new(Some(recipient)));
        if keyspace.waiters.is_empty() {
            // From now on, expiry has to be prompt.
            keyspace.timer.notify_one();
        }
        let positions = names.iter().map(|name| {
            let key = (self.db, name.to_vec(), matches!(want, Want::Item(..)));
            (key.clone(), keyspace.waiters.push(key, want, ttl, &sender))
        });
        ClientWait {
            served,
            positions: positions.collect(),
            writer: keyspace.writer,
            sender: Arc::downgrade(&sender),
        }
    }

    pub(crate) fn watch(&mut self, name: &[u8]) -> NameWatch {
        self.entry(name);
        self.keyspace.watches.watch(self.db, name)
    }

    /// Notifies the watches of the name of a write.
    pub(crate) fn touch(&mut self, name: &[u8]) {
        self.keyspace.touch(self.db, name);
    }
}
