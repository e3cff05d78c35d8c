//! The guard of the leases of an `acquire_all`.

mod distributed;

use std::fmt;
use std::time::Duration;

use super::durable::Durable;
use super::engine_ref::EngineRef;
use super::lease::bad_ttl;
use super::remote::{WaitForAnswer, blocking};
use super::{Lost, Session};
use crate::engine::seam::GuardOp;
use crate::engine::seam::coordination::RemoteGuard;
use crate::error::{ReleaseError, RenewError, SessionError};
use crate::sync::Arc;
use crate::sync::spare::{Spare, SpareList};
use crate::table::SlotInSession;
use crate::types::{FencingToken, Key, OwnerId, Timestamp};

thread_local!(pub(super) static SPARE: Spare<(Key, FencingToken)> = const { Spare::new() });

/// Leases on several keys with one deadline, as one guard: dropping it releases all of them.
///
/// If one lease is revoked, replaced, transferred or released by its token, the set is lost:
/// [`is_live`](Self::is_live), [`lost`](Self::lost), [`renew`](Self::renew) and
/// [`release`](Self::release) report it. The other keys stay held until the guard is dropped or the
/// deadline passes.
///
/// The leases belong to the set as to a [`Session`](crate::Session), so they can't be renewed one
/// by one. Call [`renew`](Self::renew), or acquire them with
/// [`auto_renew`](crate::AcquireAll::auto_renew).
#[must_use = "dropping it releases the leases"]
pub struct MultiLease<'m> {
    pub(super) backing: Backing<'m>,
    pub(super) owner: OwnerId,
    pub(super) held: Vec<(Key, FencingToken)>,
}

/// The holder of a [`MultiLease`]'s leases. Dropping it releases them.
pub(super) enum Backing<'m> {
    Session(Session<'m>),
    Deferred(DeferredSet<'m>),
    Coordinated(CoordinatedSet<'m>),
}

impl<'m> Backing<'m> {
    fn engine(&self) -> &EngineRef<'m> {
        match self {
            Self::Session(session) => session.engine_ref(),
            Self::Deferred(DeferredSet { engine, .. })
            | Self::Coordinated(CoordinatedSet { engine, .. }) => engine,
        }
    }
}

/// Leases that a coordinator has (`distributed.rs`).
pub(super) struct CoordinatedSet<'m> {
    pub(super) engine: EngineRef<'m>,
    pub(super) holder: Arc<dyn RemoteGuard>,
    /// `false` once it is detached, or another guard has taken it over.
    pub(super) releases: bool,
}

/// Leases that a record has (`engine/session/deferred/sets.rs`).
pub(super) struct DeferredSet<'m> {
    pub(super) engine: EngineRef<'m>,
    /// `None` once they are released.
    pub(super) record: Option<SlotInSession>,
    /// The thread was panicking already when it asked.
    pub(super) unwinding: bool,
}

impl DeferredSet<'_> {
    /// Returns `false` if only the session can release the leases.
    #[inline]
    fn release_fast(&mut self) -> bool {
        !self.engine.is_closed() && self.engine.get().sessions().release_set(&mut self.record)
    }

    #[cold]
    fn end(&mut self) {
        let has_failed = std::thread::panicking() && !self.unwinding;
        if self.engine.is_closed() || !has_failed && self.release_fast() {
            return;
        }
        if let Some(set) = self.record {
            let sessions = self.engine.get().sessions();
            // An error says that it has expired, which is as good.
            let _ = self
                .engine
                .get()
                .leases()
                .end_session(&sessions.session_of_set(set), has_failed);
            sessions.forget_set(set);
        }
    }
}

impl Drop for DeferredSet<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.record.is_some() && (std::thread::panicking() || !self.release_fast()) {
            self.end();
        }
    }
}

impl MultiLease<'_> {
    /// The session of the leases, which is made now if there is none.
    fn session(&self) -> Session<'_> {
        let engine = self.backing.engine();
        let core = match &self.backing {
            Backing::Coordinated(_) => unreachable!("each caller asks the holder instead"),
            Backing::Session(session) => Arc::clone(session.core()),
            Backing::Deferred(DeferredSet { record, .. }) => {
                let set = record.expect("a guard has its record until it is consumed");
                engine.get().sessions().session_of_set(set)
            }
        };
        Session::new(engine.clone(), core).kept_open()
    }

    /// Returns the deadline, if the leases are in force and have no session.
    fn deadline_fast(&self) -> Option<Timestamp> {
        if let Backing::Coordinated(set) = &self.backing {
            return Some(set.deadline());
        }

        let Backing::Deferred(set) = &self.backing else {
            return None;
        };
        let engine = set.engine.get();
        let now = engine.time.now();
        let deadline = engine.sessions().deadline_of_set(set.record?)?;
        let is_live = !set.engine.is_closed() && engine.time.is_before(now, deadline);
        (is_live && engine.time.vouches_for_all(now))
            .then(|| engine.time.start_of(deadline.min(engine.time.safe_tick())))
    }
}

/// # The grant
impl MultiLease<'_> {
    /// Returns the fencing token of a key, or `None` if the key is not among them.
    ///
    /// `key` is the result of [`LockManager::key`](crate::LockManager::key). Takes time in the
    /// logarithm of the number of keys.
    #[must_use]
    pub fn token(&self, key: Key) -> Option<FencingToken> {
        let at = self.held.binary_search_by_key(&key, |held| held.0).ok()?;
        Some(self.held[at].1)
    }

    /// Returns the keys with their fencing tokens, in the order in which they were acquired.
    #[must_use]
    pub fn tokens(&self) -> &[(Key, FencingToken)] {
        &self.held
    }

    /// Returns the owner that the leases were granted to.
    #[must_use]
    pub fn owner(&self) -> OwnerId {
        self.owner
    }
}

/// # Renewing and releasing
impl MultiLease<'_> {
    /// Renews all leases: makes them last for `ttl` from now at least, and returns their deadline.
    ///
    /// Never shortens them. Takes constant time after the first call, whatever the number of
    /// leases. The term of a reservation applies as in [`Session::keep_alive`].
    ///
    /// # Errors
    ///
    /// Those of [`Lease::renew`](crate::Lease::renew), with the token of the lease that was lost,
    /// or else of the first key.
    pub fn renew(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        blocking(self.renew_with(ttl, WaitForAnswer::Block))
    }

    /// Like [`renew`](Self::renew), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// May be dropped at any time. A call that was polled continues.
    pub async fn renew_async(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        self.renew_with(ttl, WaitForAnswer::Yield).await
    }

    /// The token by which an error names the whole set.
    fn first_token(&self) -> FencingToken {
        self.held.first().map_or(FencingToken::MIN, |held| held.1)
    }

    async fn renew_with(
        &self,
        ttl: Duration,
        wait: WaitForAnswer,
    ) -> Result<Timestamp, RenewError> {
        if let Backing::Coordinated(set) = &self.backing {
            return set.renew(self.first_token(), ttl, wait).await;
        }
        let session = &self.session();
        let engine = session.engine_ref();
        if engine.is_closed() {
            return Err(RenewError::Closed);
        }
        check_none_lost(session)?;
        let deadline = session
            .prolong(ttl, wait)
            .await
            .map_err(|bad| bad_ttl(ttl, bad))?;
        check_none_lost(session)?;
        deadline.map_err(|error| match error {
            SessionError::AuthorityLost => RenewError::AuthorityLost,
            SessionError::Unanswered => RenewError::Unanswered,
            SessionError::NotServed { state, epoch } => RenewError::NotServed { state, epoch },
            SessionError::Closed => RenewError::Closed,
            SessionError::Over => RenewError::Expired {
                token: self.first_token(),
            },
        })
    }

    /// Releases all leases.
    ///
    /// # Errors
    ///
    /// Those of [`Lease::release`](crate::Lease::release), with the token of the lease that was
    /// lost, or else of the first key. The other leases are released all the same. A coordinating
    /// node always names the first key's token.
    #[inline]
    pub fn release(mut self) -> Result<(), ReleaseError> {
        if !self.release_fast() {
            return self.release_blocking();
        }
        if let Backing::Deferred(DeferredSet {
            engine: EngineRef::Borrowed(..),
            ..
        }) = self.backing
        {
            // It has nothing else to drop.
            SPARE.keep(std::mem::take(&mut self.held));
            std::mem::forget(self);
        }
        Ok(())
    }

    #[inline(never)]
    fn release_blocking(self) -> Result<(), ReleaseError> {
        blocking(self.release_slow(WaitForAnswer::Block))
    }

    /// Like [`release`](Self::release), but awaits the answer on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// Dropping it is like dropping the guard.
    pub async fn release_async(mut self) -> Result<(), ReleaseError> {
        if self.release_fast() {
            return Ok(());
        }
        self.release_slow(WaitForAnswer::Yield).await
    }

    #[inline]
    fn release_fast(&mut self) -> bool {
        match &mut self.backing {
            Backing::Deferred(set) => set.release_fast(),
            Backing::Coordinated(_) | Backing::Session(_) => false,
        }
    }

    async fn release_slow(&self, wait: WaitForAnswer) -> Result<(), ReleaseError> {
        if let Backing::Coordinated(set) = &self.backing {
            return set.release(self.first_token(), wait).await;
        }

        let session = self.session();
        // After the end, a lease that is over could not be distinguished from one that has ended
        // with the session.
        let checked = session.apply_to_moved(GuardOp::Check);
        let ended = session.end(wait).await.and(checked);
        match (ended, lost_token(&session)) {
            (Ok(()), None) => Ok(()),
            (Ok(()) | Err(SessionError::Over), lost) => Err(ReleaseError::Expired {
                token: lost.unwrap_or(self.first_token()),
            }),
            (Err(SessionError::AuthorityLost), _) => Err(ReleaseError::AuthorityLost),
            (Err(SessionError::Unanswered), _) => Err(ReleaseError::Unanswered),
            (Err(SessionError::Closed), _) => Err(ReleaseError::Closed),
            (Err(SessionError::NotServed { state, epoch }), _) => {
                Err(ReleaseError::NotServed { state, epoch })
            }
        }
    }
}

/// # Whether it still holds
impl MultiLease<'_> {
    /// Returns `true` if all leases are in force; see [`Lease::is_live`](crate::Lease::is_live).
    #[must_use]
    pub fn is_live(&self) -> bool {
        if let Backing::Coordinated(set) = &self.backing {
            return set.is_live();
        }

        if self.deadline_fast().is_some() {
            return true;
        }
        let session = self.session();
        session.is_live()
            && session.apply_to_moved(GuardOp::Check).is_ok()
            && lost_token(&session).is_none()
    }

    /// Returns how long the leases still last, or zero if they are not [live](Self::is_live); see
    /// [`Lease::remaining`](crate::Lease::remaining).
    #[must_use]
    pub fn remaining(&self) -> Duration {
        if !self.is_live() {
            return Duration::ZERO;
        }
        let deadline = self.deadline();
        deadline.saturating_duration_since(self.backing.engine().get().time.now())
    }

    /// Returns the deadline of all leases on the manager's clock: when they end unless they are
    /// renewed.
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        if let Some(deadline) = self.deadline_fast() {
            return deadline;
        }
        let session = self.session();
        let limit = distributed::limit_of_deadline(&session);
        session.deadline().min(limit)
    }

    /// Returns a future that resolves when the first of the leases is lost. A transfer counts as
    /// [`Revoked`](crate::Loss::Revoked).
    pub fn lost(&self) -> Lost {
        if let Backing::Coordinated(set) = &self.backing {
            return set.lost();
        }

        self.session().lost()
    }

    /// Waits until all leases are durable, like [`Lease::durable`](crate::Lease::durable).
    pub fn durable(&self) -> Durable {
        if let Backing::Coordinated(set) = &self.backing {
            return set.durable();
        }

        let session = self.session();
        let leases: Vec<_> = self
            .held
            .iter()
            .map(|(key, token)| (*key, token.to_token()))
            .collect();
        Durable::new(
            session.engine_ref().get(),
            &leases,
            session.core().deadline(),
        )
    }
}

/// # The guard
impl<'m> MultiLease<'m> {
    /// Returns the same guard without the borrow of the manager, like
    /// [`Lease::into_owned`](crate::Lease::into_owned).
    pub fn into_owned(mut self) -> MultiLease<'static> {
        let engine = self.backing.engine().to_owned_ref();
        let backing = match self.take_backing() {
            Backing::Session(session) => Backing::Session(session.into_owned()),
            Backing::Coordinated(mut set) => Backing::Coordinated(CoordinatedSet {
                engine,
                holder: Arc::clone(&set.holder),
                releases: std::mem::take(&mut set.releases),
            }),
            Backing::Deferred(mut set) => Backing::Deferred(DeferredSet {
                engine,
                record: set.record.take(),
                unwinding: set.unwinding,
            }),
        };
        MultiLease {
            backing,
            owner: self.owner,
            held: std::mem::take(&mut self.held),
        }
    }

    /// Leaves a guard whose drop releases nothing.
    fn take_backing(&mut self) -> Backing<'m> {
        let released = Backing::Deferred(DeferredSet {
            engine: self.backing.engine().clone(),
            record: None,
            unwinding: false,
        });
        std::mem::replace(&mut self.backing, released)
    }

    /// Gives up the guard and keeps the leases, and returns their [keys and tokens](Self::tokens).
    ///
    /// The leases then last until their deadline, or until each is
    /// [released](crate::LockManager::release) by its token. They can't be renewed by token. An
    /// [automatic renewal](crate::AcquireAll::auto_renew) goes on until one of them has ended.
    #[must_use = "the leases stay until their deadline"]
    pub fn detach(mut self) -> Vec<(Key, FencingToken)> {
        match self.take_backing() {
            Backing::Session(session) => drop(session.kept_open()),
            Backing::Coordinated(set) => set.detach(),
            Backing::Deferred(mut set) => {
                if let Some(record) = set.record.take() {
                    set.engine.get().sessions().detach_set(record);
                }
            }
        }
        std::mem::take(&mut self.held)
    }
}

/// Returns the token of a lease that was lost before the others.
fn lost_token(session: &Session<'_>) -> Option<FencingToken> {
    let (token, _) = session.core().book.lock().lost?;
    Some(FencingToken::granted(token))
}

fn check_none_lost(session: &Session<'_>) -> Result<(), RenewError> {
    match lost_token(session) {
        Some(token) => Err(RenewError::Expired { token }),
        None => Ok(()),
    }
}

impl Drop for MultiLease<'_> {
    #[inline]
    fn drop(&mut self) {
        SPARE.keep(std::mem::take(&mut self.held));
    }
}

impl fmt::Debug for MultiLease<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MultiLease")
            .field("held", &self.held)
            .field(
                "deadline",
                &self
                    .deadline_fast()
                    .unwrap_or_else(|| self.session().deadline()),
            )
            .finish_non_exhaustive()
    }
}
