//! Requests join a queue and are handed their keys on fast paths, which callers must not notice. A
//! manager with a subscriber never takes those.

use std::pin::Pin;

use tenure::{Builder, Mode, MultiLease};
use tenure_test_support::effort::sample;

use super::*;

const KEYS: u64 = 4;
const TTL: Duration = Duration::from_millis(90);

enum Held<'m> {
    One(Lease<'m>),
    All(MultiLease<'m>),
}

type Call<'m> = Pin<Box<dyn Future<Output = Result<Held<'m>, AcquireError>> + 'm>>;

fn any_call<'m>(locks: &'m LockManager, owner: u64, random: &mut fastrand::Rng) -> Call<'m> {
    let one = locks.acquire(random.u64(..KEYS), owner, TTL);
    let one = match random.u32(..18) {
        0..5 => {
            let all = locks.acquire_all([(); 3].map(|()| random.u64(..KEYS)), owner, TTL);
            return Box::pin(async { all.await.map(Held::All) });
        }
        5..7 => one.shared(),
        7 => one.mode(Mode::IntentionShared),
        8 => one.permit(2),
        9 => one.permit(100),
        10 => one.lock_delay(TTL / 3),
        11 => one.min_hold(TTL / 3),
        12 => one.auto_renew(3 * TTL),
        13 => one.reentrant(),
        _ => one,
    };
    Box::pin(async { one.await.map(Held::One) })
}

/// All that the callers are told. A task is polled when it is woken.
fn history(builder: Builder, subscribes: bool, seed: u64) -> Vec<String> {
    let (locks, clock) = manual_with(builder);
    let _events = subscribes.then(|| locks.events(16));
    let mut random = fastrand::Rng::with_seed(seed);
    let mut told = vec![];
    // With the owner, and the number of wakes at the last poll.
    let mut tasks: Vec<(u64, Task<Call<'_>>, Option<usize>)> = vec![];
    let mut guards = vec![];
    for step in 0..300 {
        match random.u32(..32) {
            0..11 => tasks.push((step, Task::new(any_call(&locks, step, &mut random)), None)),
            11..13 if !tasks.is_empty() => drop(tasks.remove(random.usize(..tasks.len()))),
            13..26 if !guards.is_empty() => {
                let was_live = match guards.remove(random.usize(..guards.len())) {
                    Held::One(lease) => lease.release().is_ok(),
                    Held::All(leases) => leases.release().is_ok(),
                };
                told.push(format!("{step}: released {was_live}"));
            }
            26 => {
                let holders = locks.holders(random.u64(..KEYS)).unwrap();
                let owners: Vec<_> = holders.iter().map(|holder| holder.owner).collect();
                told.push(format!("{step}: held by {owners:?}"));
            }
            27.. => {
                clock.advance(TTL / 6);
                locks.advance();
            }
            _ => {}
        }
        while let Some(at) = tasks.iter().position(|task| Some(task.1.wakes()) != task.2) {
            let (owner, task, wakes) = &mut tasks[at];
            *wakes = Some(task.wakes());
            if let Some(held) = task.poll() {
                told.push(format!("{step}: granted to {owner}"));
                guards.push(held.expect("nothing refuses it"));
                tasks.remove(at);
            }
        }
        told.push(format!(
            "{step}: {} held, {} wait",
            locks.len(),
            locks.waiting()
        ));
    }
    drop((tasks, guards));
    assert_eq!((locks.len(), locks.waiting()), (0, 0), "seed {seed}");
    told
}

#[test]
fn callers_are_told_the_same_on_both_paths() {
    for seed in 0..sample(200) {
        let full = history(LockManager::builder(), true, seed);
        for builder in [
            LockManager::builder(),
            LockManager::builder().max_keys(10_000),
        ] {
            for (short, full) in history(builder, false, seed).iter().zip(&full) {
                assert_eq!(short, full, "seed {seed}");
            }
        }
    }
}

/// However late it is polled, a lease that the manager renews is not lost before its first renewal.
#[test]
fn a_renewed_lease_lasts_however_late_it_is_taken() {
    for sixths in 0..6 {
        let (locks, clock) = manual();
        let held = locks.try_acquire("key", 1, HOUR).unwrap();
        let mut next = Task::new(locks.acquire("key", 2, TTL).auto_renew(HOUR));
        assert!(next.poll().is_none());
        drop(held);
        let pass = |sixths: u32| {
            for _ in 0..sixths {
                clock.advance(TTL / 6);
                locks.advance();
            }
        };
        pass(sixths);
        let lease = next.granted();
        assert!(lease.remaining() >= TTL / 2, "after {sixths} sixths");
        pass(18);
        assert!(lease.is_live(), "after {sixths} sixths");
    }
}

/// Tasks that share an owner id wait for each other, whichever calls they mix.
#[test]
fn one_constant_owner_serves_all_tasks() {
    let (locks, _clock) = manual();
    let call = |kind: u32| {
        let locks = &locks;
        Box::pin(async move {
            let held: Result<Box<dyn Send>, AcquireError> = match kind {
                0 => locks
                    .acquire("b", 1, HOUR)
                    .await
                    .map(|held| Box::new(held) as _),
                1 => locks
                    .acquire_all(["a", "b"], 1, HOUR)
                    .await
                    .map(|held| Box::new(held) as _),
                2 => {
                    let session = locks.session(1, HOUR).expect("in range");
                    let token = session.acquire("b").await.map(Lease::detach);
                    token.map(|_| Box::new(session) as _)
                }
                _ => {
                    let mut transaction = locks.transaction(1, HOUR);
                    for (key, mode) in [("table", Mode::Shared), ("b", Mode::Exclusive)] {
                        transaction
                            .lock(key, mode)
                            .await
                            .map_err(|error| error.to_string())?;
                    }
                    Ok(Box::new(transaction))
                }
            };
            held.map_err(|error| error.to_string())
        })
    };
    for first in 0..4 {
        for second in 0..4 {
            let held = Task::new(call(first)).granted();
            let mut next = Task::new(call(second));
            assert_eq!(
                next.poll().map(Result::err),
                None,
                "{second} behind {first}"
            );
            drop(held);
            drop(next.granted());
        }
    }
}
