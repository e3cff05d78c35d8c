//! The calls of guards. `engine/seam/coordination.rs` describes them.

use std::time::Duration;

use super::Coordinator;
use super::doubts::Releases;
use super::holder::{CoordinatedHolder, GuardKind};
use crate::engine::seam::GuardOp;
use crate::engine::seam::coordination::{
    Calling, Confirmation, Confirmed, CoordinatedTarget, Coordination, GuardFuture, KeyCall, KeyOp,
    KeyResult, KnownGuardState, LeaseRequest, Patience, PendingEnd, PendingLocks, RemoteGuard,
    RemoteTransaction, SeenHolder, SessionOp,
};
use crate::error::TransactionError;
use crate::node::stored_record::HolderKind;
use crate::node::wire;
use crate::queue::{Acquired, EndSignal, SessionCore};
use crate::sync::Arc;
use crate::types::{FencingToken, HolderId, Interval, Key, Mode, OwnerId, Timestamp, Token};

impl Coordination for Arc<Coordinator> {
    fn timeout(&self) -> Duration {
        Coordinator::call_timeout(self)
    }

    fn pause_until(&self, at: Timestamp) -> GuardFuture<'static, bool> {
        let coordinator = Arc::clone(self);
        Box::pin(async move { Coordinator::pause_until(&coordinator, at).await })
    }

    fn begin(&self, owner: OwnerId, ttl: Duration) -> Arc<dyn RemoteTransaction> {
        self.holder(owner, ttl, GuardKind::Transaction)
    }

    fn acquire(
        &self,
        target: CoordinatedTarget,
        mut request: LeaseRequest,
    ) -> PendingLocks<Acquired> {
        let coordinator = Arc::clone(self);
        Box::pin(async move { Coordinator::acquire(&coordinator, &target, &mut request).await })
    }

    fn acquire_all(
        &self,
        targets: Vec<CoordinatedTarget>,
        mut request: LeaseRequest,
    ) -> PendingLocks<(Arc<dyn RemoteGuard>, Vec<FencingToken>)> {
        let coordinator = Arc::clone(self);
        // It counts from the last grant, which no shard knows.
        let max_hold = request.conditions.max_hold.take();
        Box::pin(async move {
            let (holder, tokens) =
                Coordinator::acquire_all(&coordinator, &targets, &request, HolderKind::Set).await?;
            if let Some(max_hold) = max_hold {
                holder.auto_renew(max_hold);
            }
            Ok((holder as _, tokens.into_vec()))
        })
    }

    fn guard(&self, number: u64) -> Option<Arc<dyn RemoteGuard>> {
        Some(Coordinator::guard(self, number)?)
    }

    fn target_of(&self, key: Key) -> Option<CoordinatedTarget> {
        let holder = self.leases_on(key).pop()?;
        let state = holder.state.lock();
        Some(state.locks.all().first()?.target())
    }

    fn on_keys(&self, op: KeyOp, leases: Vec<(CoordinatedTarget, Token)>) -> KeyCall {
        let mut items = self.items_of(&op, leases);
        let releases = matches!(op, KeyOp::Release).then(|| Releases::begin(self, &mut items));
        let call = Coordinator::on_keys(self, op, items);
        match releases {
            Some(releases) => Box::pin(async move { releases.end(call.await) }),
            None => Box::pin(call),
        }
    }

    fn await_change(
        &self,
        target: CoordinatedTarget,
        seen: SeenHolder,
    ) -> GuardFuture<'static, KeyResult> {
        let coordinator = Arc::clone(self);
        Box::pin(async move { Coordinator::await_change(&coordinator, target, seen).await })
    }

    fn confirm(&self, target: CoordinatedTarget, token: Token) -> Confirmation {
        self.holder_by_token(target, token).spawn_confirm(None)
    }

    fn watch(&self, target: CoordinatedTarget, token: Token) -> Arc<EndSignal> {
        self.watch_by_token(target, token)
    }

    fn watch_session(&self, session: &Arc<SessionCore>, signal: &Arc<EndSignal>) {
        Coordinator::watch_session(self, session, signal);
    }

    fn deadline_of(&self, session: &SessionCore) -> Timestamp {
        Coordinator::deadline_of(self, session)
    }

    fn leases_in(&self, session: &SessionCore) -> usize {
        Coordinator::leases_in(self, session)
    }

    fn id_of_session(&self, session: &SessionCore) -> HolderId {
        Coordinator::id_of_session(self, session)
    }

    fn on_session(&self, session: &Arc<SessionCore>, op: SessionOp) -> Confirmation {
        Coordinator::on_session(self, session, op)
    }
}

impl CoordinatedHolder {
    /// Waits for a change that has begun, for as long as a caller does.
    fn await_change(
        &self,
        ending: Result<PendingEnd, TransactionError>,
    ) -> Calling<'static, Confirmed> {
        let coordinator = Arc::clone(&self.coordinator);
        Box::pin(async move {
            coordinator.await_ending(ending?).await?;
            Ok(Confirmed {
                until: None,
                is_durable: false,
            })
        })
    }
}

impl RemoteGuard for CoordinatedHolder {
    fn known(&self) -> KnownGuardState {
        KnownGuardState {
            deadline: self.deadline(),
            is_in_session: self.session().is_some(),
        }
    }

    fn mode(&self) -> Option<Mode> {
        CoordinatedHolder::mode(self)
    }

    fn live_until(&self) -> Option<Timestamp> {
        CoordinatedHolder::live_until(self)
    }

    fn call(self: Arc<Self>, op: GuardOp) -> Calling<'static, Confirmed> {
        match op {
            GuardOp::Renew(ttl) => Box::pin(self.spawn_confirm(self.within_max_hold(ttl))),
            GuardOp::Release => self.await_change(self.release(wire::RequestOp::Commit, false)),
            GuardOp::Drop { unclean } => {
                self.await_change(self.release(wire::RequestOp::UnawaitedCommit, unclean))
            }
            GuardOp::Downgrade => self.await_change(self.downgrade()),
            GuardOp::Detach => {
                if self.is_single_lease() {
                    self.detach_guard();
                } else {
                    self.detach();
                }
                self.await_change(Err(TransactionError::Ended))
            }
            GuardOp::Abort => {
                self.abandon();
                self.await_change(Err(TransactionError::Ended))
            }
            _ => Box::pin(async move { self.check_until(self.deadline_of_whole()).await }),
        }
    }

    fn confirm(&self) -> Confirmation {
        self.share().spawn_confirm(None)
    }

    fn signal(&self) -> Arc<EndSignal> {
        CoordinatedHolder::signal(self)
    }

    fn upgrade(
        self: Arc<Self>,
        mode: Mode,
        ttl: Duration,
        patience: Patience,
    ) -> PendingLocks<Acquired> {
        Box::pin(CoordinatedHolder::upgrade(self, mode, ttl, patience))
    }
}

impl RemoteTransaction for CoordinatedHolder {
    fn id(&self) -> HolderId {
        self.state.lock().id
    }

    fn owner(&self) -> OwnerId {
        self.owner
    }

    fn len(&self) -> usize {
        CoordinatedHolder::len(self.unparked())
    }

    fn token(&self, key: Key) -> Option<FencingToken> {
        CoordinatedHolder::token(self.unparked(), key)
    }

    fn tokens(&self) -> Vec<(Key, FencingToken)> {
        CoordinatedHolder::tokens(self.unparked())
    }

    fn token_at(&self, space: Key, position: &Interval) -> Option<FencingToken> {
        CoordinatedHolder::token_at(self.unparked(), space, position)
    }

    fn deadline(&self) -> Option<Timestamp> {
        self.durable_deadline()
    }

    fn set_age(&self, age: u64) {
        CoordinatedHolder::set_age(self, age);
    }

    fn auto_renew(&self, max_hold: Duration) {
        CoordinatedHolder::auto_renew(self, max_hold);
    }

    fn lock(
        &self,
        wanted: Vec<(CoordinatedTarget, Mode)>,
        patience: Patience,
    ) -> PendingLocks<Vec<FencingToken>> {
        self.request(wanted, patience)
    }

    fn unlock(&self, key: Key) -> Calling<'_, bool> {
        Box::pin(CoordinatedHolder::unlock(self.unparked(), key))
    }

    fn next_step(&self) -> u64 {
        CoordinatedHolder::next_step(self.unparked())
    }

    fn roll_back(&self, first: u64) -> PendingEnd {
        CoordinatedHolder::roll_back(self.unparked(), first)
    }

    fn keep_alive(&self) -> Calling<'_, Option<Timestamp>> {
        Box::pin(async move { CoordinatedHolder::keep_alive(&self.share()).await })
    }

    fn prepare(&self) -> Calling<'_, ()> {
        Box::pin(CoordinatedHolder::prepare(self.unparked()))
    }

    fn commit(&self) -> Calling<'_, ()> {
        Box::pin(CoordinatedHolder::commit(self.unparked()))
    }

    fn abandon(&self) {
        CoordinatedHolder::abandon(self.unparked());
    }

    fn abort(&self) -> bool {
        CoordinatedHolder::abort(self.unparked())
    }

    fn restart(&self) {
        CoordinatedHolder::restart(self.unparked());
    }

    fn detach(&self) -> HolderId {
        CoordinatedHolder::detach(self.unparked())
    }
}
