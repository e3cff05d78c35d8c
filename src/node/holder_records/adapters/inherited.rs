//! Locks that have come from an earlier lead of a journal.
//!
//! A further request for a lock gets the token that the lock has. So no token shows that a failover
//! has lost its step. The coordinator counts on that step, while the rollback of an earlier one may
//! still be on its way (I1). The lost step has asked for the *inherited* mode at most.
//!
//! | the rollback comes | and would | so |
//! |---|---|---|
//! | before `prepare` | release the lock | `prepare` misses the token |
//! | before `prepare` | weaken the lock | `prepare` fails |
//! | after `prepare` | do either | the step [`PREPARED`] keeps the inherited mode |
//!
//! A coordinating node names its steps, and needs none of this.

use crate::error::TransactionError;
use crate::node::ended_transactions::fingerprint;
use crate::node::holder_records::book::{Book, Shard};
use crate::node::holder_records::call::Call;
use crate::node::holder_records::record::{Lock, Record};
use crate::queue::LockName;
use crate::sync::Arc;
use crate::transaction::handler::{lost, moved};
use crate::types::{Key, Mode, Token};

/// No range of steps has this one. Each format of exports and journals can store it.
const PREPARED: u64 = u64::MAX;

/// An export flags an inherited lock by a note that this name is released. No lock has its token.
fn flag_name(key: Key) -> LockName {
    (key, Token::NONE)
}

impl Lock {
    pub(in crate::node::holder_records) fn inherited(&self) -> Option<Mode> {
        self.rare.as_ref()?.inherited
    }

    /// Gives it a higher token. The old one is listed twice if no lost step with it can have asked
    /// for more than a shared lock. Each format of journals can store that.
    pub(in crate::node::holder_records) fn upgrade(&mut self, token: Token, is_logged: bool) {
        let old = std::mem::replace(&mut self.token, token);
        // The steps that this lead has answered reach the journal no later than the upgrade.
        let was_shared = self
            .inherited()
            .map_or(is_logged, |mode| Mode::Shared.covers(mode));
        self.rare()
            .earlier
            .extend(std::iter::repeat_n(old, 1 + usize::from(was_shared)));
    }

    fn was_shared(&self, token: Token) -> bool {
        self.earlier().windows(2).any(|pair| pair == [token; 2])
    }
}

impl Record {
    /// Runs when a lock has arrived in the mode `held`. That of a range may not be known yet.
    pub(in crate::node::holder_records) fn inherit(
        &mut self,
        shard: &Shard,
        key: Key,
        held: Option<Mode>,
    ) {
        if shard.journal.is_none() && !self.has_released(flag_name(key)) {
            return;
        }
        let core = Arc::clone(&self.core);
        if let Some(lock) = self.get_mut(key) {
            let state = core.state.lock();
            // A further request for a range gets a new token.
            let steps = lock.steps.iter().filter(|_| lock.extent().is_none());
            let undone = steps.filter(|step| state.undone.contains(step.0));
            let held = held.or_else(|| lock.standing_mode(&state.undone));
            let mode = undone.map(|step| step.1).chain(held).reduce(Mode::join);
            lock.rare().inherited = mode;
        }
    }

    /// Runs before an export, which may go to a node without a journal.
    pub(in crate::node::holder_records) fn flag_inherited(&mut self) {
        for at in 0..self.locks().len() {
            let lock = &self.locks()[at];
            if lock.inherited().is_some() {
                self.add_note(fingerprint(flag_name(lock.key)), &[]);
            }
        }
    }
}

impl Call<'_> {
    /// Lets no rollback take the inherited mode of a lock. Fails if one has.
    pub(in crate::node::holder_records) fn keep_inherited(
        &self,
        book: &mut Book,
        named: LockName,
    ) -> Result<(), TransactionError> {
        let (key, token) = named;
        if let Some(record) = book.record_mut(self.id)
            && let Some(lock) = record.find(named)
            && let Some(inherited) = lock.inherited()
            && let Some(held) = self
                .engine
                .transactions()
                .in_part()
                .mode_of(key, lock.token)
        {
            let is_weakened = !held.covers(inherited);
            let is_enough = lock.was_shared(token) && held.covers(Mode::Shared);
            if is_weakened
                && !is_enough
                && lock.extent().is_none()
                && self.may_lack_steps(lock, token)
            {
                return Err(lost(key, token));
            }
            let mode = if is_weakened { held } else { inherited };
            if record.add_step(key, (PREPARED, mode)) {
                book.note(self.id, key);
            }
        }
        Ok(())
    }

    /// False if the lead that has granted the token has upgraded it too. All steps that have got it
    /// came before that upgrade, and have survived with it.
    fn may_lack_steps(&self, lock: &Lock, token: Token) -> bool {
        let routes = self.engine.node().routes;
        let mut tokens = lock.names().map(|name| name.1);
        !tokens.any(|own| own > token && routes.epoch_of_token(own) == routes.epoch_of_token(token))
    }

    /// Fails until the step [`PREPARED`] of a lock is durable, if it has one. The sender of a
    /// forwarded `prepare` asks again.
    pub(in crate::node::holder_records) fn check_kept_durably(
        &self,
        shard: &Shard,
        named: LockName,
    ) -> Result<(), TransactionError> {
        let (Some(journals), Some((log, span))) = (self.engine.journals(), shard.logged()) else {
            return Ok(());
        };
        let (key, token) = named;
        let book = shard.lock();
        if !book.is_serving() {
            return Err(moved(key, token));
        }
        let lock = book.record(self.id).and_then(|record| record.get(key));
        let Some(lock) = lock.filter(|own| own.steps.last().is_some_and(|step| step.0 == PREPARED))
        else {
            return Ok(());
        };
        let wait = lock.rare.as_ref().and_then(|rare| rare.preparing.clone());
        drop(book);
        match wait.map(|wait| wait.now()) {
            Some(Some(Ok(_))) => return Ok(()),
            Some(None) => {}
            Some(Some(Err(_))) | None => {
                let wait = journals.wait_for_records([(log, span, None)].into_iter());
                let mut book = shard.lock();
                if let Some(lock) = book.record_mut(self.id).and_then(|own| own.get_mut(key)) {
                    lock.rare().preparing = Some(wait);
                }
            }
        }
        Err(moved(key, token))
    }
}
