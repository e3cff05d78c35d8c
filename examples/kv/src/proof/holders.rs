//! Takes random locks during the kills, and records them for the checker.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tenure::{FencingToken, Mode, Transaction};
use tokio::time::{sleep, timeout};

use super::checker::Holding;
use super::cluster::AREAS;
use crate::client::Client;
use crate::protocol::{Action, Held, Refusal, SPACE, TTL};

const MODES: [Mode; 3] = [Mode::Exclusive, Mode::Shared, Mode::IntentionExclusive];

pub(super) struct Holder {
    pub(super) client: Client,
    /// Tests the checker: a transaction's locks and their end count as durable without a wait.
    pub(super) is_broken: bool,
}

/// A lock that is about to be asked for.
struct Wanted {
    covers: Vec<String>,
    /// Set for a range.
    last: Option<String>,
    mode: Mode,
    asked: Instant,
}

impl Wanted {
    fn random(area: &str, is_range: bool, mode: Mode) -> Self {
        let first = fastrand::u8(..8);
        let last = first + if is_range { fastrand::u8(..3) } else { 0 };
        let kind = if is_range { "r" } else { "k" };
        let name = |position| format!("{area}{kind}{position}");
        Self {
            covers: (first..=last).map(name).collect(),
            last: is_range.then(|| name(last)),
            mode,
            asked: Instant::now(),
        }
    }

    fn acknowledge(self, token: FencingToken) -> Holding {
        Holding {
            covers: self.covers,
            mode: self.mode,
            lock: Held {
                last: self.last,
                token: token.get(),
            },
            asked: self.asked,
            acknowledged: Instant::now(),
            until: self.asked + TTL,
            is_lost: false,
            is_revived: false,
        }
    }
}

pub(super) async fn pause(most: u64) {
    sleep(Duration::from_millis(fastrand::u64(..=most))).await;
}

/// `None` for a refusal that a rival or a crash explains.
pub(super) fn unless_refused<T>(result: Result<T, impl Into<Refusal>>) -> Result<Option<T>> {
    match result.map_err(Into::into) {
        Ok(value) => Ok(Some(value)),
        Err(Refusal::Busy | Refusal::Over(_)) => Ok(None),
        Err(refusal) => bail!(refusal),
    }
}

/// Whether a call has found its locks.
fn is_live<T>(result: Result<T, impl Into<Refusal>>) -> Result<bool> {
    match result.map_err(Into::into) {
        Ok(_) => Ok(true),
        Err(Refusal::Over(_)) => Ok(false),
        Err(refusal) => bail!(refusal),
    }
}

impl Holder {
    /// Takes a lease, or the locks of a transaction in up to three shards. Holds them, checks them,
    /// and releases them.
    pub(super) async fn hold(&self) -> Result<Vec<Holding>> {
        if fastrand::u8(..3) == 0 {
            self.hold_lease().await
        } else {
            self.hold_transaction().await
        }
    }

    /// Asks the leader, and not the guard: the guard is under test too.
    pub(super) async fn validate(&self, holding: &Holding) -> Result<bool> {
        let action = Action::Validate(holding.lock.clone());
        is_live(self.client.call(&holding.covers[0], action).await)
    }

    async fn hold_lease(&self) -> Result<Vec<Holding>> {
        let area = AREAS[fastrand::usize(..AREAS.len())];
        let wanted = Wanted::random(area, false, Mode::Exclusive);
        let request = self.client.locks.acquire(&wanted.covers[0], 1, TTL);
        let Some(lease) = unless_refused(request.try_async().await)? else {
            return Ok(Vec::new());
        };
        let mut locks = vec![wanted.acknowledge(lease.token())];
        self.keep(&mut locks).await?;
        let released = Instant::now();
        locks[0].end(released, is_live(lease.release_async().await)?);
        Ok(locks)
    }

    async fn hold_transaction(&self) -> Result<Vec<Holding>> {
        let mut transaction = self.client.locks.transaction(1, TTL);
        let mut locks = Vec::new();
        let mut areas = fastrand::choose_multiple(AREAS, fastrand::usize(1..=3));
        // In one order, so that no deadlock ends a transaction.
        areas.sort_unstable();
        for area in areas {
            let before = transaction.savepoint();
            let Some(holding) = unless_refused(self.lock(&mut transaction, area).await)? else {
                // A crash may have lost this lock before it was durable. The others have to last.
                transaction.rollback_to(before);
                break;
            };
            locks.push(holding);
        }
        self.keep(&mut locks).await?;
        let is_prepared = is_live(transaction.prepare_async().await)?;
        let released = Instant::now();
        let is_committed = self.is_broken || is_live(transaction.commit_async().await)?;
        for holding in &mut locks {
            holding.end(released, is_prepared && is_committed);
        }
        Ok(locks)
    }

    async fn lock(
        &self,
        transaction: &mut Transaction<'_>,
        area: &str,
    ) -> Result<Holding, Refusal> {
        let mode = MODES[fastrand::usize(..MODES.len())];
        let wanted = Wanted::random(area, fastrand::bool(), mode);
        let key = wanted.covers[0].as_str();
        let space = self.client.locks.space(SPACE);
        let request = async {
            match wanted.last.as_deref() {
                None => transaction.lock(key, mode).await,
                Some(last) => transaction.lock_byte_range(&space, key..=last, mode).await,
            }
        };
        // Some requests are cancelled in a queue or during a failover, and others outlast it.
        let limit = Duration::from_millis(fastrand::u64(..1_000));
        let token = timeout(limit, request).await.map_err(|_| Refusal::Busy)??;
        if !self.is_broken {
            transaction.keep_alive_async().await?;
        }
        Ok(wanted.acknowledge(token))
    }

    async fn keep(&self, locks: &mut [Holding]) -> Result<()> {
        // Some locks are held through several kills.
        pause(if fastrand::u8(..100) == 0 { 2_000 } else { 10 }).await;
        for holding in locks {
            holding.is_lost = !self.validate(holding).await? && Instant::now() < holding.until;
        }
        Ok(())
    }
}
