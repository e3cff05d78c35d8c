//! Leader election: the holder of one key is the leader.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::keys::{Pinned, RecipeKey};
use crate::manager::engine_ref::EngineRef;
use crate::queue::{AcquireRequest, PlainRequest, WaitPolicy};
use crate::types::Token;
use crate::{
    Acquire, AcquireError, FencingToken, Holder, Key, Lease, LockManager, Lost, OwnerId,
    ReleaseError, RenewError, RevokeError, Timestamp, ToKey, ValidateError, Value,
};

/// An election: one of all candidates leads at a time, in FIFO order.
///
/// The leader holds a lease on the election's key. Its *leadership* ends when it resigns, when
/// its lease expires because [`keep_alive`](Leadership::keep_alive) was not called in time, or when
/// it is [deposed](Self::depose). Then the next candidate in the queue leads, with a higher fencing
/// token. A [transfer](LockManager::transfer) of the lease ends the leadership too, and the new
/// owner leads by the token.
///
/// Elections of the same name on the same manager are the same election, and so are clones.
///
/// # The TTL in a cluster
///
/// Renewals wait while the shard of the key fails over. A leader that renews three times in a TTL
/// outlasts an outage of almost two thirds of it. So 5 s are enough for a default
/// [cluster](crate::manual::cluster). One that waits for the term at a failover needs three terms.
///
/// # Cost
///
/// A campaign costs one acquisition, and one lookup for observers. Each waiting observer holds one
/// lease. It looks the leader up at each change, whenever the leader's lease would have ended, and
/// once a second.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::LockManager;
/// use tenure::recipes::Election;
///
/// let locks = LockManager::new();
/// let election = Election::new(&locks, "indexer");
/// let ttl = Duration::from_secs(5);
///
/// let first = election.campaign(1, ttl).wait()?;
/// assert_eq!(election.leader()?.map(|leader| leader.token), Some(first.token()));
/// assert!(election.campaign(2, ttl).try_now().is_err());
///
/// first.keep_alive()?;
/// let token = first.token();
/// first.resign()?;
/// let second = election.campaign(2, ttl).wait()?;
/// assert!(second.token() > token);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    pub(super) locks: LockManager,
    key: Key,
    /// The key on which observers place their watches.
    pub(super) watched: Key,
    _names: [Pinned; 2],
}

/// The leader, as seen from outside.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The owner that campaigned.
    pub owner: OwnerId,
    /// The fencing token of the leadership, which is higher than those of all earlier leaderships.
    pub token: FencingToken,
    /// When the leadership ends unless the leader keeps it alive, on the manager's clock.
    pub deadline: Timestamp,
    /// The time from the lookup to that deadline.
    pub remaining: Duration,
    /// The [value](Campaign::value) that the leader has given, such as its address.
    pub value: Option<Value>,
}

impl From<Holder> for Leader {
    fn from(holder: Holder) -> Self {
        Self {
            owner: holder.owner,
            token: holder.token,
            deadline: holder.deadline,
            remaining: holder.remaining,
            value: holder.value,
        }
    }
}

/// # Campaigning
impl Election {
    /// Returns the election of that name.
    ///
    /// The leader's lease is on the key of this name, so [`LockManager::holder`] and
    /// [`LockManager::validate`] find it too.
    #[must_use]
    pub fn new(locks: &LockManager, name: impl ToKey) -> Self {
        let own = RecipeKey::new(locks, &name);
        let watched = RecipeKey::derived(locks, "election/watched", own.key, 0);
        Self {
            locks: locks.clone(),
            key: own.key,
            watched: watched.key,
            _names: [own.pin, watched.pin],
        }
    }

    /// Campaigns as `owner`, with a TTL of `ttl` for the leader's lease.
    ///
    /// Returns a [`Campaign`]: `.await` it, or block with [`Campaign::wait`]. It is won when all
    /// earlier candidates have led or given up.
    ///
    /// A candidate keeps waiting while the manager has no authority over its shard, so that it can
    /// lead as soon as the manager has it. Once the manager has [resigned](LockManager::resign),
    /// campaigns fail with [`AuthorityLost`](AcquireError::AuthorityLost).
    pub fn campaign(&self, owner: impl Into<OwnerId>, ttl: Duration) -> Campaign {
        let mut request = AcquireRequest::plain(PlainRequest {
            key: self.key,
            owner: owner.into(),
            ttl,
            at_least: Token::NONE,
        });
        request.waits = WaitPolicy::Always;
        request.name = self.locks.engine().shards().pin(self.key, &self.key);
        let engine = EngineRef::Owned(self.locks.engine().share());
        Campaign {
            acquire: Acquire::of_request(engine, request).on_any_node(),
            ttl,
            announcer: Announcer(self.clone()),
        }
    }
}

/// # The leader
impl Election {
    /// Returns the current leader, if there is one. Costs as much as [`LockManager::holder`].
    ///
    /// # Errors
    ///
    /// Those of that method, if this manager can't know the leader.
    pub fn leader(&self) -> Result<Option<Leader>, ValidateError> {
        Ok(self.locks.holder(self.key)?.map(Leader::from))
    }

    /// Like [`leader`](Self::leader), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn leader_async(&self) -> Result<Option<Leader>, ValidateError> {
        Ok(self.locks.holder_async(self.key).await?.map(Leader::from))
    }

    /// Ends the leadership of the current leader, and returns that leader, or `None` if there was
    /// none.
    ///
    /// This is an unclean end: a [lock-delay](Campaign::lock_delay) of the leader begins.
    /// [`LockManager::revoke`] does the same, but observers may then learn of it up to a second
    /// later.
    ///
    /// # Errors
    ///
    /// Those of [`LockManager::revoke`], except `NotHeld`.
    pub fn depose(&self) -> Result<Option<Leader>, RevokeError> {
        self.deposed(self.locks.revoke(self.key))
    }

    /// Like [`depose`](Self::depose), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn depose_async(&self) -> Result<Option<Leader>, RevokeError> {
        self.deposed(self.locks.revoke_async(self.key).await)
    }

    fn deposed(&self, revoked: Result<Holder, RevokeError>) -> Result<Option<Leader>, RevokeError> {
        self.announce();
        match revoked {
            Err(RevokeError::NotHeld) => Ok(None),
            revoked => Ok(Some(revoked?.into())),
        }
    }

    /// Makes all observers read the leader again. Must come after the change.
    fn announce(&self) {
        // Its observers watch the key itself.
        if self.locks.engine().coordinator().is_some() {
            return;
        }
        // Without observers, there is no lease to revoke.
        let _ = self.locks.revoke(self.watched);
    }

    /// Returns the key that the leader holds.
    #[must_use]
    pub fn key(&self) -> Key {
        self.key
    }
}

/// Makes all observers read the leader again when it is dropped. The drop of another field changes
/// the leadership, so that field has to come before this one.
struct Announcer(Election);

impl Drop for Announcer {
    fn drop(&mut self) {
        self.0.announce();
    }
}

/// A pending campaign, made by [`Election::campaign`]: a future that resolves to the
/// [`Leadership`].
///
/// The future works on every async runtime. It joins the queue at the first poll, or
/// when one of the blocking methods is called.
///
/// # Errors
///
/// Those of [`LockManager::acquire`].
///
/// # Cancel safety
///
/// May be dropped at any time. The campaign then leaves the queue. If the election
/// was won meanwhile, the next candidate leads.
#[must_use = "a campaign does nothing until it is awaited or waited for"]
pub struct Campaign {
    acquire: Acquire<'static>,
    ttl: Duration,
    /// The campaign may have been won without being polled since. Observers then see it lead, and
    /// its drop passes the leadership on.
    announcer: Announcer,
}

/// # Waiting and trying
impl Campaign {
    /// Blocks the thread until the election is won.
    ///
    /// # Errors
    ///
    /// See [`Campaign`].
    pub fn wait(self) -> Result<Leadership, AcquireError> {
        let lease = self.acquire.wait_slow(None);
        Leadership::new(lease, &self.announcer.0, self.ttl)
    }

    /// Blocks the thread until the election is won, for up to `timeout` of real time.
    ///
    /// At the timeout the campaign leaves the queue.
    ///
    /// # Errors
    ///
    /// Those of [`Campaign`], and [`AcquireError::TimedOut`].
    pub fn wait_timeout(self, timeout: Duration) -> Result<Leadership, AcquireError> {
        let lease = self.acquire.wait_slow(Some(timeout));
        Leadership::new(lease, &self.announcer.0, self.ttl)
    }

    /// Like [`wait_timeout`](Self::wait_timeout), until `deadline` in real time.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn wait_until(self, deadline: Instant) -> Result<Leadership, AcquireError> {
        self.wait_timeout(deadline.saturating_duration_since(Instant::now()))
    }

    /// Blocks the thread for up to `timeout` of real time, and stays in the queue at the timeout;
    /// see [`Acquire::wait_for`].
    ///
    /// The election may be won between two calls. Observers then see this candidate lead, so call
    /// again within the TTL.
    ///
    /// # Errors
    ///
    /// Those of [`wait_timeout`](Self::wait_timeout). Once a call has returned the leadership or
    /// another error, every later call returns `TimedOut` at once.
    pub fn wait_for(&mut self, timeout: Duration) -> Result<Leadership, AcquireError> {
        match self.acquire.wait_for(timeout) {
            Err(AcquireError::TimedOut) => Err(AcquireError::TimedOut),
            lease => self.resolve(lease),
        }
    }

    /// The answer of a campaign that its caller may keep for long. So observers can't wait for its
    /// drop.
    fn resolve(
        &self,
        lease: Result<Lease<'static>, AcquireError>,
    ) -> Result<Leadership, AcquireError> {
        let election = &self.announcer.0;
        election.announce();
        Leadership::new(lease, election, self.ttl)
    }

    /// Wins the election now, or returns why that is not possible. Never waits.
    ///
    /// # Errors
    ///
    /// [`AcquireError::Held`] if there is a leader, with its owner and its remaining time.
    /// [`AcquireError::Delayed`] if a lock-delay still runs. The others are those of [`Campaign`].
    pub fn try_now(self) -> Result<Leadership, AcquireError> {
        let lease = self.acquire.try_now_slow();
        Leadership::new(lease, &self.announcer.0, self.ttl)
    }

    /// Like [`try_now`](Self::try_now), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn try_async(self) -> Result<Leadership, AcquireError> {
        let lease = self.acquire.try_async().await;
        Leadership::new(lease, &self.announcer.0, self.ttl)
    }
}

/// # Options of the leadership
impl Campaign {
    /// Makes the manager keep the leadership alive until it is resigned, or has lasted for
    /// `max_hold`; see [`Acquire::auto_renew`].
    ///
    /// The manager can't know whether the leader still works. A leader that hangs stays the leader
    /// until `max_hold` is over.
    pub fn auto_renew(self, max_hold: Duration) -> Self {
        let acquire = self.acquire.auto_renew(max_hold);
        Self { acquire, ..self }
    }

    /// Gives the candidate a value, such as its address; see [`Acquire::value`].
    ///
    /// From the moment at which it leads, [`Election::leader`] and observers return that value, and
    /// so does the refusal of another candidate's try.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::LockManager;
    /// use tenure::recipes::Election;
    ///
    /// let election = Election::new(&LockManager::new(), "indexer");
    /// let campaign = election.campaign(1, Duration::from_secs(5));
    /// let leadership = campaign.value("10.0.0.1:80").wait()?;
    /// let mut observer = election.observe();
    /// assert_eq!(observer.wait()?.and_then(|leader| leader.value), Some("10.0.0.1:80".into()));
    /// leadership.set_value("10.0.0.1:81")?;
    /// assert_eq!(observer.wait()?.and_then(|leader| leader.value), Some("10.0.0.1:81".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn value(self, value: impl Into<Value>) -> Self {
        let acquire = self.acquire.value(value);
        Self { acquire, ..self }
    }

    /// Sets how long there is no leader after a leadership that ends uncleanly; see
    /// [`Acquire::lock_delay`].
    pub fn lock_delay(self, delay: Duration) -> Self {
        let acquire = self.acquire.lock_delay(delay);
        Self { acquire, ..self }
    }
}

impl Future for Campaign {
    type Output = Result<Leadership, AcquireError>;

    /// Polls the campaign. Does not panic: after it has resolved, it stays pending.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let lease = self.acquire.poll_lease_slow(context);
        lease.map(|lease| self.resolve(lease))
    }
}

impl fmt::Debug for Campaign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Campaign")
            .field("acquire", &self.acquire)
            .finish_non_exhaustive()
    }
}

/// The leadership, as a guard: dropping it resigns.
///
/// The guard does not prove that the leadership is still in force. A leader that was paused for
/// longer than its TTL has a successor, and both may be at work. So pass the fencing
/// [`token`](Self::token) along with every write, to a resource that rejects old tokens
/// ([`Fenced`](crate::Fenced)).
#[must_use = "dropping the leadership resigns"]
pub struct Leadership {
    lease: Lease<'static>,
    ttl: Duration,
    /// After the lease, so that observers are notified once that is released.
    announcer: Announcer,
}

impl Leadership {
    fn new(
        lease: Result<Lease<'static>, AcquireError>,
        election: &Election,
        ttl: Duration,
    ) -> Result<Self, AcquireError> {
        Ok(Self {
            lease: lease?,
            ttl,
            announcer: Announcer(election.clone()),
        })
    }
}

/// # The leader
impl Leadership {
    /// Returns the fencing token of this leadership, which is higher than those of all earlier
    /// leaderships.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.lease.token()
    }

    /// Returns the owner that leads.
    #[must_use]
    pub fn owner(&self) -> OwnerId {
        self.lease.owner()
    }

    /// Replaces the leader's [value](Campaign::value), and wakes the observers. An empty value
    /// removes it. This is the `Proclaim` of etcd.
    ///
    /// # Errors
    ///
    /// Those of [`Lease::set_value`]: [`RenewError::Expired`] if the leadership is over.
    pub fn set_value(&self, value: impl Into<Value>) -> Result<(), RenewError> {
        self.lease.set_value(value)?;
        self.announcer.0.announce();
        Ok(())
    }

    /// Like [`set_value`](Self::set_value), for a task.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn set_value_async(&self, value: impl Into<Value>) -> Result<(), RenewError> {
        self.lease.set_value_async(value).await?;
        self.announcer.0.announce();
        Ok(())
    }
}

/// # Keeping it, and resigning
impl Leadership {
    /// Makes the leadership last for the campaign's TTL from now, and returns its deadline.
    ///
    /// Never shortens the leadership. Call it at least three times in a TTL. Costs a lookup and
    /// a [`Lease::renew`].
    ///
    /// The manager's [authority](crate::reservation) bounds the deadline as it does
    /// [that of a lease](crate::Lease::deadline).
    ///
    /// # Errors
    ///
    /// [`RenewError::Expired`] if the leadership is over. Stop leading, and campaign again.
    ///
    /// On a coordinating node, [`RenewError::Unanswered`] after a third of the TTL, as during a
    /// failover. The leadership lasts until its deadline, and a late answer still extends it. So go
    /// on, until [`lost`](Self::lost) resolves.
    pub fn keep_alive(&self) -> Result<Timestamp, RenewError> {
        self.renew(self.ttl)
    }

    /// Like [`keep_alive`](Self::keep_alive), for a task on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn keep_alive_async(&self) -> Result<Timestamp, RenewError> {
        if self.lease.is_coordinated() {
            return self.lease.renew_async(self.ttl).await;
        }
        self.keep_alive()
    }

    /// Makes the leadership last for `ttl` from now, like [`keep_alive`](Self::keep_alive) with
    /// another TTL.
    ///
    /// # Errors
    ///
    /// Those of [`Lease::renew`].
    pub fn renew(&self, ttl: Duration) -> Result<Timestamp, RenewError> {
        if !self.is_owned() && self.lease.is_live() {
            let token = self.token();
            return Err(RenewError::Expired { token });
        }
        self.lease.renew(ttl)
    }

    /// Resigns: the next candidate in the queue leads, if there is one.
    ///
    /// Dropping the guard does the same, but does not return whether the leadership was still in
    /// force.
    ///
    /// # Errors
    ///
    /// [`ReleaseError::Expired`] if the leadership was over before. There may have been another
    /// leader since the deadline, so check what was done since then.
    pub fn resign(mut self) -> Result<(), ReleaseError> {
        self.lease.release_lock(false)
    }

    /// Like [`resign`](Self::resign), for a task on a
    /// [coordinating](crate::node::NodeBuilder::coordinating) node.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub async fn resign_async(mut self) -> Result<(), ReleaseError> {
        self.lease.release_lock_async().await
    }
}

/// # Whether it still leads
impl Leadership {
    /// Returns `true` if the leadership is in force. The answer may be out of date as soon as it is
    /// returned; see [`Leadership`].
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.lease.is_live() && self.is_owned()
    }

    /// False after a transfer. A coordinator counts that as a loss by itself.
    fn is_owned(&self) -> bool {
        self.lease.is_coordinated() || self.lease.owned_until().is_some()
    }

    /// Returns how long the leadership still lasts, or zero if it is over.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        if self.is_owned() {
            self.lease.remaining()
        } else {
            Duration::ZERO
        }
    }

    /// Returns the deadline of the leadership on the manager's clock: when it ends unless it is
    /// kept alive, or when it ended.
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        self.lease.deadline()
    }

    /// Returns a future that resolves when the leadership is over, to the way in which it ended;
    /// see [`Lease::lost`]. A transfer counts as [`Revoked`](crate::Loss::Revoked).
    pub fn lost(&self) -> Lost {
        self.lease.lost()
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        // An error says that the leadership is over already.
        let _ = self.lease.release_lock(true);
    }
}

impl fmt::Debug for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leadership")
            .field("lease", &self.lease)
            .finish_non_exhaustive()
    }
}
