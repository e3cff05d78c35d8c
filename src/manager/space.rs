//! Spaces: ordered positions that are locked one by one or in ranges.
//!
//! A lock on a position is a lease of a key of its own, like any other. A lock on a range is a lease too: of a
//! key that stands for this one range, its *claim*. The space has a list of the claims, and their number.
//!
//! - **A position** is leased, and then its transaction looks at the claims. If one that is marked as granted
//!   excludes it, the transaction gives the position back, and waits.
//! - **A range** is claimed first. Its transaction waits for the earlier claims that exclude it, and for the
//!   positions in the range that do. Then it marks the claim as granted, and looks at the positions once more.
//!   If there is one in the way, it takes the mark back, and waits. Of two ranges that exclude each other, only
//!   one gets the mark.
//!
//! Both sides write, and then read what the other one writes: the lease, by a compare-and-swap on its bucket,
//! and the mark (or, if there is no claim at all, their number). All of it is sequentially consistent. So at least
//! one of the two sees the other.
//!
//! No new lock passes one that waits (I7). So a position is not even asked for while there is an earlier claim that
//! excludes it, marked or not. Only if that range waits for a lock of the same transaction, the position passes: each
//! would wait for the other. A position that has had to wait for ranges has a claim of its own, which later ranges
//! wait for.
//!
//! All waits are acquisitions of keys, so they are fair, end with the leases that they are for, and are seen by
//! deadlock detection. A claim whose lease is over is taken off the list by the next one that meets it.

use std::collections::HashMap;
use std::fmt;
use std::future::Future;
use std::ops::{Bound, RangeBounds};
use std::pin::Pin;
use std::sync::Weak;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::transaction::{Point, Transaction};
use scopeguard::{ScopeGuard, guard};

use crate::engine::block_on::block_on;
use crate::engine::{Engine, Seen};
use crate::error::AcquireError;
use crate::manager::LockManager;
use crate::manager::engine_ref::EngineRef;
use crate::sync::{Arc, AtomicUsize, Mutex, Ordering};
use crate::types::{FencingToken, Key, Mode, OwnerId, ToKey};

/// The spaces of a manager, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Spaces(Mutex<HashMap<u64, Weak<Claims>>>);

impl Spaces {
    /// Whether the key stands for a range. A raw key of the user's may have the same form.
    pub(super) fn has_claim_key(&self, key: Key) -> bool {
        key.space_of_claim()
            .is_some_and(|space| self.0.lock().contains_key(&space))
    }
}

/// Ordered positions that [transactions](Transaction) lock one by one or in ranges, made by
/// [`LockManager::space`].
///
/// The positions of a space are numbers. They have nothing to do with keys that are leased by other
/// methods.
///
/// A space grants no permits, and works only in transactions of the manager that made it. A
/// [checkpoint](LockManager::checkpoint) has the locks on positions, but a restored manager grants
/// locks in the ranges of the old one.
#[derive(Clone)]
pub struct Space(Arc<Claims>);

/// The ranges of a space that are locked or waited for.
#[derive(Debug)]
pub(super) struct Claims {
    space: u64,
    /// The number of the engine that grants the leases.
    engine: u64,
    count: AtomicUsize,
    list: Mutex<ClaimList>,
}

#[derive(Debug, Default)]
struct ClaimList {
    next: u64,
    arrived: u64,
    /// In the order of their arrival.
    claims: Vec<Claim>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    /// Names its lease.
    number: u64,
    /// The token of its lease.
    token: FencingToken,
    /// Its place in the order of all.
    arrival: u64,
    mode: Mode,
    first: u64,
    last: u64,
    /// It no longer waits, or finds out at this moment whether it has to.
    granted: bool,
}

impl Claim {
    fn excludes(&self, other: &Self) -> bool {
        self.meets((other.first, other.last), other.mode)
    }

    fn meets(&self, (first, last): (u64, u64), mode: Mode) -> bool {
        let empty = self.last < self.first || last < first;
        let apart = empty || self.last < first || last < self.first;
        !apart && !self.mode.is_compatible(mode)
    }
}

/// A claim of a transaction, with the place of its lease.
pub(super) struct OwnClaim {
    claims: Arc<Claims>,
    number: u64,
    pub(super) at: usize,
}

impl OwnClaim {
    pub(super) fn is(&self, claims: &Arc<Claims>, number: u64) -> bool {
        self.number == number && Arc::ptr_eq(&self.claims, claims)
    }
}

impl Drop for OwnClaim {
    fn drop(&mut self) {
        self.claims.remove(self.number);
    }
}

impl LockManager {
    /// Returns the space of that name: ordered positions that transactions lock one by one or in
    /// ranges.
    ///
    /// Every call with one name returns the same space.
    ///
    /// # Examples
    ///
    /// A transaction counts the orders of a day, and no other one can add one meanwhile.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, LockManager, Mode};
    ///
    /// let locks = LockManager::new();
    /// let orders = locks.space("orders by time");
    /// let ttl = Duration::from_secs(10);
    /// let mut report = locks.transaction(1, ttl);
    /// report.lock_range(&orders, 1_000..2_000, Mode::Shared).wait()?;
    /// let mut writer = locks.transaction(2, ttl);
    /// let new = writer.try_lock_at(&orders, 1_500, Mode::Exclusive);
    /// assert!(matches!(new, Err(AcquireError::Held { .. })));
    /// writer.try_lock_at(&orders, 2_000, Mode::Exclusive)?;
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[must_use]
    pub fn space(&self, name: impl ToKey) -> Space {
        let seed = &self.engine.seed;
        let space = Key::space(name.to_key(seed), seed);
        let mut spaces = self.life.spaces.0.lock();
        if let Some(known) = spaces.get(&space).and_then(Weak::upgrade) {
            return Space(known);
        }
        spaces.retain(|_, known| known.strong_count() > 0);
        let claims = Arc::new(Claims {
            space,
            engine: self.engine.id,
            count: AtomicUsize::new(0),
            list: Mutex::default(),
        });
        spaces.insert(space, Arc::downgrade(&claims));
        Space(claims)
    }
}

impl Claims {
    fn new_number(&self) -> u64 {
        let mut list = self.list.lock();
        list.next += 1;
        list.next
    }

    fn add(&self, mut claim: Claim) -> Claim {
        let mut list = self.list.lock();
        list.arrived += 1;
        claim.arrival = list.arrived;
        list.claims.push(claim);
        self.count.fetch_add(1, Ordering::SeqCst);
        claim
    }

    fn remove(&self, number: u64) {
        let mut list = self.list.lock();
        let before = list.claims.len();
        list.claims.retain(|claim| claim.number != number);
        self.count
            .fetch_sub(before - list.claims.len(), Ordering::SeqCst);
    }

    /// Marks a claim as granted, unless it excludes another one that is marked, and not `own`. `None` if the claim is
    /// no longer on the list, because its lease is over.
    fn grant(&self, number: u64, own: impl Fn(u64) -> bool) -> Option<bool> {
        let mut list = self.list.lock();
        let mut claims = list.claims.iter();
        let at = claims.position(|claim| claim.number == number)?;
        let claim = list.claims[at];
        let mut others = list.claims.iter();
        let excluded =
            others.any(|other| other.granted && !own(other.number) && claim.excludes(other));
        list.claims[at].granted = !excluded;
        Some(!excluded)
    }

    /// Takes the mark back.
    fn ungrant(&self, number: u64) {
        let mut list = self.list.lock();
        let own = list.claims.iter_mut().find(|claim| claim.number == number);
        if let Some(claim) = own {
            claim.granted = false;
        }
    }
}

impl Transaction<'_> {
    /// Locks a position of a space now, or returns why that is not possible. Never waits.
    ///
    /// Like [`try_lock`](Self::try_lock). Costs one load more, if no range of the space is locked or
    /// waited for.
    ///
    /// # Errors
    ///
    /// Those of [`try_lock`](Self::try_lock), and [`NotInSpace`](AcquireError::NotInSpace). The lease in
    /// the way may be that of a range.
    pub fn try_lock_at(
        &mut self,
        space: &Space,
        position: u64,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        self.may_lock(space, mode)?;
        let key = Key::position(space.0.space, position);
        if let Some((_, held)) = self.claim_ahead(space, position, mode) {
            return Err(held);
        }
        let before = self.point();
        let token = self.try_lock(key, mode)?;
        match self.claim_at(space, position, before) {
            None => Ok(token),
            Some((_, held)) => {
                self.return_to(before);
                Err(held)
            }
        }
    }

    /// Waits until a position of a space can be locked in that mode, and locks it.
    ///
    /// Like [`lock`](Self::lock). It waits for ranges that came before it, and later ones wait for it.
    ///
    /// # Errors
    ///
    /// Those of [`lock`](Self::lock), and [`NotInSpace`](AcquireError::NotInSpace).
    pub fn lock_at<'t>(&'t mut self, space: &Space, position: u64, mode: Mode) -> SpaceLock<'t> {
        let (space, engine) = (space.clone(), self.engine_ref().clone());
        let key = Key::position(space.0.space, position);
        SpaceLock::new(engine, async move {
            loop {
                self.may_lock(&space, mode)?;
                if self.claim_ahead(&space, position, mode).is_none() {
                    let before = self.point();
                    // Whatever has been locked is given back, if this is dropped before it has looked at the claims.
                    let mut tried = guard(&mut *self, |transaction| transaction.return_to(before));
                    let token = tried.lock(key, mode).await?;
                    if tried.claim_at(&space, position, before).is_none() {
                        ScopeGuard::into_inner(tried);
                        return Ok(token);
                    }
                }
                // If not, others have come since.
                if let Some(token) = self.lock_behind(&space, position, mode).await? {
                    return Ok(token);
                }
            }
        })
    }

    /// Locks a position that ranges are in the way of. A claim on that one position keeps later ranges from passing.
    async fn lock_behind(
        &mut self,
        space: &Space,
        position: u64,
        mode: Mode,
    ) -> Result<Option<FencingToken>, AcquireError> {
        let before = self.point();
        let mut claimed = guard(self, |transaction| transaction.return_to(before));
        let lease = claimed.lease_claim(space).map_err(|(_, error)| error)?;
        let claim = claimed.claim(space, &(position..=position), mode, lease, before);
        while let Some((other, _)) = claimed.claim_before(space, &claim, before) {
            claimed.wait_for(space, other).await?;
        }
        let position = Key::position(space.0.space, position);
        let token = match claimed.lock(position, mode).await {
            // The claim may have expired, which only costs the place. The next attempt finds any other loss.
            Err(AcquireError::Lapsed { .. }) => return Ok(None),
            locked => locked?,
        };
        // Only now: a transaction that this one has waited for may have locked a range since.
        let is_granted = matches!(claimed.mark(space, &claim), Ok(true))
            && claimed
                .renew_lock(Key::claim(space.0.space, claim.number))
                .is_ok();
        if !is_granted {
            return Ok(None);
        }
        ScopeGuard::into_inner(claimed);
        Ok(Some(token))
    }

    /// Locks a range of positions now, or returns why that is not possible. Never waits.
    ///
    /// # Errors
    ///
    /// Those of [`try_lock`](Self::try_lock), and [`NotInSpace`](AcquireError::NotInSpace). The lease in
    /// the way may be that of a position or of a range.
    pub fn try_lock_range(
        &mut self,
        space: &Space,
        range: impl RangeBounds<u64>,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        self.may_lock(space, mode)?;
        let before = self.point();
        let lease = self.lease_claim(space).map_err(|(_, error)| error)?;
        let claim = self.claim(space, &range, mode, lease, before);
        let locked = self.grant_now(space, &claim, before);
        if locked.is_err() {
            self.return_to(before);
        }
        locked
    }

    fn grant_now(
        &mut self,
        space: &Space,
        claim: &Claim,
        before: Point,
    ) -> Result<FencingToken, AcquireError> {
        loop {
            if let Some((_, held)) = self.claim_before(space, claim, before) {
                return Err(held);
            }
            if self.mark(space, claim)? {
                break;
            }
        }
        if let Some(seen) = self.positions(space, claim).first() {
            return Err(self.held(seen));
        }
        // Tokens of one key rise. The range must still be in force after that.
        let of_space = self.acquire(Key::whole(space.0.space), Mode::IntentionShared);
        let token = of_space.try_now()?.token();
        self.renew_lock(Key::claim(space.0.space, claim.number))?;
        Ok(token)
    }

    /// Marks the claim as granted. False if another one came first.
    fn mark(&self, space: &Space, claim: &Claim) -> Result<bool, AcquireError> {
        let is_own = |number| self.owns_claim(&space.0, number);
        let lapsed = AcquireError::Lapsed { token: claim.token };
        space.0.grant(claim.number, is_own).ok_or(lapsed)
    }

    /// Waits until a range of positions can be locked in that mode, and locks it: against other ranges
    /// that overlap, and against all positions in it, whether they are in use or not.
    ///
    /// Returns a [`SpaceLock`]: `.await` it, or block with [`SpaceLock::wait`]. It resolves to a
    /// fencing token that is greater than those of all ranges of the space that were locked before.
    /// Do not write to a position with the token of a range, since tokens of ranges and of positions
    /// can't be compared. Lock the position too, and use its token.
    ///
    /// From its first poll on, no other transaction gets a new lock in the range that this one
    /// excludes, unless the range has to wait for that transaction anyway. The transaction itself
    /// still locks positions in the range as it likes. Positions that it shares with others get the mode
    /// of the range, with a new token.
    ///
    /// A lock of a range takes time in the number of all leases of the manager. A lock on a position
    /// takes a mutex while a range of its space is locked or waited for.
    ///
    /// # Errors
    ///
    /// Those of [`lock`](Self::lock), and [`NotInSpace`](AcquireError::NotInSpace).
    /// [`Lapsed`](AcquireError::Lapsed) if the wait was longer than the TTL: others may have locked the
    /// range since. Try again, or choose a longer TTL.
    pub fn lock_range<'t>(
        &'t mut self,
        space: &Space,
        range: impl RangeBounds<u64>,
        mode: Mode,
    ) -> SpaceLock<'t> {
        let (space, engine) = (space.clone(), self.engine_ref().clone());
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        SpaceLock::new(engine, async move {
            self.may_lock(&space, mode)?;
            let before = self.point();
            // A claim that is given up must not stay in the way of others.
            let mut claimed = guard(self, |transaction| transaction.return_to(before));
            let lease = match claimed.lease_claim(&space) {
                Ok(lease) => lease,
                // What a new lease lacks may come.
                Err((number, _)) => {
                    let key = Key::claim(space.0.space, number);
                    (number, claimed.lock(key, Mode::Exclusive).await?)
                }
            };
            let claim = claimed.claim(&space, &range, mode, lease, before);
            claimed.wait_for_all(&space, &claim, before).await?;
            // Tokens of one key rise. The range must still be in force after that.
            let of_space = claimed.waits(Key::whole(space.0.space), Mode::IntentionShared);
            let token = of_space.await?.token();
            claimed.renew_lock(Key::claim(space.0.space, claim.number))?;
            ScopeGuard::into_inner(claimed);
            Ok(token)
        })
    }

    /// Fails if the space or the mode is wrong, or if a lock is lost.
    fn may_lock(&mut self, space: &Space, mode: Mode) -> Result<(), AcquireError> {
        let engine = self.engine_ref().get();
        // The ranges of a space could not move with a shard.
        let is_own = space.0.engine == engine.id && !engine.shards().is_node();
        if is_own && !matches!(mode, Mode::Permit { .. }) {
            self.check()
        } else {
            Err(AcquireError::NotInSpace)
        }
    }

    /// Gets a number for a claim, and a lease that others can wait for.
    fn lease_claim(&mut self, space: &Space) -> Result<(u64, FencingToken), (u64, AcquireError)> {
        loop {
            let number = space.0.new_number();
            match self.try_lock(Key::claim(space.0.space, number), Mode::Exclusive) {
                Ok(token) => return Ok((number, token)),
                // The claim of a manager that this one was restored from.
                Err(AcquireError::Held { .. }) => {}
                Err(error) => return Err((number, error)),
            }
        }
    }

    /// Puts a claim on the list.
    fn claim(
        &mut self,
        space: &Space,
        range: &impl RangeBounds<u64>,
        mode: Mode,
        (number, token): (u64, FencingToken),
        before: Point,
    ) -> Claim {
        let first = match range.start_bound() {
            Bound::Included(&first) => Some(first),
            Bound::Excluded(&before) => before.checked_add(1),
            Bound::Unbounded => Some(0),
        };
        let last = match range.end_bound() {
            Bound::Included(&last) => Some(last),
            Bound::Excluded(&behind) => behind.checked_sub(1),
            Bound::Unbounded => Some(u64::MAX),
        };
        // An empty range is in nobody's way.
        let (first, last) = first.zip(last).unwrap_or((1, 0));
        let claim = Claim {
            number,
            token,
            arrival: 0,
            mode,
            first,
            last,
            granted: false,
        };
        let claim = space.0.add(claim);
        self.own_claim(OwnClaim {
            claims: Arc::clone(&space.0),
            number,
            at: before.locks,
        });
        claim
    }

    /// Waits until the range is marked as granted, and no lock is in its way.
    async fn wait_for_all(
        &mut self,
        space: &Space,
        claim: &Claim,
        before: Point,
    ) -> Result<(), AcquireError> {
        loop {
            while let Some((other, _)) = self.claim_before(space, claim, before) {
                self.wait_for(space, other).await?;
            }
            let mut seen = self.positions(space, claim);
            if seen.is_empty() {
                if !self.mark(space, claim)? {
                    continue;
                }
                seen = self.positions(space, claim);
                if seen.is_empty() {
                    return Ok(());
                }
                space.0.ungrant(claim.number);
            }
            for seen in seen {
                let key = seen.contents.key;
                if self.lock_of(key).is_some() {
                    // It shares the position with others, and would be in its own way.
                    self.lock(key, claim.mode).await?;
                } else {
                    drop(self.waits(key, claim.mode).await?);
                }
            }
        }
    }

    /// Waits for the end of a claim's lease.
    async fn wait_for(&mut self, space: &Space, claim: Claim) -> Result<(), AcquireError> {
        let key = Key::claim(space.0.space, claim.number);
        let lease = self.waits(key, Mode::Shared).await?;
        drop(lease);
        space.0.remove(claim.number);
        Ok(())
    }

    /// The claim that a position would have to give way to if it were locked now. A lock that waits for the position
    /// would be in the way of others that are let through.
    fn claim_ahead(
        &self,
        space: &Space,
        position: u64,
        mode: Mode,
    ) -> Option<(Claim, AcquireError)> {
        if space.0.count.load(Ordering::SeqCst) == 0 {
            return None;
        }
        let own = self.lock_of(Key::position(space.0.space, position));
        let mode = match own {
            Some((own, _)) if own.covers(mode) => return None,
            Some((own, _)) => own.join(mode),
            None => mode,
        };
        self.find_claim(space, self.point(), |other| {
            other.meets((position, position), mode)
        })
    }

    /// The range that excludes a position which was locked after that point, and the error that says so. One that still
    /// waits will see the position.
    fn claim_at(
        &self,
        space: &Space,
        position: u64,
        before: Point,
    ) -> Option<(Claim, AcquireError)> {
        if space.0.count.load(Ordering::SeqCst) == 0 || self.point() == before {
            return None;
        }
        let (mode, _) = self.lock_of(Key::position(space.0.space, position))?;
        self.find_claim(space, before, |other| {
            other.granted && other.meets((position, position), mode)
        })
    }

    /// The same for a range: claims that came before it or have been granted.
    fn claim_before(
        &self,
        space: &Space,
        claim: &Claim,
        before: Point,
    ) -> Option<(Claim, AcquireError)> {
        self.find_claim(space, before, |other| {
            (other.arrival < claim.arrival || other.granted) && other.excludes(claim)
        })
    }

    /// The first claim of another transaction that is in the way. One that waits for a lock that this transaction had
    /// at that point is not.
    fn find_claim(
        &self,
        space: &Space,
        before: Point,
        is_in_the_way: impl Fn(&Claim) -> bool,
    ) -> Option<(Claim, AcquireError)> {
        let all = space.0.list.lock().claims.clone();
        let is_own = |claim: &Claim| self.owns_claim(&space.0, claim.number);
        let waits_for_this = |claim: &Claim| {
            let mut own = all.iter().filter(|own| own.granted && is_own(own));
            own.any(|own| own.excludes(claim))
                || self.locks_at(before).any(|(key, mode)| {
                    let position = key.position_in(space.0.space);
                    position.is_some_and(|at| claim.meets((at, at), mode))
                })
        };
        let others = all.iter().filter(|claim| !is_own(claim));
        for claim in others.filter(|claim| is_in_the_way(claim)) {
            if !claim.granted && waits_for_this(claim) {
                continue;
            }
            let engine = self.engine_ref().get();
            let key = Key::claim(space.0.space, claim.number);
            let name = engine.name(key, claim.token.get());
            match engine.leases().validate(&name, engine.time.now()) {
                Ok(seen) => return Some((*claim, self.held(&seen))),
                // Its transaction is over, or has been paused for too long.
                Err(_) => space.0.remove(claim.number),
            }
        }
        None
    }

    /// The leases of positions in the range that are in its way.
    fn positions(&self, space: &Space, claim: &Claim) -> Vec<Seen> {
        let engine = self.engine_ref().get();
        let (bits, mut found) = (engine.survey().class_bits(), vec![]);
        for class in 0..1 << bits {
            found.extend(
                engine
                    .survey()
                    .collect(class, bits)
                    .into_iter()
                    .filter(|seen| {
                        let key = seen.contents.key;
                        let position = key.position_in(space.0.space);
                        position.is_some_and(|at| claim.meets((at, at), seen.mode))
                            && self
                                .lock_of(key)
                                .is_none_or(|own| own.1.get() != seen.contents.token)
                    }),
            );
        }
        found
    }

    fn held(&self, seen: &Seen) -> AcquireError {
        let engine: &Engine = self.engine_ref().get();
        AcquireError::Held {
            owner: OwnerId(seen.contents.owner),
            token: FencingToken::granted(seen.contents.token),
            remaining: engine.time.until(seen.contents.deadline, engine.time.now()),
        }
    }
}

impl fmt::Debug for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Space")
            .field("ranges", &self.0.count.load(Ordering::Relaxed))
            .finish_non_exhaustive()
    }
}

/// A pending lock in a [`Space`], made by [`Transaction::lock_at`] or [`Transaction::lock_range`]: a
/// future that resolves to the lock's fencing token.
///
/// # Cancel safety
///
/// May be dropped at any time. The transaction then gives up its place, and keeps the locks that it
/// has.
#[must_use = "a lock does nothing until it is awaited or waited for"]
pub struct SpaceLock<'t> {
    engine: EngineRef<'t>,
    /// `None` once it has resolved.
    future: Option<Locking<'t>>,
}

type Locking<'t> = Pin<Box<dyn Future<Output = Result<FencingToken, AcquireError>> + Send + 't>>;

impl<'t> SpaceLock<'t> {
    fn new(
        engine: EngineRef<'t>,
        future: impl Future<Output = Result<FencingToken, AcquireError>> + Send + 't,
    ) -> Self {
        Self {
            engine,
            future: Some(Box::pin(future)),
        }
    }

    /// Blocks the thread until the lock is granted.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock_range`].
    pub fn wait(self) -> Result<FencingToken, AcquireError> {
        self.block(None)
    }

    /// Blocks the thread until the lock is granted, for `timeout` of real time at most.
    ///
    /// # Errors
    ///
    /// See [`Transaction::lock_range`], and [`AcquireError::TimedOut`].
    pub fn wait_timeout(self, timeout: Duration) -> Result<FencingToken, AcquireError> {
        self.block(Instant::now().checked_add(timeout))
    }

    fn block(self, deadline: Option<Instant>) -> Result<FencingToken, AcquireError> {
        let engine = self.engine.clone();
        let answer = block_on(self, deadline, Some(engine.get()));
        answer.unwrap_or(Err(AcquireError::TimedOut))
    }
}

impl Future for SpaceLock<'_> {
    type Output = Result<FencingToken, AcquireError>;

    /// Polls the lock. Does not panic: after it has resolved, it stays pending.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(future) = &mut self.future else {
            return Poll::Pending;
        };
        let polled = future.as_mut().poll(context);
        if polled.is_ready() {
            self.future = None;
        }
        polled
    }
}

impl fmt::Debug for SpaceLock<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpaceLock").finish_non_exhaustive()
    }
}
