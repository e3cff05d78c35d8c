//! The short grants of a node that has journals. They pass the gate of a journal, and note their key (`table/changes.rs`).

use super::{Denied, Unstamped};
use crate::engine::Engine;
use crate::engine::thread_state::ThreadState;
use crate::error::AcquireError;
use crate::queue::{Acquired, PlainRequest};
use crate::table::{ChainGrant, Checks, Granted, LastStamp, Layout, Local};
use crate::types::Mode;

impl<L: Layout> Engine<L> {
    /// Like [`grant_chain`](Self::grant_chain).
    #[inline(never)]
    pub(super) fn grant_noting(
        &self,
        mut state: Box<ThreadState>,
        hash: u64,
        rest: &Unstamped,
    ) -> Result<Acquired, AcquireError> {
        let (plain, LastStamp { now, stamp, .. }) = (rest.with(&state.last), state.last);
        let ask = plain.ask(hash, stamp.deadline, Mode::Exclusive);
        let is_live = move |deadline| self.time.is_before(now, deadline);
        let stamp = |local: &Local| local.last.stamp;
        match self
            .table
            .grant_chain(&mut state, (&ask, Checks::Noting), stamp, is_live)
        {
            ChainGrant::Granted(granted, _) => Ok(self.note_granted(state, &plain, &granted)),
            ChainGrant::Held(held) => {
                self.finish(state, now);
                Err(Denied::held(&self.time, &held, now).into())
            }
            ChainGrant::Neither => {
                let plain = rest.with(&state.last);
                Ok(self
                    .grants()
                    .grant_slow(state, (now, hash), &plain, Mode::Exclusive)?)
            }
        }
    }

    /// Like [`grant_beside`](Self::grant_beside).
    #[inline(never)]
    pub(super) fn share_noting(
        &self,
        mut state: Box<ThreadState>,
        hash: u64,
        rest: &Unstamped,
        mode: Mode,
    ) -> Result<Acquired, AcquireError> {
        let (plain, now, stamp) = (
            rest.with(&state.last),
            state.last.now,
            state.last.stamp.of_mode(mode),
        );
        let ask = plain.ask(hash, stamp.deadline, mode);
        let is_live = |deadline| self.time.is_before(now, deadline);
        match self
            .table
            .grant_beside(&mut state, (&ask, Checks::Noting), &stamp, is_live)
        {
            Some(granted) => Ok(self.note_granted(state, &plain, &granted)),
            None => Ok(self.grants().grant_slow(state, (now, hash), &plain, mode)?),
        }
    }

    #[inline(always)]
    fn note_granted(
        &self,
        mut state: Box<ThreadState>,
        plain: &PlainRequest,
        granted: &Granted,
    ) -> Acquired {
        let (now, deadline) = (state.last.now, state.last.stamp.deadline);
        self.schedule(granted.handle.cell(), granted.wheel, deadline);
        self.table.note_grant(&mut state, plain.key);
        self.finish(state, now);
        Acquired::new(granted, deadline)
    }
}
