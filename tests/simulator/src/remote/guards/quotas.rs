//! The callers of a semaphore at each position. They take several permits with a value, give some
//! back, replace the value, and lower the limit.
//!
//! 1. The permits that callers count on never exceed the limit (I1).
//! 2. A lower limit counts for the requests that follow it, also after the key was free.
//! 3. A query lists each lease that is counted on. It has the permits and the value of the last
//!    change that was acknowledged before the query, or of a later one.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use tenure::{AcquireError, Holder, Lease};

use super::Guards;
use crate::remote::client::race;
use crate::remote::holders::{POSITIONS, Tick};
use crate::remote::plan::duration;

const LIMIT: u32 = 6;
const LOWER_LIMIT: u32 = 3;

/// What the callers of one semaphore count on.
#[derive(Default)]
pub(in crate::remote) struct Quota {
    /// By owner.
    claims: BTreeMap<u64, Claim>,
    /// The tick at which the lower limit was first acknowledged.
    lowered: Option<Tick>,
}

#[derive(Clone, Debug)]
struct Claim {
    asked: Tick,
    until: Tick,
    /// From those that it counts on, up to those that its lease may still have.
    permits: RangeInclusive<u32>,
    /// The versions of its value: the last one that was acknowledged, and the last one sent.
    versions: RangeInclusive<u32>,
}

impl Guards {
    /// Takes permits until the faults stop. Some holders are cancelled, at any point.
    pub(in crate::remote) async fn use_quotas(self) {
        let client = &self.client;
        while !client.shared.is_calm.get() {
            let owner = client.shared.next_serial();
            let at = client.below(client.setting.positions.min(2)) * (POSITIONS - 1);
            let cancellation = async {
                let (early, late) = (client.below(30) as Tick, 3 * client.setting.ttl);
                client.sleep(client.pick(&[early, late, late])).await;
                None
            };
            race(self.hold_permits(owner, at), cancellation).await;
            client.shared.quotas.borrow_mut()[at].claims.remove(&owner);
            race(self.query_quota(at), async { client.sleep(20).await }).await;
            client.sleep(1).await;
        }
    }

    async fn hold_permits(&self, owner: u64, at: usize) -> Option<()> {
        let (client, node) = (&self.client, &self.server.node);
        let key = &self.server.quotas[at];
        let (count, asked) = (client.pick(&[1, 1, 2, 3, 5]), client.shared.now());
        let request = node.acquire(key, owner, duration(client.setting.ttl));
        let lease = match request.permits(count, LIMIT).value("0").await {
            Ok(lease) => lease,
            Err(AcquireError::PermitCount { of, .. }) if of == LOWER_LIMIT && count > of => {
                self.note("request above a set limit");
                return None;
            }
            Err(error) => {
                self.judge(owner, &error, error.remedy(), 0);
                return None;
            }
        };
        let claim = Claim {
            asked,
            until: self.server.tick_of(lease.deadline()),
            permits: count..=count,
            versions: 0..=0,
        };
        self.mention(owner, &("has permits", at, &claim));
        (client.shared.quotas.borrow_mut()[at].claims).insert(owner, claim);
        self.check_limit(at);
        for _ in 0..client.pick(&[1, 3, 6]) {
            client.sleep(client.pick(&[3, 20])).await;
            self.change_permits(owner, at, &lease).await?;
        }
        client.shared.quotas.borrow_mut()[at].claims.remove(&owner);
        lease.release_async().await.ok()
    }

    /// `None` after an error: a change without an answer may still overtake a later one.
    async fn change_permits(&self, owner: u64, at: usize, lease: &Lease<'_>) -> Option<()> {
        let shared = &self.client.shared;
        let change = |change: &dyn Fn(&mut Claim)| {
            let quota = &mut shared.quotas.borrow_mut()[at];
            let claim = quota.claims.get_mut(&owner).expect("it counts on it");
            change(claim);
            self.mention(owner, &claim);
            claim.clone()
        };
        let before = change(&|_| {});
        let judge = |error: tenure::RenewError| {
            self.judge(owner, &error, error.remedy(), before.until);
        };
        match self.client.below(6) {
            0 | 1 => {
                let kept = before.permits.start().div_ceil(2);
                change(&|claim| claim.permits = kept..=*claim.permits.end());
                lease.keep_permits_async(kept).await.map_err(judge).ok()?;
                change(&|claim| claim.permits = kept..=kept);
                self.note("permits given back");
            }
            2 | 3 => {
                let version = before.versions.end() + 1;
                change(&|claim| claim.versions = version - 1..=version);
                let set = lease.set_value_async(version.to_string()).await;
                set.map_err(judge).ok()?;
                change(&|claim| claim.versions = version..=version);
                self.note("new value");
            }
            // It stays, so it must not come too early.
            4 if self.client.below(4) == 0 => {
                let node = &self.server.node;
                let set = node.set_limit_async(&self.server.quotas[at], LOWER_LIMIT);
                let judge = |error: tenure::LimitError| {
                    self.judge(owner, &error, error.remedy(), before.until);
                };
                set.await.map_err(judge).ok()?;
                (shared.quotas.borrow_mut()[at].lowered).get_or_insert(shared.now());
            }
            _ => {
                let renewed = lease.renew_async(duration(self.client.setting.ttl)).await;
                let until = self.server.tick_of(renewed.map_err(judge).ok()?);
                change(&|claim| claim.until = claim.until.max(until));
                self.check_limit(at);
            }
        }
        Some(())
    }

    /// The claims that are in force.
    fn claims(&self, at: usize) -> BTreeMap<u64, Claim> {
        let shared = &self.client.shared;
        let mut claims = shared.quotas.borrow()[at].claims.clone();
        claims.retain(|_, claim| claim.until > shared.now());
        claims
    }

    /// Rules 1 and 2.
    fn check_limit(&self, at: usize) {
        let claims = self.claims(at);
        let lowered = self.client.shared.quotas.borrow()[at].lowered;
        let limit = if lowered.is_some_and(|tick| claims.values().any(|own| own.asked > tick)) {
            self.note("grant under a set limit");
            LOWER_LIMIT
        } else {
            LIMIT
        };
        if claims.values().map(|own| own.permits.start()).sum::<u32>() > limit {
            self.fail(&format!("more than {limit} permits (I1): {claims:?}"));
        }
    }

    /// Rule 3.
    async fn query_quota(&self, at: usize) {
        let before = self.claims(at);
        let query = self.server.node.holders_async(&self.server.quotas[at]);
        let Ok(holders) = query.await else {
            return;
        };
        for (owner, after) in self.claims(at) {
            let Some(before) = before.get(&owner) else {
                continue;
            };
            let permits = *after.permits.start()..=*before.permits.end();
            let versions = *before.versions.start()..=*after.versions.end();
            let is_right = |holder: &Holder| {
                let text = holder.value.as_ref().and_then(|value| value.as_str());
                let version = text.and_then(|text| text.parse().ok());
                holder.owner.0 == owner
                    && permits.contains(&holder.permits)
                    && version.is_some_and(|version| versions.contains(&version))
            };
            if !holders.iter().any(is_right) {
                self.fail(&format!(
                    "a query misses {before:?} of {owner}: {holders:?}"
                ));
            }
            self.note("query with values");
        }
    }
}
