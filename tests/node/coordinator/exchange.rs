//! Each kind of call between a client and its servers, on a network that changes messages. The fuzz
//! target `forwarded` has this file too.

use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Waker};
use std::time::Duration;

use tenure::Mode::{Exclusive, Shared};
use tenure::node::{LogReplica, Node, Routing, Span};
use tenure::{HashSeed, LockManager, ManualClock, Prevention};

const TTL: Duration = Duration::from_secs(1);
const LONG_NAME: &str = "a name of forty bytes, which has a hash.";
/// Enough for all calls, if no message is changed.
const ROUNDS: u32 = 300;

/// Goes on whatever the answers are. Returns whether its transaction has committed.
async fn each_call(client: &Node, owner: u64) -> bool {
    let space = client.space("space");
    let mut transaction = client.transaction(owner, TTL).with_age(owner);
    // The two callers deadlock. Then the victim's range waits for the other one.
    for position in if owner == 1 { ["c", "x"] } else { ["x", "c"] } {
        _ = transaction.lock_bytes(&space, position, Exclusive).await;
        _ = transaction.keep_alive_async().await;
    }
    transaction.restart();
    _ = transaction
        .lock_byte_range(&space, "b".."y", Exclusive)
        .await;
    transaction.restart();
    _ = transaction.lock("row", Exclusive).await;
    // The next request carries the abort.
    transaction.restart();
    _ = transaction
        .lock_all([(LONG_NAME, Shared), ("row", Shared)])
        .await;
    let savepoint = transaction.savepoint();
    _ = transaction.lock("row", Exclusive).try_async().await;
    _ = transaction.lock_range(&space, 1..9, Shared).await;
    // The next request carries the rollback.
    transaction.rollback_to(savepoint);
    _ = transaction.keep_alive_async().await;
    _ = transaction.lock_byte_range(&space, "a".., Exclusive).await;
    _ = transaction.keep_alive_async().await;
    _ = transaction.unlock_async("row").await;
    _ = transaction.prepare_async().await;
    let committed = transaction.commit_async().await;

    if let Ok(mut lease) = client.acquire("lease", owner, TTL).lock_delay(TTL).await {
        _ = lease.renew_async(TTL).await;
        _ = lease.downgrade_async().await;
        _ = lease.upgrade(TTL).await;
        let _watches = [lease.lost(), client.lost("lease", lease.token())];
        let hold = client.acquire("lease", owner, TTL).reentrant();
        if let Ok(hold) = hold.auto_renew(TTL).await {
            _ = client.release_async("lease", hold.detach()).await;
        }
        _ = client.set_ttl_async("lease", lease.token(), TTL).await;
        _ = client.holders_async("lease").await;
        _ = client.transfer_async("lease", lease.token(), 9).await;
        _ = client.revoke_async("lease").await;
        _ = client.lift_delay_async("lease").await;
    }
    _ = client.replace_async("other", owner, TTL).await;
    _ = client.holder_async("other").await;
    let session = client.session(owner, TTL).unwrap();
    let _leases = [session.acquire("b").await, session.acquire("y").await];
    _ = session.keep_alive_async().await;
    _ = session.close_async().await;
    committed.is_ok()
}

/// Only a changed message may get an error, and then it must change nothing (I11).
fn deliver(
    node: &Node,
    sound: &[u8],
    change: impl FnOnce(&mut Vec<u8>),
    polls: bool,
    replies: &Sender<Vec<u8>>,
) {
    let state = || {
        let mut leases: Vec<_> = node.iter().collect();
        leases.sort_by_key(|lease| (lease.key, lease.token));
        (node.len(), node.waits_for().len(), leases)
    };
    let message = &mut sound.to_vec();
    change(message);
    let before = (message != sound).then(state);
    let replies = replies.clone();
    let reply = move |bytes| _ = replies.send(bytes);
    let received = if polls {
        node.receive(message)
            .map(|answer| answer.into_iter().for_each(reply))
    } else {
        node.receive_with(message, reply)
    };
    if let Err(error) = received {
        assert_eq!(Some(state()), before, "{error} {message:?}");
    }
}

fn commit(logs: &[LogReplica]) {
    for log in logs {
        while let Some(proposal) = log.next_proposal().now() {
            log.apply(log.applied() + 1, proposal.bytes()).unwrap();
        }
    }
}

/// Runs two callers, and returns the number of their commits. The low five bits of `variant` choose
/// the routing, a journal, `receive` in place of `receive_with`, a second server, and wound-wait.
pub(crate) fn run(variant: u8, mut change: impl FnMut(&mut Vec<u8>)) -> usize {
    let [has_ranges, has_journal, polls, has_two, wounds] =
        [0, 1, 2, 3, 4].map(|bit| variant >> bit & 1 == 1);
    let (routing, shards) = if has_ranges {
        (Routing::Ranges, [Span::keys("", "m"), Span::keys("m", "")])
    } else {
        (Routing::Hashed { slots: 4 }, [0..2, 2..4].map(Span::slots))
    };
    let clock = ManualClock::new();
    let node = || {
        let mut locks = LockManager::builder().clock(clock.clone()).driver(false);
        if wounds {
            locks = locks.deadlock_prevention(Prevention::WoundWait);
        }
        Node::builder("bank", routing).locks(locks.hash_seed(HashSeed::new(7)))
    };
    let client = node().coordinating().build().unwrap();
    let servers = [(); 2].map(|()| node().build().unwrap());
    let server_of = |span: &Span| usize::from(has_two && shards[1].contains(span));
    let mut logs = vec![];
    for (shard, number) in shards.iter().zip(1..) {
        let server = &servers[server_of(shard)];
        if has_journal {
            logs.push(LogReplica::new(server, number, shard).unwrap());
        } else {
            server.open(shard, number).unwrap();
        }
    }
    for log in &logs {
        log.elected(0);
    }
    commit(&logs);
    let (transport, requests) = channel();
    let (responder, replies) = channel();
    client.forward_with(TTL, move |call| _ = transport.send(call));

    let mut callers = Vec::from([1, 2].map(|owner| Box::pin(each_call(&client, owner))));
    let mut commits = 0;
    // Lets the callers go on, and says whether they have ended.
    let mut pass = |time| {
        clock.advance(time);
        client.advance();
        for server in &servers {
            server.advance();
        }
        callers.retain_mut(|caller| {
            let ended = caller
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            ended
                .map(|has_committed| commits += usize::from(has_committed))
                .is_pending()
        });
        callers.is_empty()
    };
    for _ in 0..ROUNDS {
        if pass(TTL / 32) {
            break;
        }
        for call in requests.try_iter() {
            let server = &servers[server_of(call.span())];
            deliver(server, call.bytes(), &mut change, polls, &responder);
        }
        commit(&logs);
        for reply in replies.try_iter() {
            deliver(&client, &reply, &mut change, polls, &responder);
        }
    }
    // A changed request may have locked a key for years. Without a transport, each call has to end.
    client.stop_forwarding();
    assert!((0..ROUNDS).any(|_| pass(TTL)), "a caller hangs");
    logs.iter().for_each(LogReplica::deposed);
    for server in &servers {
        for shard in server.shards() {
            server.close(shard.span).unwrap();
        }
        assert!(server.is_empty());
    }
    commits
}
