//! The calls of guards. `engine/seam/coordination.rs` describes them.

use std::time::Duration;

use super::Coordinator;
use super::holder::{Holder, Kind};
use super::leases::Entry;
use crate::engine::seam::coordination::{
    Answer, Asking, Boxed, Calling, Confirmed, CoordinatedHolder, CoordinatedLease, Coordination,
    Ending, LeaseRequest, Target, TokenOp, TokenReply,
};
use crate::error::{AcquireError, TransactionError};
use crate::node::wire::Found;
use crate::queue::{SessionCore, Signal};
use crate::sync::Arc;
use crate::types::{FencingToken, HolderId, Interval, Key, Mode, OwnerId, Tick, Timestamp};

impl Coordination for Arc<Coordinator> {
    fn patience(&self) -> Duration {
        Coordinator::patience(self)
    }

    fn begin(&self, owner: OwnerId, ttl: Duration) -> Arc<dyn CoordinatedHolder> {
        self.holder(owner, ttl, Kind::Transaction)
    }

    fn acquire(&self, target: Target, request: LeaseRequest) -> Asking<Box<dyn CoordinatedLease>> {
        let coordinator = Arc::clone(self);
        Box::pin(async move {
            Ok(Box::new(Coordinator::acquire(coordinator, target, request).await?) as _)
        })
    }

    fn acquire_all(
        &self,
        targets: Vec<Target>,
        request: LeaseRequest,
    ) -> Asking<(Arc<dyn CoordinatedHolder>, Vec<FencingToken>)> {
        let coordinator = Arc::clone(self);
        Box::pin(async move {
            let (holder, tokens) =
                Coordinator::acquire_all(&coordinator, &targets, &request).await?;
            Ok((holder as _, tokens))
        })
    }

    fn await_ending(&self, ending: Ending) -> Calling<'_, ()> {
        Box::pin(Coordinator::await_ending(self, ending))
    }

    fn entry(&self, number: u64) -> Option<Box<dyn CoordinatedLease>> {
        Some(Box::new(Coordinator::entry(self, number)?))
    }

    fn drop_guard(&self, number: u64) -> bool {
        Coordinator::drop_guard(self, number)
    }

    fn detach(&self, number: u64) -> bool {
        Coordinator::detach(self, number)
    }

    fn end_only_guard(&self, key: Key, token: FencingToken) {
        Coordinator::end_only_guard(self, key, token);
    }

    fn by_token(
        &self,
        op: TokenOp,
        target: Target,
        token: FencingToken,
        ttl: Duration,
    ) -> Calling<'_, TokenReply> {
        Box::pin(async move {
            let outcome = Coordinator::by_token(self, op, target, token, ttl).await?;
            let lease = match outcome.result {
                Ok(Found::Lease(owner, mode)) => Some((owner, mode)),
                _ => None,
            };
            Ok(TokenReply {
                until: outcome.until,
                lease,
            })
        })
    }

    fn deadlines_in(&self, session: &SessionCore) -> Vec<Timestamp> {
        Coordinator::deadlines_in(self, session).collect()
    }

    fn confirm_session(
        &self,
        session: &Arc<SessionCore>,
    ) -> Answer<Result<Confirmed, TransactionError>> {
        Coordinator::confirm_session(self, session)
    }

    fn renew_session(
        &self,
        session: &Arc<SessionCore>,
        ttl: Duration,
        deadline: Tick,
    ) -> Answer<Result<Confirmed, TransactionError>> {
        Coordinator::renew_session(self, session, ttl, deadline)
    }

    fn end_session(&self, session: &SessionCore) -> Ending {
        Coordinator::end_session(self, session)
    }
}

impl CoordinatedHolder for Holder {
    fn owner(&self) -> OwnerId {
        self.owner
    }

    fn len(&self) -> usize {
        Holder::len(self.unparked())
    }

    fn mode(&self) -> Option<Mode> {
        Holder::mode(self)
    }

    fn token(&self, key: Key) -> Option<FencingToken> {
        Holder::token(self.unparked(), key)
    }

    fn tokens(&self) -> Vec<(Key, FencingToken)> {
        Holder::tokens(self.unparked())
    }

    fn token_at(&self, space: Key, position: &Interval) -> Option<FencingToken> {
        Holder::token_at(self.unparked(), space, position)
    }

    fn deadline(&self) -> Option<Timestamp> {
        Holder::deadline(self)
    }

    fn live_until(&self) -> Option<Timestamp> {
        Holder::live_until(self)
    }

    fn is_in_session(&self) -> bool {
        self.session().is_some()
    }

    fn signal(&self) -> Arc<Signal> {
        Holder::signal(&self.share())
    }

    fn set_age(&self, age: u64) {
        Holder::set_age(self, age);
    }

    fn auto_renew(&self, max_hold: Duration) {
        Holder::auto_renew(&self.share(), max_hold, false);
    }

    fn lock(&self, wanted: Vec<(Target, Mode)>, may_wait: bool) -> Asking<Vec<FencingToken>> {
        self.request(wanted, may_wait)
    }

    fn unlock(&self, key: Key) -> Calling<'_, bool> {
        Box::pin(Holder::unlock(self.unparked(), key))
    }

    fn next_step(&self) -> u64 {
        Holder::next_step(self.unparked())
    }

    fn roll_back(&self, first: u64) -> Ending {
        Holder::roll_back(self.unparked(), first)
    }

    fn confirm(&self, ttl: Option<Duration>) -> Calling<'_, Confirmed> {
        Box::pin(Holder::confirm(self, ttl))
    }

    fn spawn_confirm(&self, ttl: Option<Duration>) -> Answer<Result<Confirmed, TransactionError>> {
        Holder::spawn_confirm(&self.share(), ttl)
    }

    fn keep_alive(&self) -> Calling<'_, Option<Timestamp>> {
        Box::pin(async move { Holder::keep_alive(&self.share()).await })
    }

    fn prepare(&self) -> Calling<'_, ()> {
        Box::pin(Holder::prepare(self.unparked()))
    }

    fn commit(&self) -> Calling<'_, ()> {
        Box::pin(Holder::commit(self.unparked()))
    }

    fn end(&self) -> Result<Ending, TransactionError> {
        Holder::end(self.unparked())
    }

    fn abandon(&self) {
        Holder::abandon(self.unparked());
    }

    fn abort(&self) -> bool {
        Holder::abort(self.unparked())
    }

    fn restart(&self) {
        Holder::restart(self.unparked());
    }

    fn detach(&self) -> HolderId {
        Holder::detach(self.unparked())
    }
}

impl CoordinatedLease for Entry {
    fn holder(&self) -> &dyn CoordinatedHolder {
        &*self.holder
    }

    fn number(&self) -> u64 {
        self.number
    }

    fn token(&self) -> FencingToken {
        self.token
    }

    fn release(&self) -> Result<Ending, TransactionError> {
        Entry::release(self)
    }

    fn downgrade(&self) -> Result<Ending, TransactionError> {
        Entry::downgrade(self)
    }

    fn upgrade(
        &self,
        mode: Mode,
        ttl: Duration,
        may_wait: bool,
    ) -> Boxed<'_, Result<FencingToken, AcquireError>> {
        Box::pin(Entry::upgrade(self, mode, ttl, may_wait))
    }
}
