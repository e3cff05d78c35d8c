//! The recipes, most of them on the manual clock.

mod election;
mod job;
mod once;
mod once_connections;
mod once_fingerprints;
mod once_overlaps;
mod once_sharing;
mod quorum;
mod quorum_faults;
mod shards;
mod shards_model;
mod shards_pools;
mod shards_restarts;
mod terms;
mod values;

use std::task::Poll;
use std::time::Duration;

use tenure::{LockManager, recipes};

/// They own what they need, so tasks and threads can pass them on.
#[test]
fn the_values_of_recipes_can_be_sent() {
    fn sent<T: Send + 'static>() {}
    fn shared<T: Send + Sync + 'static>() {}
    shared::<recipes::Election>();
    shared::<recipes::Leadership>();
    shared::<recipes::ShardPool>();
    shared::<recipes::Member>();
    shared::<recipes::Job>();
    shared::<recipes::Run>();
    sent::<recipes::NextRun>();
    sent::<recipes::Campaign>();
    sent::<recipes::Observer>();
    sent::<recipes::Changed<'static>>();
}

/// Takes that long on the manager's clock. The test has to poll it: it wakes no task.
async fn work(locks: &LockManager, time: Duration) {
    let end = locks.now().saturating_add(time);
    std::future::poll_fn(|_| {
        if locks.now() < end {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    })
    .await;
}
