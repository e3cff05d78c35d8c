//! A join or a leave moves its shards in batches.

use std::thread;
use std::time::Duration;

use tenure::node::cluster::{Cluster, Hook, Hooks, Memory};
use tenure::node::{ShardState, Span};
use tenure_test_support::stores::{LONG, assert_held, done, member, take};

use crate::wait_until;

const SHARDS: u32 = 16;
const LOCKS: u64 = 24_000;
/// The bound for a node with few locks. Two of the shards are within it.
const BATCH: usize = 4096;

fn join(store: &Memory, address: &str, has_journal: bool, term: Duration) -> (Cluster, Hooks) {
    let hooks = Hooks::new();
    let mut builder = member(store.connect(), address).shards(SHARDS).term(term);
    if !has_journal {
        builder = builder.lose_locks_on_crash();
    }
    (done(builder.hooks(&hooks).join()), hooks)
}

fn next_hooks(hooks: &Hooks, count: u32) -> Vec<Hook> {
    (0..count).map(|_| done(hooks.next())).collect()
}

fn complete(hooks: &Hooks, count: u32) {
    (0..count).for_each(|_| done(hooks.next()).complete());
}

fn key_in(member: &Cluster, span: &Span) -> u64 {
    let is_inside = |key: &u64| {
        member
            .node()
            .route(*key)
            .is_some_and(|shard| shard.span == *span)
    };
    (0..LOCKS).find(is_inside).unwrap()
}

/// Completes the hooks of so many shards, and returns the most locks that no member has served.
fn most_unserved(members: [&Cluster; 2], hooks: [&Hooks; 2], shards: u32) -> usize {
    let mut most = 0;
    for hooks in hooks.iter().cycle().take(shards as usize) {
        let batch = next_hooks(hooks, 2);
        let stats = members
            .iter()
            .flat_map(|member| member.node().shard_stats());
        let open = stats.filter(|(shard, _)| shard.state == ShardState::Open);
        let served: usize = open.map(|(_, stats)| stats.leases).sum();
        most = most.max(LOCKS as usize - served);
        batch.into_iter().for_each(Hook::complete);
    }
    most
}

#[test]
fn a_join_and_a_leave_stop_one_batch_of_locks_at_a_time() {
    for has_journal in [false, true] {
        let store = Memory::new();
        let (a, a_hooks) = join(&store, "a", has_journal, LONG);
        complete(&a_hooks, SHARDS);
        let tokens = take(&[&a], LOCKS);
        let (b, b_hooks) = join(&store, "b", has_journal, LONG);
        let check_move = || {
            let most = most_unserved([&a, &b], [&a_hooks, &b_hooks], SHARDS / 2);
            assert!(most <= BATCH, "{most} locks");
        };
        check_move();
        done(b.served());
        let left = a.leave();
        check_move();
        done(left);
        assert_held(&[&b], &tokens);
    }
}

#[test]
fn serving_does_not_wait_for_the_move_of_a_later_batch() {
    let store = Memory::new();
    let (a, a_hooks) = join(&store, "a", false, LONG);
    complete(&a_hooks, SHARDS);
    take(&[&a], LOCKS);
    let key = key_in(&a, &a.routes().shards().last().unwrap().span);
    let (b, _b_hooks) = join(&store, "b", false, LONG);
    let batch = next_hooks(&a_hooks, 2);
    assert_eq!(done(a.serving(key)).address.as_deref(), Some("a"));

    let asked = b.serving(key);
    // Lookups are taken in their order. The first shard stays.
    done(b.serving(key_in(&a, &a.routes().find(0).unwrap().span)));
    batch.into_iter().for_each(Hook::complete);
    assert_eq!(done(asked).address.as_deref(), Some("a"));
}

#[test]
fn a_hook_that_hangs_does_not_stop_later_batches() {
    let (store, term) = (Memory::new(), Duration::from_secs(3));
    let (a, a_hooks) = join(&store, "a", false, term);
    complete(&a_hooks, SHARDS);
    take(&[&a], LOCKS);
    let (b, b_hooks) = join(&store, "b", false, term);
    let (_hanging, later) = (next_hooks(&a_hooks, 2), SHARDS / 2 - 2);
    thread::scope(|scope| {
        scope.spawn(|| complete(&a_hooks, later));
        complete(&b_hooks, later);
    });
    wait_until(|| b.node().shards().len() == later as usize);
}
