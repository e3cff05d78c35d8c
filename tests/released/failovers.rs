//! The leases of a new client, while a server of release 0.3.0 and a new one lead in turn.

use std::time::Duration;

use tenure::recipes::ShardPool;
use tenure::{Acquire, AcquireError, Lease, Mode, Node, ReleaseError, ValidateError};

use super::{Outcome, ROUND, System, TTL, new, old};

const KEY: &str = "key";
const OLD: usize = 0;
const NEW: usize = 2;

/// Two old servers and a new one.
fn led_by(leader: usize) -> Outcome<System> {
    let system = System::new(old::server)?;
    system.replace(NEW, new::server()?, OLD)?;
    system.lead(leader)?;
    Ok(system)
}

impl System {
    fn lead(&self, leader: usize) -> Outcome {
        self.elect([leader, 1])
    }

    fn client(&self) -> &Node {
        let node = self.clients[1].node().downcast_ref();
        node.expect("the second client is new")
    }

    fn finish<T>(&self, call: impl IntoFuture<Output = T>) -> T {
        self.run(async { Ok(call.await) }).expect("the call ends")
    }

    fn entry(&self, mode: Mode) -> Acquire<'_> {
        self.client().acquire(KEY, 1, TTL).mode(mode).reentrant()
    }

    /// Detaches a guard, and releases its entry by token.
    fn release_by_token(&self, lease: Lease<'_>) -> Outcome {
        let token = lease.detach();
        Ok(self.finish(self.client().release_async(KEY, token))?)
    }

    fn lets_a_reader_in(&self) -> bool {
        let reader = self.client().acquire(KEY, 2, TTL).shared();
        self.finish(reader.try_async()).is_ok()
    }
}

#[test]
fn a_release_by_token_on_an_old_node_leaves_the_first_entry_to_its_guard() -> Outcome {
    for is_concurrent in [false, true] {
        let system = led_by(NEW)?;
        let (outer, inner) = if is_concurrent {
            // The client finds the leader first, so that the requests keep their order.
            system.finish(system.client().holder_async(KEY))?;
            let [outer, inner] = [Mode::Exclusive, Mode::Shared].map(|mode| system.entry(mode));
            system.finish(async { tokio::try_join!(outer.try_async(), inner.try_async()) })?
        } else {
            let outer = system.finish(system.client().acquire(KEY, 1, TTL))?;
            (outer, system.finish(system.entry(Mode::Shared))?)
        };
        system.lead(OLD)?;
        system.release_by_token(inner)?;
        assert!(!system.lets_a_reader_in(), "I1");
        system.finish(outer.renew_async(TTL))?;
    }
    Ok(())
}

#[test]
fn a_guard_whose_entry_an_old_node_may_end_is_told() -> Outcome {
    // The first entry protects the others only while it is there.
    for first_goes_early in [true, false] {
        let system = led_by(NEW)?;
        let modes = [Mode::Exclusive, Mode::Shared, Mode::Exclusive];
        let [first, reader, writer] = modes.map(|mode| system.finish(system.entry(mode)));
        let (mut first, reader, writer) = (Some(first?), reader?, writer?);
        if let Some(first) = first.take_if(|_| first_goes_early) {
            system.finish(first.release_async())?;
        }
        system.lead(OLD)?;
        let is_safe = || writer.deadline() > system.client().now();
        assert!(!system.lets_a_reader_in() && is_safe());
        reader.detach();
        assert!(!system.lets_a_reader_in());
        if let Some(first) = first {
            system.finish(first.release_async())?;
        }
        assert!(!is_safe(), "I1: any node may release by token now");
    }
    Ok(())
}

#[test]
fn the_release_of_a_reentry_on_an_old_node_finds_that_it_has_expired() -> Outcome {
    let system = led_by(NEW)?;
    let enter = || system.client().acquire(KEY, 1, 50 * ROUND).reentrant();
    let (_outer, inner) = (system.finish(enter())?, system.finish(enter())?);
    for _ in 0..100 {
        let servers = system.servers.borrow();
        for host in servers.iter().chain(&system.clients) {
            host.pass_a_round();
        }
    }
    assert!(system.lets_a_reader_in());
    system.lead(OLD)?;
    let released = system.finish(inner.release_async());
    assert!(matches!(released, Err(ReleaseError::Expired { .. })));
    Ok(())
}

#[test]
fn a_call_on_a_key_is_refused_only_while_an_old_node_has_the_key() -> Outcome {
    let system = led_by(NEW)?;
    let holder = || system.finish(system.client().holder_async(KEY));
    // It meets the old followers first.
    assert_eq!(holder(), Ok(None));
    system.lead(OLD)?;
    assert!(matches!(holder(), Err(ValidateError::NotServed { .. })));
    system.lead(NEW)?;
    assert_eq!(holder(), Ok(None));
    Ok(())
}

#[test]
fn only_its_session_enters_a_lease_whichever_version_has_granted_it() -> Outcome {
    for leader in [OLD, NEW] {
        let system = led_by(leader)?;
        let session = system.client().session(1, TTL)?;
        let outer = system.finish(session.acquire(KEY).reentrant())?;
        system.lead(NEW)?;
        let outside = system.finish(system.entry(Mode::Exclusive).try_async());
        assert!(matches!(outside, Err(AcquireError::Held { .. })));
        let inner = system.finish(session.acquire(KEY).reentrant())?;
        assert_eq!(inner.token(), outer.token());
    }
    Ok(())
}

#[test]
fn a_lease_that_could_enter_no_other_is_upgraded_on_an_old_node() -> Outcome {
    let system = led_by(NEW)?;
    let other = system.finish(system.entry(Mode::Shared))?;
    let session = system.client().session(1, TTL)?;
    let mut lease = system.finish(session.acquire(KEY).shared().reentrant())?;
    system.finish(other.release_async())?;
    system.lead(OLD)?;
    system.finish(lease.upgrade(TTL))?;
    assert!(!system.lets_a_reader_in(), "I1");
    Ok(())
}

#[test]
fn a_member_of_a_pool_lives_through_the_term_of_an_old_node() -> Outcome {
    let system = led_by(NEW)?;
    let pool = ShardPool::new(system.client(), "pool", 4);
    let mut member = system.finish(pool.join_async(1, TTL))?;
    system.finish(member.rebalance_async())?;
    let lost = member.lost();
    system.lead(OLD)?;
    let end = system.client().now().saturating_add(Duration::from_secs(3));
    while system.client().now() < end {
        system.finish(member.keep_alive_async())?;
    }
    assert_eq!(lost.now(), None);
    system.lead(NEW)?;
    let changes = system.finish(member.rebalance_async())?;
    assert_eq!((changes.lost.len(), member.shards().count()), (0, 4));
    Ok(())
}
