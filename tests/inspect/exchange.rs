//! All kinds of messages of an inspection, between an operator and one server. The fuzz target
//! `forwarded` runs this too.

use std::pin::pin;
use std::sync::mpsc;
use std::task::{Context, Waker};
use std::time::Duration;

use tenure::node::inspect::Query;
use tenure::node::{Node, Routing, ShardError, Span};
use tenure::{LockManager, ManualClock, Mode};

const TTL: Duration = Duration::from_secs(30);
const NAME: &str = "a name of forty bytes, which has a hash.";

/// Gives a message the checksum of its content.
pub(crate) fn reseal(message: &mut Vec<u8>) {
    message.truncate(message.len().saturating_sub(8));
    message.extend(xxhash_rust::xxh3::xxh3_64(message).to_le_bytes());
}

/// Lets `change` see each message. Returns the number of those that were refused.
pub(crate) fn run(has_ranges: bool, mut change: impl FnMut(&mut Vec<u8>)) -> usize {
    let (routing, span) = if has_ranges {
        (Routing::Ranges, Span::keys("", ""))
    } else {
        (Routing::Hashed { slots: 4 }, Span::slots(0..4))
    };
    let clock = ManualClock::new();
    let [server, operator] = [(); 2].map(|()| {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        Node::builder("fuzz", routing)
            .locks(locks.introspection(true))
            .build()
            .unwrap()
    });
    let (sender, calls) = mpsc::channel();
    operator.forward_with(Duration::from_secs(1), move |call| _ = sender.send(call));
    server.open(&span, 1).unwrap();

    let context = &mut Context::from_waker(Waker::noop());
    let [mut one, mut other] = [1, 2].map(|owner| server.transaction(owner, TTL));
    let ids = [one.id(), other.id()];
    one.try_lock(NAME, Mode::Exclusive).unwrap();
    one.try_lock_range(&server.space("rows"), 1..9, Mode::Shared)
        .unwrap();
    other.try_lock("row", Mode::Exclusive).unwrap();
    let mut wait = pin!(one.lock("row", Mode::Shared).into_future());
    assert!(wait.as_mut().poll(context).is_pending());
    assert!(
        other.lock(NAME, Mode::Shared).wait().is_err(),
        "that is a deadlock"
    );

    let inspector = operator.inspect();
    let mut all = pin!(async {
        let page = inspector.locks(Query::new().limit(2)).await;
        let query = Query::new().prefix("r").owner(1).holder(ids[0]);
        inspector
            .locks(page.next.into_iter().fold(query, Query::after))
            .await;
        inspector.waits(Query::new()).await;
        inspector.hot_keys(3).await;
        inspector.deadlocks().await;
        inspector.overview().await;
        inspector.clients().await;
        inspector.force_end_client("worker").await;
        inspector.end(ids[1]).await;
    });
    let mut refused = 0;
    while all.as_mut().poll(context).is_pending() {
        for call in calls.try_iter() {
            let mut request = call.bytes().to_vec();
            change(&mut request);
            let taken = server.receive(&request).and_then(|answer| {
                answer.map_or(Ok(()), |mut answer| {
                    change(&mut answer);
                    call.answer(&answer)
                })
            });
            assert!(matches!(taken, Ok(()) | Err(ShardError::BadMessage { .. })));
            refused += usize::from(taken.is_err());
        }
        clock.advance(Duration::from_millis(20));
        operator.advance();
    }
    server.close(&span).unwrap();
    assert!(server.is_empty());
    refused
}
