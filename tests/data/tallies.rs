//! The reentrant leases of d0c58f8f have tallies: only their coordinator knew all their holds.
//! Those of 62ec134f have shields.

use tenure::node::{Export, Node};
use tenure::{FencingToken, LockManager, ManualClock, ReleaseError};

use crate::holders::{SECOND, Setup, Told, V0_3, V0_4, setups_of};
use crate::{bytes, token};

const NAME: &str = "remote/entries";

/// A node with the stored locks after a further move, a client of it, and the lease's token.
fn open(setup: &Setup, clock: &ManualClock) -> (Node, Node, FencingToken) {
    let stored = Export::from_bytes(&bytes(&setup.file(".export"))).unwrap();
    let first = setup.node(clock);
    first.import(&stored, 5).unwrap();
    first.freeze(&setup.span).unwrap();
    let moved = first.export(&setup.span, 6).unwrap().to_bytes();
    let server = setup.node(clock);
    server
        .import(&Export::from_bytes(&moved).unwrap(), 6)
        .unwrap();

    let locks = LockManager::builder().clock(clock.clone()).driver(false);
    let client = setup.builder(locks).coordinating().build().unwrap();
    let receiver = server.clone();
    client.forward_with(SECOND, move |call| {
        let request = call.bytes().to_vec();
        let answer = move |answer: Vec<u8>| call.answer(&answer).unwrap();
        receiver.receive_with(&request, answer).unwrap();
    });
    let told = Told::read(&setup.file("-export"));
    (server, client, token(told.numbers[NAME]))
}

/// Under `Caller`, a name alone has no shard.
fn setups(release: &'static str) -> impl Iterator<Item = Setup> {
    setups_of(release)
        .into_iter()
        .filter(|setup| setup.name != "caller")
}

/// I1
#[test]
fn no_release_by_token_ends_a_lease_with_a_tally_but_its_deadline_does() {
    for setup in setups(V0_3) {
        let clock = ManualClock::new();
        let (server, client, token) = open(&setup, &clock);
        for node in [&server, &client].into_iter().cycle().take(10) {
            node.release(NAME, token).unwrap();
            node.validate(NAME, token).unwrap();
        }
        client.set_ttl(NAME, token, SECOND).unwrap();
        clock.advance(2 * SECOND);
        for node in [&server, &client] {
            let late = node.release(NAME, token);
            assert_eq!(late, Err(ReleaseError::Expired { token }));
        }
        assert!(server.try_acquire(NAME, 99, SECOND).unwrap().token() > token);
    }
}

#[test]
fn a_lease_with_a_shield_ends_with_its_last_hold() {
    for setup in setups(V0_4) {
        let (server, client, token) = open(&setup, &ManualClock::new());
        for node in [&server, &client] {
            node.validate(NAME, token).unwrap();
            node.release(NAME, token).unwrap();
        }
        assert_eq!(server.local_holder(NAME), Ok(None));
    }
}
