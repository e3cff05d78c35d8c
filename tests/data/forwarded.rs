//! Forwarded calls and answers of format 1 under each routing, as 8bd0bbba and d0c58f8f wrote them.
//!
//! During an upgrade, a node gets the calls of older nodes, and their answers to its own.

use std::ops::Range;
use std::sync::mpsc;
use std::time::Duration;

use serde::Deserialize;
use siphasher::sip::SipHasher24;
use tenure::node::{Export, Node};
use tenure::{ManualClock, Mode, OwnerId, RenewError, TransactionError};
use tenure_test_support::task::Task;

use crate::holders::{SECOND, Setup, id, setups};
use crate::{bytes, json};

const TTL: Duration = Duration::from_secs(60);
/// Where a call and its answer name the caller's node and the number of the call.
const CALLER: Range<usize> = 28..44;
/// The start of an answer, up to its verdict: held, over, aborted, or none yet.
const VERDICT: Range<usize> = 0..45;
const CHECKSUM_BYTES: usize = 8;

#[derive(Deserialize)]
struct Exchange {
    /// What the holder did.
    action: String,
    call: String,
    answer: String,
    /// The answer of a node without the shard.
    misrouted: String,
    /// The locks after the call, by owner, with their remaining seconds.
    locks: Vec<(OwnerId, Mode, u64)>,
}

fn exchanges(setup: &Setup) -> Vec<Exchange> {
    serde_json::from_value(json(&setup.file("-forwarded.json"))).unwrap()
}

fn decode(digits: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn import(setup: &Setup, kind: &str, clock: &ManualClock) -> Node {
    let bytes = bytes(&setup.file(&format!("-forwarded.{kind}")));
    let (node, export) = (setup.node(clock), Export::from_bytes(&bytes).unwrap());
    node.import(&export, export.epoch()).unwrap();
    node
}

/// The old node has to understand the answer, so it has the old format and the old verdict.
#[track_caller]
fn assert_answers(node: &Node, exchange: &Exchange, expected: &str) {
    let answer = node.receive(&decode(&exchange.call)).unwrap().unwrap();
    assert_eq!(
        answer[VERDICT],
        decode(expected)[VERDICT],
        "{}",
        exchange.action
    );
}

fn assert_locks(node: &Node, exchange: &Exchange) {
    let mut locks: Vec<_> = (node.iter())
        .map(|lock| (lock.owner, lock.mode, lock.remaining.as_secs()))
        .collect();
    assert_eq!(locks.len(), exchange.locks.len(), "{}", exchange.action);
    for lock in &exchange.locks {
        let found = locks.iter().position(|found| found == lock);
        locks.swap_remove(found.unwrap_or_else(|| panic!("{}: {lock:?}", exchange.action)));
    }
}

#[test]
fn the_calls_of_an_old_node_are_carried_out() {
    for setup in setups() {
        let clock = ManualClock::new();
        let (node, stranger) = (import(&setup, "export", &clock), setup.node(&clock));
        let shard = node.shard(&setup.span);
        clock.advance(10 * SECOND);
        shard.revoke("revoked").unwrap();
        let older = shard.transaction_by_id(id(12), TTL).with_age(1);
        older.lock("fought for", Mode::Exclusive).wait().unwrap();

        // An action has a call for each lock. The first one of a commit ends all in its shard.
        for calls in exchanges(&setup).chunk_by(|one, next| one.action == next.action) {
            for exchange in calls {
                assert_answers(&stranger, exchange, &exchange.misrouted);
                assert_answers(&node, exchange, &exchange.answer);
            }
            assert_locks(&node, calls.last().unwrap());
        }
        // Their guards were dropped in a panic.
        for name in ["panic", "session/panic"] {
            assert!(shard.lift_delay(name).is_ok(), "{name}");
        }
    }
}

/// An export has the receipts of releases.
#[test]
fn a_release_that_is_repeated_after_a_further_move_is_confirmed_and_frees_nothing() {
    for setup in setups() {
        let node = import(&setup, "later.export", &ManualClock::new());
        let exchanges = exchanges(&setup);
        for action in ["release a lease", "release an entry"] {
            let release = exchanges.iter().find(|it| it.action == action).unwrap();
            assert_answers(&node, release, &release.answer);
            assert_locks(&node, exchanges.last().unwrap());
        }
    }
}

#[test]
fn the_answers_of_an_old_node_reach_the_holders() {
    for setup in setups() {
        let (node, exchanges) = (setup.node(&ManualClock::new()), exchanges(&setup));
        let (network, calls) = mpsc::channel();
        node.forward_with(TTL, move |call| {
            _ = network.send(call.into_bytes());
        });
        node.open(&setup.span, 1).unwrap();
        let shard = node.shard(&setup.span);
        let lease = shard.try_acquire("plain", 1, TTL).unwrap();
        let part = shard.transaction_by_id(id(10), TTL);
        part.try_lock("fought for", Mode::Exclusive).unwrap();
        node.freeze(&setup.span).unwrap();
        node.export(&setup.span, 2).unwrap();
        node.close(&setup.span).unwrap();

        let of = |action: &str| exchanges.iter().find(|it| it.action == action).unwrap();
        // Addresses an old answer to a call of this node.
        let answer = |call: &[u8], old: &str| {
            let mut answer = decode(old);
            answer.truncate(answer.len() - CHECKSUM_BYTES);
            answer[CALLER].copy_from_slice(&call[CALLER]);
            answer.extend(SipHasher24::new().hash(&answer).to_le_bytes());
            assert_eq!(node.receive(&answer), Ok(None));
        };
        let last_call = || calls.try_iter().last().unwrap();

        let mut renewal = Task::pending(lease.renew_async(90 * SECOND));
        let call = last_call();
        answer(&call, &of("renew a lease").misrouted);
        assert!(renewal.poll().is_none());
        answer(&call, &of("renew a lease").answer);
        assert_eq!(renewal.granted(), node.now().saturating_add(90 * SECOND));

        let mut renewal = Task::pending(lease.renew_async(TTL));
        answer(&last_call(), &of("renew a revoked lease").answer);
        let token = lease.token();
        assert_eq!(renewal.poll(), Some(Err(RenewError::Expired { token })));

        let mut heartbeat = Task::pending(part.keep_alive());
        answer(&last_call(), &of("keep a wounded part alive").answer);
        let by = Some(OwnerId(12));
        assert_eq!(
            heartbeat.poll(),
            Some(Err(TransactionError::Aborted { by }))
        );
    }
}
