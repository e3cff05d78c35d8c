//! Shard ownership: members share the shards, and take over those of members that die.
//!
//! # The rules
//!
//! 1. A member is a session. In its session it holds a *slot*, by which other members see it, and
//!    its shards. So when it dies, all of these are free at once.
//! 2. Members are ordered by their weights for the pool, the highest first. With `n` shards and `m`
//!    members, the share of the `i`th member (from 0) is `⌈(n - i) / m⌉`. The shares add up to `n`,
//!    and differ by one at most. The remainder of each pool goes to the first members in its order,
//!    and the order differs from pool to pool.
//! 3. A member with more than its share gives up the surplus. A member with less takes free shards.
//!    No member needs to know which shards another one has.
//!
//! A share never rises when a member joins, so shards then move to the new member only. A share
//! never falls when a member leaves, so then only the shards of that member move.
//!
//! A member gives up the shards that it gained last. So a worker that restarts gets its shards
//! back, since they are the ones that the others gained when it left. Of the free shards, a member
//! takes those with the highest weight for it. So two members that take shards at the same time
//! seldom try the same one.
//!
//! The weight of a pool or a shard for a worker is a hash of both (rendezvous hashing: Thaler and
//! Ravishankar, 1996).
//!
//! None of this is needed for safety: a shard has one owner at a time because of its lease alone
//! (I1).

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::keys::{Pinned, RecipeKey, are_owned, holders_of, try_to_keep, try_with};
use crate::manager::remote::{WaitForAnswer, blocking};
use crate::types::{SharedSort, SlabMap, Token};
use crate::{
    AcquireError, FencingToken, Holder, Key, Lease, LockManager, Loss, Lost, OwnerId, RenewError,
    Session, SessionError, Timestamp, ToKey, ValidateError, Value,
};

/// The number of slots in a block; see [`ShardPool::slots`].
const BLOCK: u64 = 32;

/// A pool of shards, each of which is owned by one member at a time.
///
/// Its workers share one manager, or are on [coordinating](crate::node::NodeBuilder::coordinating)
/// nodes. There its calls block for other nodes. Each has a form for tasks. To spread the
/// shards of a [`Node`](crate::node::Node) over machines, use a
/// [`Cluster`](crate::node::cluster::Cluster).
///
/// Members can join and leave at any time. Each member calls [`rebalance`](Member::rebalance) and
/// [`keep_alive`](Member::keep_alive) regularly, and the shards spread evenly. Once every member
/// has called `rebalance` three times since the last change of the membership, the numbers of
/// shards differ by one at most. Shards move only to a worker that joins, or from one that leaves.
/// A member that dies is removed when its TTL has passed.
///
/// A worker may be a member of many pools. The members with one shard more than the others differ
/// from pool to pool, so the total is even as well: of 300 pools with one shard each, each of three
/// workers has about 100.
///
/// All users of a pool must give the same number of shards. Under
/// [`max_keys`](crate::Builder::max_keys), each member counts as two leases (three or more in a
/// pool of over 32 members), and each owned shard as one.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::LockManager;
/// use tenure::recipes::ShardPool;
///
/// let locks = LockManager::new();
/// let pool = ShardPool::new(&locks, "orders", 4);
/// let ttl = Duration::from_secs(5);
///
/// let mut first = pool.join(1, ttl)?;
/// assert_eq!(first.rebalance()?.gained.len(), 4);
///
/// let mut second = pool.join(2, ttl)?;
/// assert!(second.rebalance()?.gained.is_empty(), "none is free yet");
/// let lost = first.rebalance()?.lost;
/// assert_eq!(lost.len(), 2);
/// // The worker stops using them; then they are free.
/// first.let_go();
///
/// let gained = second.rebalance()?.gained;
/// let shards: Vec<_> = gained.iter().map(|(shard, _token)| *shard).collect();
/// assert_eq!(shards, lost);
/// second.leave()?;
/// assert_eq!(first.rebalance()?.gained.len(), 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct ShardPool {
    locks: LockManager,
    name: Key,
    shards: usize,
    lock_delay: Duration,
    value: Option<Value>,
    /// Keeps the names of its keys, on a node that routes by them.
    names: Arc<Mutex<SlabMap<Key, Pinned>>>,
}

/// # Joining
impl ShardPool {
    /// Returns the pool of that name, with shards numbered from 0.
    #[must_use]
    pub fn new(locks: &LockManager, name: impl ToKey, shards: usize) -> Self {
        Self {
            locks: locks.clone(),
            name: locks.key(name),
            shards,
            lock_delay: Duration::ZERO,
            value: None,
            names: Arc::default(),
        }
    }

    /// Makes `worker` a member for `ttl`, counted from the last [`keep_alive`](Member::keep_alive).
    /// Never waits.
    ///
    /// The member owns no shard before its first [`rebalance`](Member::rebalance). Join when the
    /// worker is ready to work: from now on the other members leave it its share, and those shards
    /// have no owner until it calls `rebalance`.
    ///
    /// # Errors
    ///
    /// [`AcquireError::Held`] if that worker of this manager or coordinator is a member already.
    /// This includes a worker that has died, until its TTL has passed. The others are
    /// [`AcquireError::ValueTooLong`] and those of [`LockManager::try_acquire`].
    pub fn join(&self, worker: impl Into<OwnerId>, ttl: Duration) -> Result<Member, AcquireError> {
        blocking(self.join_with(worker.into(), ttl, WaitForAnswer::Block))
    }

    /// Like [`join`](Self::join), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn join_async(
        &self,
        worker: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Result<Member, AcquireError> {
        self.join_with(worker.into(), ttl, WaitForAnswer::Yield)
            .await
    }

    async fn join_with(
        &self,
        worker: OwnerId,
        ttl: Duration,
        wait: WaitForAnswer,
    ) -> Result<Member, AcquireError> {
        let session = self.locks.session(worker, ttl)?.into_owned();
        // The session holds these leases, and releases them if a later step fails.
        // The same number on another coordinator is another worker.
        let engine = self.locks.engine();
        let kind = match engine.coordinator() {
            Some(_) => format!("worker/{:016x}", engine.origin),
            None => "worker".to_owned(),
        };
        let own = RecipeKey::derived(&self.locks, &kind, self.name, worker.0);
        try_to_keep(session.acquire(own.key), wait).await?;
        let slots = self.slots(wait).await?;
        // The shards of a cluster have epochs of their own, and no call raises their tokens.
        let is_one_manager = self.locks.engine().coordinator().is_none();
        let last = slots.last().filter(|_| is_one_manager);
        let mut above = last.and_then(|slot| slot.token.next());
        let mut number = 0;
        let slot = loop {
            let mut slot = session.acquire(self.derived("slot", number));
            if let Some(above) = above {
                slot = slot.at_least(above);
            }
            if let Some(value) = &self.value {
                slot = slot.value(value.clone());
            }
            // A try for a slot that was just seen held would cost a round trip.
            if is_one_manager || slots.iter().all(|slot| slot.number != number) {
                match try_with(slot, wait).await {
                    Ok(slot) => break slot,
                    Err(AcquireError::Held { .. }) => {}
                    Err(AcquireError::EpochExhausted { .. }) if above.take().is_some() => continue,
                    Err(error) => return Err(error),
                }
            }
            number += 1;
            if number % BLOCK == 0 {
                let further = session.acquire(self.derived("further", number / BLOCK));
                try_to_keep(further.shared(), wait).await?;
            }
        };
        let token = slot.token();
        let guard = if slot.is_coordinated() {
            Some(slot)
        } else {
            let _ = slot.detach();
            None
        };
        Ok(Member {
            known_deadline: parking_lot::Mutex::default(),
            session: session.lock_delay(self.lock_delay),
            guard,
            pool: self.clone(),
            slot: (token, number),
            held: SlabMap::new(),
            gained: 0,
        })
    }

    /// Returns the held slots, ordered by token, and then by number.
    ///
    /// Slots come in blocks. A member with a slot beyond the first block holds a shared lease on
    /// each further block up to its own, which marks that block as in use. So all slots are found,
    /// even if members that left have freed some in between.
    async fn slots(&self, wait: WaitForAnswer) -> Result<Vec<Slot>, AcquireError> {
        let mut slots = vec![];
        for block in 0.. {
            let numbers = block * BLOCK..(block + 1) * BLOCK;
            let mut keys: Vec<_> = numbers.clone().map(|at| self.derived("slot", at)).collect();
            keys.push(self.derived("further", block + 1));
            let mut holders = holders_of(&self.locks, &keys, wait).await?;
            let further = holders.pop().flatten();
            for (number, holder) in numbers.zip(holders) {
                slots.extend(holder.map(|holder| Slot {
                    token: holder.token,
                    number,
                    worker: holder.owner,
                    value: holder.value,
                }));
            }
            if further.is_none() {
                break;
            }
        }
        slots.order_by_key(Slot::join_order);
        Ok(slots)
    }

    /// Returns the weight of this pool, or of one of its shards, for a worker. It is the same every
    /// time. No two shards have the same weight for a worker. Workers with one number on two
    /// coordinators have the same weights, and keep the order of joining.
    fn weight(&self, worker: OwnerId, shard: Option<usize>) -> u64 {
        let name = self.name.as_raw();
        let words = [name as u64, (name >> 64) as u64, worker.0];
        let words = words.into_iter().chain(shard.map(|shard| shard as u64));
        words.fold(0, |hash, word| mix((hash ^ word).wrapping_add(GAMMA)))
    }

    fn derived(&self, kind: &str, number: u64) -> Key {
        let RecipeKey { key, pin } = RecipeKey::derived(&self.locks, kind, self.name, number);
        if pin.is_needed() {
            let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
            names.entry(key).or_insert(pin);
        }
        key
    }

    /// Gives members a value, such as their address; see [`Acquire::value`](crate::Acquire::value).
    /// Applies to members that join through this handle.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::recipes::ShardPool;
    ///
    /// let pool = ShardPool::new(&LockManager::new(), "orders", 4);
    /// let member = pool.clone().value("10.0.0.7:80").join(7, Duration::from_secs(5))?;
    /// assert_eq!(pool.members_with_values()?, [(7.into(), Some("10.0.0.7:80".into()))]);
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    #[must_use]
    pub fn value(mut self, value: impl Into<Value>) -> Self {
        self.value = Some(value.into());
        self
    }

    /// Blocks the shards of a member for `delay` after its session expires.
    ///
    /// This gives the member's last operations time to finish, for resources that check no fencing
    /// token. Applies to members that join through this handle.
    #[must_use]
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.lock_delay = delay;
        self
    }
}

/// # Shards and members
impl ShardPool {
    /// Returns the number of shards.
    #[must_use]
    pub fn shards(&self) -> usize {
        self.shards
    }

    /// Returns the lease on that shard, if it has an owner at the moment.
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::holder`].
    pub fn owner(&self, shard: usize) -> Result<Option<Holder>, ValidateError> {
        self.locks.holder(self.key(shard))
    }

    /// Like [`owner`](Self::owner), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn owner_async(&self, shard: usize) -> Result<Option<Holder>, ValidateError> {
        self.locks.holder_async(self.key(shard)).await
    }

    /// Returns the workers that are members at the moment, in the order in which they joined. On a
    /// node, they are in the order of their tokens, which may come from several shards.
    ///
    /// Two members that joined at the same time may be in either order. Costs one lookup for each
    /// member, and 32 at least.
    ///
    /// # Errors
    ///
    /// [`Unanswered`](AcquireError::Unanswered), [`NotServed`](AcquireError::NotServed) or
    /// [`AuthorityLost`](AcquireError::AuthorityLost), as for [`LockManager::holder`].
    pub fn members(&self) -> Result<Vec<OwnerId>, AcquireError> {
        let slots = blocking(self.slots(WaitForAnswer::Block))?;
        Ok(slots.iter().map(|slot| slot.worker).collect())
    }

    /// Like [`members`](Self::members), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn members_async(&self) -> Result<Vec<OwnerId>, AcquireError> {
        let slots = self.slots(WaitForAnswer::Yield).await?;
        Ok(slots.iter().map(|slot| slot.worker).collect())
    }

    /// Like [`members`](Self::members), with the [value](Self::value) of each.
    ///
    /// The lease on a shard has no value. To reach its [`owner`](Self::owner), find that worker in
    /// this list.
    ///
    /// # Errors
    ///
    /// Those of `members`.
    pub fn members_with_values(&self) -> Result<Vec<(OwnerId, Option<Value>)>, AcquireError> {
        let slots = blocking(self.slots(WaitForAnswer::Block))?;
        Ok(slots.into_iter().map(Slot::with_value).collect())
    }

    /// Like [`members_with_values`](Self::members_with_values), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn members_with_values_async(
        &self,
    ) -> Result<Vec<(OwnerId, Option<Value>)>, AcquireError> {
        let slots = self.slots(WaitForAnswer::Yield).await?;
        Ok(slots.into_iter().map(Slot::with_value).collect())
    }

    /// Returns the key of the lease on that shard, for [`LockManager::validate`].
    #[must_use]
    pub fn key(&self, shard: usize) -> Key {
        self.derived("shard", shard as u64)
    }
}

/// A member, as other members see it.
#[derive(Clone, Debug)]
struct Slot {
    token: FencingToken,
    number: u64,
    worker: OwnerId,
    value: Option<Value>,
}

impl Slot {
    fn with_value(self) -> (OwnerId, Option<Value>) {
        (self.worker, self.value)
    }

    /// Returns the position in the order of joining.
    fn join_order(&self) -> (FencingToken, u64) {
        (self.token, self.number)
    }
}

/// The changes that a call of [`Member::rebalance`] has made.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The shards that the worker may use from now on, each with its fencing token; in order.
    pub gained: Vec<(usize, FencingToken)>,
    /// The shards that the worker must stop using now; in order. Those that still belong to it
    /// become free when it calls [`Member::let_go`] or `rebalance` again.
    pub lost: Vec<usize>,
}

/// A shard that the member holds.
#[derive(Clone, Copy, Debug)]
struct Held {
    token: FencingToken,
    /// The position of this gain among all gains of the member.
    number: u64,
    /// The worker was asked to stop using the shard.
    surplus: bool,
}

/// A worker's membership of a pool, as a guard: dropping it leaves the pool.
///
/// The guard does not prove that the membership is still in force. If a worker was paused for
/// longer than its TTL, other members own its shards. So pass the fencing [`token`](Self::token) of
/// a shard along with every write, to a resource that rejects old tokens
/// ([`Fenced`](crate::Fenced)).
#[must_use = "dropping a member leaves the pool"]
#[derive(Debug)]
pub struct Member {
    known_deadline: parking_lot::Mutex<crate::Timestamp>,
    session: Session<'static>,
    /// That of its slot, on a coordinating node. Each heartbeat moves its deadline. It is dropped
    /// after the session, which ends its lease.
    guard: Option<Lease<'static>>,
    pool: ShardPool,
    /// The member's position in the order of joining.
    slot: (FencingToken, u64),
    held: SlabMap<usize, Held>,
    /// The number of shards that it has gained so far.
    gained: u64,
}

/// # The worker's loop
impl Member {
    /// Sends a heartbeat: renews the membership and all its shards for the TTL from now, and
    /// returns the deadline.
    ///
    /// Call it at least three times in a TTL, from the loop that does the work. If another thread
    /// calls it, a worker that hangs keeps its shards. Costs one lookup and one compare-and-swap,
    /// whatever the number of shards.
    ///
    /// # Errors
    ///
    /// [`SessionError::Over`] if the membership is over. Stop using all shards, and join again.
    /// On a coordinating node, [`SessionError::Unanswered`] after a third of the TTL, as during
    /// a failover. The membership lasts until its deadline, so keep sending heartbeats.
    pub fn keep_alive(&self) -> Result<Timestamp, SessionError> {
        blocking(self.if_live(async { self.session.keep_alive() }))
    }

    /// Like [`keep_alive`](Self::keep_alive), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn keep_alive_async(&self) -> Result<Timestamp, SessionError> {
        self.if_live(self.session.keep_alive_async()).await
    }

    /// Sends a heartbeat, unless the membership is over.
    async fn if_live(
        &self,
        heartbeat: impl Future<Output = Result<Timestamp, SessionError>>,
    ) -> Result<Timestamp, SessionError> {
        // A check that was awaited first could use up the whole TTL. So it runs beside the
        // heartbeat.
        let _check = self.guard.as_ref().map(Lease::durable);
        let is_live = || match &self.guard {
            Some(guard) => self.pool.locks.now() < guard.deadline(),
            None => self.is_live(),
        };
        if !is_live() {
            return Err(SessionError::Over);
        }
        let renewed = heartbeat.await;
        if self.guard.is_some() && !is_live() {
            return Err(SessionError::Over);
        }
        renewed
    }

    /// Moves the member closer to its fair share of the shards, and returns the changes. Never
    /// waits.
    ///
    /// A member with too few shards takes free ones. A member with too many learns from the result
    /// which ones to stop using. The next call [lets them go](Self::let_go) first, so calling
    /// `rebalance` confirms that the worker has stopped using them. This method does not keep the
    /// membership alive.
    ///
    /// Costs a lookup for each member and for each shard that it holds. While the member has too
    /// few shards, it also costs one for each shard of the pool.
    ///
    /// # Errors
    ///
    /// [`AcquireError::SessionOver`] if the membership is over. Stop using all
    /// [`shards`](Self::shards), drop the member, and join again. The errors of
    /// [`LockManager::try_acquire`] are returned only if no shard was gained or lost.
    pub fn rebalance(&mut self) -> Result<Changes, AcquireError> {
        blocking(self.rebalance_with(WaitForAnswer::Block))
    }

    /// Like [`rebalance`](Self::rebalance), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped, the member may have gained or lost shards that no result names. Read
    /// [`shards`](Self::shards) then.
    pub async fn rebalance_async(&mut self) -> Result<Changes, AcquireError> {
        self.rebalance_with(WaitForAnswer::Yield).await
    }

    async fn rebalance_with(&mut self, wait: WaitForAnswer) -> Result<Changes, AcquireError> {
        let let_go = self.let_go_with(wait).await;
        // The membership outlasts a shard whose node is lost.
        let is_live = match &self.guard {
            Some(guard) => self.pool.locks.now() < guard.deadline(),
            None => self.session.is_live(),
        };
        if !is_live {
            return Err(AcquireError::SessionOver);
        }
        let_go?;
        // An error must come before the first change: the worker would not learn of that change.
        let share = self.share(wait).await?;
        let mut changes = Changes::default();
        // The lease of a shard may have been revoked or transferred.
        let leases = self.leases(|_| true);
        let owned = are_owned(&self.pool.locks, &leases, false, wait).await?;
        let mut owned = owned.into_iter();
        self.held.retain(|shard, _| {
            let owned = owned.next() == Some(true);
            if !owned {
                changes.lost.push(*shard);
            }
            owned
        });
        if self.held.len() > share {
            changes.lost.extend(self.give_up(self.held.len() - share));
            changes.lost.order();
        } else if self.held.len() < share {
            let failed = self.take(share, &mut changes.gained, wait).await.err();
            changes.gained.order();
            if let Some(error) = failed
                && changes == Changes::default()
            {
                return Err(error);
            }
        }
        Ok(changes)
    }

    /// Frees the shards that the last [`rebalance`](Self::rebalance) asked the worker to stop
    /// using.
    ///
    /// Other members then need not wait for the worker's next `rebalance`. Calling this confirms
    /// that the worker has stopped using those shards.
    pub fn let_go(&mut self) {
        // Without an answer, the next call tries again.
        let _ = blocking(self.let_go_with(WaitForAnswer::Block));
    }

    async fn let_go_with(&mut self, wait: WaitForAnswer) -> Result<(), AcquireError> {
        let surplus = self.leases(|held| held.surplus);
        are_owned(&self.pool.locks, &surplus, true, wait).await?;
        self.held.retain(|_, held| !held.surplus);
        Ok(())
    }

    /// The leases of some of its shards, in their order.
    fn leases(&self, is_chosen: impl Fn(&Held) -> bool) -> Vec<(Key, Token)> {
        let chosen = self.held.iter().filter(|(_, held)| is_chosen(held));
        chosen
            .map(|(&shard, held)| (self.pool.key(shard), held.token.to_token()))
            .collect()
    }

    /// Leaves the pool: all shards of the member are free at once. The worker must have stopped
    /// using them.
    ///
    /// # Errors
    ///
    /// [`SessionError::Over`] if the membership was over before.
    pub fn leave(self) -> Result<(), SessionError> {
        let was_live = self.is_live();
        self.session.close()?;
        if was_live {
            Ok(())
        } else {
            Err(SessionError::Over)
        }
    }

    /// Like [`leave`](Self::leave), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn leave_async(self) -> Result<(), SessionError> {
        let was_live = self.is_live_with(WaitForAnswer::Yield).await;
        self.session.close_async().await?;
        was_live.then_some(()).ok_or(SessionError::Over)
    }
}

/// # Its shards
impl Member {
    /// Returns the shards that the worker may use, each with its fencing token; in order.
    ///
    /// This may include shards that were lost since the last [`rebalance`](Self::rebalance). After
    /// the end of the membership, they are what the worker has to stop using. Before each use of a
    /// shard, ask for its [`token`](Self::token).
    pub fn shards(&self) -> impl Iterator<Item = (usize, FencingToken)> + '_ {
        let used = self.held.iter().filter(|(_, held)| !held.surplus);
        used.map(|(shard, held)| (*shard, held.token))
    }

    /// Returns the fencing token of that shard, if the worker may use it: it is among its
    /// [`shards`](Self::shards), and the membership is before its deadline.
    #[must_use]
    pub fn token(&self, shard: usize) -> Option<FencingToken> {
        let held = self.held.get(&shard)?;
        (!held.surplus && self.is_before_deadline()).then_some(held.token)
    }

    /// On a coordinator, the session's deadline takes time in the number of shards. So it is read
    /// again only when the known one has passed.
    fn is_before_deadline(&self) -> bool {
        let now = self.pool.locks.now();
        let mut known = self.known_deadline.lock();
        if *known <= now {
            *known = self.session.deadline();
        }
        now < *known
    }
}

/// # The membership
impl Member {
    /// Returns `true` if the membership is in force; see [`Lease::is_live`].
    #[must_use]
    pub fn is_live(&self) -> bool {
        blocking(self.is_live_with(WaitForAnswer::Block))
    }

    async fn is_live_with(&self, wait: WaitForAnswer) -> bool {
        if let Some(guard) = &self.guard {
            return guard.is_live_with(wait).await;
        }
        let (key, token) = self.slot_lease();
        let slot = [(key, token.to_token())];
        self.session.is_live()
            && !are_owned(&self.pool.locks, &slot, false, wait)
                .await
                .is_ok_and(|owned| !owned[0])
    }

    /// The lease on the member's slot. If it is revoked, the other members no longer count this
    /// one.
    fn slot_lease(&self) -> (Key, FencingToken) {
        let (token, number) = self.slot;
        (self.pool.derived("slot", number), token)
    }

    /// Returns a future that resolves when the membership is over, to the way in which it ended.
    pub fn lost(&self) -> Lost {
        if let Some(guard) = &self.guard {
            return guard.lost();
        }
        let (key, token) = self.slot_lease();
        let locks = &self.pool.locks;
        let engine = locks.engine();
        let name = engine.name(key, token.to_token());
        let slot = locks.lost(key, token).or_transferred(engine, &name);
        match slot.now() {
            _ if !self.session.is_live() => self.session.lost(),
            Some(Loss::Unwatched) => self.session.lost(),
            // It has ended before its session.
            Some(Loss::Over) => Lost::after(Loss::Revoked),
            _ => slot,
        }
    }

    /// Returns the owner id of the worker.
    #[must_use]
    pub fn worker(&self) -> OwnerId {
        self.session.owner()
    }

    /// Replaces the member's [value](ShardPool::value). An empty value removes it.
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::set_value`]: [`RenewError::Expired`] if the membership is over.
    pub fn set_value(&self, value: impl Into<Value>) -> Result<(), RenewError> {
        let (key, token) = self.slot_lease();
        self.pool.locks.set_value(key, token, value)
    }

    /// Like [`set_value`](Self::set_value), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn set_value_async(&self, value: impl Into<Value>) -> Result<(), RenewError> {
        let (key, token) = self.slot_lease();
        self.pool.locks.set_value_async(key, token, value).await
    }
}

impl Member {
    /// Returns the number of shards that the member should have.
    async fn share(&self, wait: WaitForAnswer) -> Result<usize, AcquireError> {
        let mut slots = self.pool.slots(wait).await?;
        slots.order_by_key(|slot| Reverse(self.pool.weight(slot.worker, None)));
        let rank = slots.iter().position(|slot| slot.join_order() == self.slot);
        // The slot is only missing if the session is over, or the slot was revoked.
        let rank = rank.ok_or(AcquireError::SessionOver)?;
        Ok(self.pool.shards.saturating_sub(rank).div_ceil(slots.len()))
    }

    /// Marks `count` shards as surplus, starting with those that were gained last.
    fn give_up(&mut self, count: usize) -> Vec<usize> {
        let mut shards: Vec<usize> = self.held.keys().copied().collect();
        shards.order_by_key(|shard| Reverse(self.held.get(shard).map(|held| held.number)));
        shards.truncate(count);
        for shard in &shards {
            if let Some(held) = self.held.get_mut(shard) {
                debug_assert!(!held.surplus, "a shard is reported as lost twice");
                held.surplus = true;
            }
        }
        shards
    }

    /// Acquires free shards, those of the highest weight first, until the member has its share or
    /// none is left.
    async fn take(
        &mut self,
        share: usize,
        gained: &mut Vec<(usize, FencingToken)>,
        wait: WaitForAnswer,
    ) -> Result<(), AcquireError> {
        let worker = self.worker();
        let mut free = Vec::new();
        let keys: Vec<_> = (0..self.pool.shards).map(|at| self.pool.key(at)).collect();
        let owners = holders_of(&self.pool.locks, &keys, wait).await?;
        for (shard, owner) in owners.iter().enumerate() {
            if owner.is_none() {
                free.push((shard, self.pool.weight(worker, Some(shard))));
            }
        }
        free.order_by_key(|&(_, weight)| Reverse(weight));
        for (shard, _) in free {
            if self.held.len() >= share {
                break;
            }
            match try_to_keep(self.session.acquire(keys[shard]), wait).await {
                Ok(token) => {
                    self.gained += 1;
                    let held = Held {
                        token,
                        number: self.gained,
                        surplus: false,
                    };
                    self.held.insert(shard, held);
                    gained.push((shard, token));
                }
                // Another member was faster, the last owner has just died, or the next block of
                // tokens has not arrived yet. The next call tries again.
                Err(
                    AcquireError::Held { .. }
                    | AcquireError::Delayed { .. }
                    | AcquireError::TokensNotReserved { .. },
                ) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// 2^64 divided by the golden ratio: the step of `SplitMix64`.
const GAMMA: u64 = 0x9E37_79B9_7F4A_7C15;

/// The finalizer of `SplitMix64` (Steele, Lea and Flood, 2014).
fn mix(word: u64) -> u64 {
    let word = (word ^ word >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let word = (word ^ word >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    word ^ word >> 31
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
