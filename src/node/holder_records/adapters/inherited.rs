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
//! | after `prepare` | do either | the step `u64::MAX` keeps the inherited mode |
//!
//! A coordinating node names its steps, and needs none of this.

use crate::node::ended_transactions::fingerprint;
use crate::node::holder_records::book::Shard;
use crate::node::holder_records::record::{Lock, Record};
use crate::queue::LockName;
use crate::sync::Arc;
use crate::types::{Key, Mode, Token};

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
