//! Members that wait for the embedder, with and without a journal. In real time.

use std::thread;
use std::time::{Duration, Instant};

use tenure::AcquireError;
use tenure::node::ShardState;
use tenure::node::cluster::{Cluster, ClusterError, Hook, HookKind, Hooks, Memory, Status, Store};
use tenure_test_support::stores::switch::Switch;
use tenure_test_support::stores::{LONG, SLOTS, assert_held, done, loads, member, take};

use crate::wait_until;

const TERM: Duration = Duration::from_secs(2);

struct Hooked {
    cluster: Cluster,
    hooks: Hooks,
}

impl Hooked {
    fn join(
        store: &Memory,
        address: &str,
        has_journal: bool,
        (term, shards): (Duration, u32),
    ) -> Self {
        let hooks = Hooks::new();
        let builder = member(store.connect(), address)
            .term(term)
            .shards(shards)
            .hooks(&hooks);
        let builder = if has_journal {
            builder
        } else {
            builder.lose_locks_on_crash()
        };
        Self {
            cluster: done(builder.join()),
            hooks,
        }
    }

    #[track_caller]
    fn serve(&self, from: Option<&str>) -> Hook {
        let (hook, from) = (done(self.hooks.next()), from.map(str::to_owned));
        assert_eq!(hook.kind(), &HookKind::Serve { from });
        hook
    }

    #[track_caller]
    fn hand_over(&self, to: &str) -> Hook {
        let (hook, to) = (done(self.hooks.next()), to.to_owned());
        assert_eq!(hook.kind(), &HookKind::HandOver { to });
        hook
    }

    fn states(&self) -> Vec<ShardState> {
        let shards = self.cluster.node().shards();
        shards.iter().map(|shard| shard.state).collect()
    }
}

/// The first member has the one shard.
fn pair(has_journal: bool, term: Duration) -> [Hooked; 2] {
    let store = Memory::new();
    let pair = ["a", "b"].map(|address| Hooked::join(&store, address, has_journal, (term, 1)));
    pair[0].serve(None).complete();
    done(pair[1].cluster.served());
    pair
}

#[test]
fn a_move_waits_for_both_hooks_and_keeps_its_locks_however_long_they_take() {
    for has_journal in [false, true] {
        let [a, b] = pair(has_journal, TERM);
        let tokens = take(&[&a.cluster], 10);
        let moved = a.cluster.move_shard(0..SLOTS, "b");
        let hook = a.hand_over("b");
        assert_eq!((hook.span(), hook.epoch()), (&(0..SLOTS).into(), 1));
        thread::sleep(TERM / 8);
        assert_eq!((a.states(), b.states()), (vec![ShardState::Frozen], vec![]));
        hook.complete();

        let hook = b.serve(Some("a"));
        assert_eq!(hook.epoch(), 2);
        thread::sleep(TERM * 5 / 4);
        assert_eq!((a.states(), b.states()), (vec![], vec![]));
        assert!(matches!(b.cluster.status(), Status::Joined));
        hook.complete();
        done(moved);
        assert_held(&[&b.cluster], &tokens);
    }
}

#[test]
fn the_time_of_a_lock_stands_still_while_its_shard_waits_for_a_hook() {
    for has_journal in [false, true] {
        let [a, b] = pair(has_journal, LONG);
        let token = a.cluster.node().try_acquire("a", 1, LONG).unwrap().detach();
        let (begin, moved) = (Instant::now(), a.cluster.move_shard(0..SLOTS, "b"));
        a.hand_over("b").complete();
        let hook = b.serve(Some("a"));
        thread::sleep(TERM);
        hook.complete();
        done(moved);
        let refusal = b.cluster.node().try_acquire("a", 2, LONG);
        let Err(AcquireError::Held {
            token: held,
            remaining,
            ..
        }) = refusal
        else {
            panic!("{refusal:?}");
        };
        assert_eq!(held, token);
        assert!(
            remaining + begin.elapsed() > LONG + TERM / 4,
            "{remaining:?}"
        );
    }
}

#[test]
fn a_hook_that_comes_again_after_an_outage_still_names_the_member_that_has_the_data() {
    let (store, switch, hooks) = (Memory::new(), Switch::default(), Hooks::new());
    let builder = |address| {
        member(switch.wire(store.connect()), address)
            .term(TERM)
            .shards(1)
    };
    let a = done(builder("a").join());
    let b = Hooked {
        cluster: done(builder("b").hooks(&hooks).join()),
        hooks,
    };
    let _pinned = a.pin(0..SLOTS, "b");
    let _first = b.serve(Some("a"));
    switch.cut_off();
    wait_until(|| store.read(0).unwrap().sessions.is_empty());
    switch.reconnect();
    b.serve(Some("a")).complete();
}

#[test]
fn a_slow_hook_holds_up_no_other_shard() {
    for has_journal in [false, true] {
        let store = Memory::new();
        let a = Hooked::join(&store, "a", has_journal, (LONG, 4));
        (0..4).for_each(|_| a.serve(None).complete());
        let b = Hooked::join(&store, "b", has_journal, (LONG, 4));
        let slow = a.hand_over("b");
        a.hand_over("b").complete();
        b.serve(Some("a")).complete();
        wait_until(|| b.states() == [ShardState::Open] && a.states().len() == 3);
        slow.complete();
        b.serve(Some("a")).complete();
        assert_eq!(loads(&b.cluster), [2, 2]);
    }
}

#[test]
fn a_failed_hand_over_is_called_off_and_the_shard_is_served_again_after_a_hook() {
    for has_journal in [false, true] {
        let [a, _b] = pair(has_journal, LONG);
        let tokens = take(&[&a.cluster], 10);
        let moved = a.cluster.move_shard(0..SLOTS, "b");
        a.hand_over("b").fail();
        let hook = a.serve(Some("a"));
        assert_eq!(a.states(), [ShardState::Frozen]);
        hook.complete();
        assert_refused!(moved, CalledOff);
        assert_held(&[&a.cluster], &tokens);
    }
}

#[test]
fn a_rebalancing_gives_up_after_a_failed_hook_and_a_leave_tries_again() {
    let store = Memory::new();
    let a = Hooked::join(&store, "a", false, (LONG, 2));
    (0..2).for_each(|_| a.serve(None).complete());
    let tokens = take(&[&a.cluster], 10);
    let b = done(member(store.connect(), "b").join());
    a.hand_over("b").fail();
    a.serve(Some("a")).complete();
    assert_eq!(loads(&b), [2]);

    let left = a.cluster.leave();
    let mut failures = 0;
    while let Ok(hook) = a.hooks.next().wait() {
        if matches!(hook.kind(), HookKind::HandOver { .. }) && failures < 2 {
            failures += 1;
            hook.fail();
        } else {
            hook.complete();
        }
    }
    done(left);
    assert_held(&[&b], &tokens);
}

#[test]
fn a_take_over_waits_for_its_hook_which_comes_again_if_it_fails_or_is_dropped() {
    for has_journal in [false, true] {
        let [a, b] = pair(has_journal, TERM);
        let hooks = a.hooks.clone();
        drop(a);
        assert_refused!(hooks.next(), Stopped);
        b.serve(None).fail();
        drop(b.serve(None));
        let hook = b.serve(None);
        assert_eq!(b.states(), []);
        hook.complete();
        done(b.cluster.served());
        assert_eq!(b.states(), [ShardState::Open]);
    }
}

#[tokio::test]
async fn a_task_completes_hooks_on_the_thread_that_awaits_the_cluster() {
    let hooks = Hooks::new();
    let joining = member(Memory::new(), "a").hooks(&hooks).join();
    let second = member(Memory::new(), "b").hooks(&hooks).join().await;
    assert!(matches!(second, Err(ClusterError::BadOption { .. })));
    let task = tokio::spawn(async move {
        let mut count = 0;
        while let Ok(hook) = hooks.next().await {
            count += 1;
            hook.complete();
        }
        count
    });
    joining.await.unwrap().served().await.unwrap();
    assert_eq!(task.await.unwrap(), 64);
}
