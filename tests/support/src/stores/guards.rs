//! Members with the default options, and their guards, whose locks move to another member.

use std::time::Duration;

use tenure::node::cluster::{Cluster, ClusterBuilder, Memory, Store};
use tenure::{AcquireError, Lease, Mode};

use super::switch::Switch;
use super::{Fixture, LONG, SLOTS, coordinator, done, eventually, loads};

/// Members of one store, which call each other within this process.
pub struct Members<'f, F> {
    fixture: &'f F,
    calls: Memory,
}

impl<'f, F: Fixture> Members<'f, F> {
    pub fn on(fixture: &'f F) -> Self {
        let calls = Memory::new();
        Self { fixture, calls }
    }

    pub fn builder(&self, address: &str) -> ClusterBuilder {
        self.switched(address, &Switch::default())
    }

    pub fn switched(&self, address: &str, switch: &Switch) -> ClusterBuilder {
        coordinator(switch.wire_with(self.fixture.store(), &self.calls), address)
    }

    /// A member that serves all of so many shards.
    fn first(&self, shards: u32) -> Cluster {
        let first = done(self.builder("a").shards(shards).join());
        done(first.served());
        first
    }

    /// A member that has taken half of the shards.
    fn second(&self) -> Cluster {
        let second = done(self.builder("b").join());
        assert_eq!(loads(&second).len(), 2);
        second
    }
}

fn leases(member: &Cluster, count: u64) -> Vec<Lease<'_>> {
    let take = |key| member.node().try_acquire(key, key, LONG).unwrap();
    (0..count).map(take).collect()
}

fn count_locks(members: &[&Cluster]) -> usize {
    members.iter().map(|member| member.node().len()).sum()
}

fn are_free(member: &Cluster, count: u64) -> bool {
    (0..count).all(|key| member.node().holder(key) == Ok(None))
}

pub fn a_commit_after_a_rebalance_frees_all_keys(fixture: &impl Fixture) {
    let members = Members::on(fixture);
    let a = members.first(8);
    let mut transaction = a.node().transaction(1, LONG);
    let keys = (0..2_000_u64).map(|key| (key, Mode::Exclusive));
    transaction.lock_all(keys).wait().unwrap();
    let b = members.second();
    assert!(!b.node().is_empty());
    transaction.keep_alive().unwrap();
    transaction.prepare().unwrap();
    transaction.commit().unwrap();
    // The first member closes its frozen shards once it has read that they have arrived.
    done(a.served());
    assert_eq!(count_locks(&[&a, &b]), 0);
}

pub fn a_guard_renews_releases_and_drops_its_lease_after_a_rebalance(fixture: &impl Fixture) {
    let members = Members::on(fixture);
    let a = members.first(8);
    let mut leases = leases(&a, 20);
    let b = members.second();
    for (key, lease) in (0_u64..).zip(&leases) {
        assert!(lease.is_live());
        lease.renew(10 * LONG).unwrap();
        let mut refusals = [&a, &b]
            .into_iter()
            .map(|member| member.node().try_acquire(key, 99, LONG).unwrap_err());
        assert!(refusals.any(
            |refusal| matches!(refusal, AcquireError::Held { remaining, .. } if remaining > LONG)
        ));
    }
    for lease in leases.drain(..10) {
        lease.release().unwrap();
    }
    assert!(are_free(&b, 10));
    drop(leases);
    eventually(|| are_free(&b, 20).then_some(()));
}

pub fn a_heartbeat_prolongs_the_leases_of_a_session_that_have_moved(fixture: &impl Fixture) {
    let members = Members::on(fixture);
    let a = members.first(1);
    let session = a.node().session(1, LONG / 2).unwrap();
    let token = session.acquire("key").try_now().unwrap().detach();
    let b = done(members.builder("b").join());
    done(a.move_shard(0..SLOTS, "b"));
    let deadline = || b.node().validate("key", token).unwrap().deadline;
    let later = deadline().saturating_add(Duration::from_millis(50));
    eventually(|| {
        session.keep_alive().unwrap();
        (deadline() > later).then_some(())
    });
    drop(session);
    eventually(|| (b.node().local_holder("key") == Ok(None)).then_some(()));
}

pub fn guards_work_on_a_member_that_has_left(fixture: &impl Fixture) {
    let members = Members::on(fixture);
    let a = members.first(8);
    let mut leases = leases(&a, 10);
    let mut transaction = a.node().transaction(1, LONG);
    for key in 10..20_u64 {
        transaction.try_lock(key, Mode::Exclusive).unwrap();
    }
    let b = members.second();
    leases.drain(..5).for_each(drop);
    done(a.leave());
    assert!(are_free(&b, 5));

    transaction.commit().unwrap();
    drop(leases);
    eventually(|| are_free(&b, 20).then_some(()));
    done(b.served());
    assert_eq!(b.routes().members().len(), 1);
}

/// I1. Nothing that the member does after the grant reaches the store.
pub fn a_lease_outlives_the_member_that_has_just_granted_it(fixture: &impl Fixture) {
    let (members, switch, store) = (Members::on(fixture), Switch::default(), fixture.store());
    let a = done(members.switched("a", &switch).shards(1).join());
    let session = store.read(0).unwrap().sessions[0];
    let b = done(members.builder("b").join());
    let token = a.node().try_acquire("key", 1, LONG).unwrap().detach();
    switch.cut_off();
    drop(a);
    // As if its term had passed.
    store.close_session(session).unwrap();
    let refusal = b.node().try_acquire("key", 2, LONG).unwrap_err();
    assert!(matches!(refusal, AcquireError::Held { token: held, .. } if held == token));
}
