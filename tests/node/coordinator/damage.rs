//! A damaged request or reply gets an error, and changes nothing (I11).

use std::pin::pin;

use tenure::FencingToken;
use tenure::Mode::{Exclusive, Shared};
use tenure::node::{Node, ShardError};

use crate::coordinator::timed::Place::Key;
use crate::coordinator::timed::{TTL, Timed};

/// Each truncation, three changes of each byte, and two extensions.
fn damaged(bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut copies = vec![[bytes, &[0]].concat(), bytes.repeat(2)];
    for at in 0..bytes.len() {
        copies.push(bytes[..at].to_vec());
        for bits in [0x01, 0x80, 0xff] {
            let mut copy = bytes.to_vec();
            copy[at] ^= bits;
            copies.push(copy);
        }
    }
    copies
}

fn assert_refused(node: &Node, bytes: &[u8]) {
    let state = || (node.len(), node.waits_for().len());
    let before = state();
    let answer = node.receive(bytes);
    assert!(
        matches!(
            answer,
            Err(ShardError::BadMessage { .. } | ShardError::OtherProtocol)
        ),
        "{answer:?}"
    );
    let received = node.receive_with(bytes, |_| panic!("it replies"));
    assert!(received.is_err());
    assert_eq!(state(), before);
}

/// Makes each kind of call, and returns the tokens.
async fn each_call(node: &Node) -> Vec<FencingToken> {
    let mut transaction = node.transaction(1, TTL).with_age(5);
    let keys = [("a", Shared), ("k: a key with a long name", Exclusive)];
    let mut tokens = transaction.lock_all(keys).await.unwrap();
    let savepoint = transaction.savepoint();
    tokens.push(transaction.lock("a", Exclusive).await.unwrap());
    transaction.rollback_to(savepoint);
    transaction
        .lock("x", Exclusive)
        .try_async()
        .await
        .unwrap_err();
    tokens.push(
        transaction
            .lock_byte_range(&node.space("names"), "b".."m", Shared)
            .await
            .unwrap(),
    );
    transaction.keep_alive_async().await.unwrap();
    transaction.unlock_async("a").await.unwrap();
    transaction.prepare_async().await.unwrap();
    transaction.commit_async().await.unwrap();

    let mut lease = node.acquire("b", 1, TTL).await.unwrap();
    tokens.push(lease.token());
    lease.renew_async(TTL).await.unwrap();
    lease.downgrade_async().await.unwrap();
    lease.release_async().await.unwrap();

    let session = node.session(1, TTL).unwrap();
    tokens.push(session.acquire("l").await.unwrap().detach());
    session.keep_alive_async().await.unwrap();
    session.close_async().await.unwrap();
    tokens
}

#[test]
fn each_truncation_or_changed_byte_of_a_message_gets_an_error_and_changes_nothing() {
    let [sound, disturbed] = [false, true].map(|damages| {
        let world = Timed::new();
        let _reader = world.reader(&[Key("x")]);
        if damages {
            let nodes = world.nodes.clone();
            world.set_delays(move |message| {
                for bytes in damaged(&message.bytes) {
                    assert_refused(&nodes[message.to], &bytes);
                }
                vec![1]
            });
        }
        let (tokens, cost) = world.measure(each_call(world.client()));
        // A long wait adds the messages of the search for deadlocks.
        let mut waiter = world.client().transaction(1, TTL);
        world.run(waiter.lock("a", Exclusive)).unwrap();
        assert_eq!(world.run_for(150, pin!(waiter.lock("x", Exclusive))), None);
        drop(waiter);
        world.settle();
        (
            tokens,
            cost.messages,
            cost.commits,
            cost.latency,
            world.locks(),
        )
    });
    assert_eq!(sound, disturbed);
}

#[test]
fn a_message_with_megabytes_after_its_end_gets_an_error() {
    let world = Timed::new();
    let nodes = world.nodes.clone();
    world.set_delays(move |message| {
        let long = [&message.bytes[..], &vec![0; 4 << 20]].concat();
        assert_refused(&nodes[message.to], &long);
        vec![1]
    });
    drop(world.run(world.client().acquire("k", 1, TTL)).unwrap());
}
