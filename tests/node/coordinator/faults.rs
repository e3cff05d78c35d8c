//! Seeded runs on a network that loses, duplicates, delays and misroutes, with moves or failovers,
//! and with callers that are cancelled at any point. Only what the callers were told is judged.
//!
//! `TENURE_SEEDS=100..5000` runs other seeds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tenure::node::Node;
use tenure::{FencingToken, Mode, Prevention, Timestamp};
use tenure_test_support::effort::sample;

use crate::coordinator::world::{CLIENT, Message, STEP, TTL, World, poll};

const KEYS: [&str; 6] = ["a", "b: a key with a long name", "k", "l", "x", "y"];

/// A key, or the position of that name in the space.
type Place = (bool, &'static str);

#[derive(Default)]
struct Run {
    seed: u64,
    random: Cell<u64>,
    ttl: Duration,
    /// The owners that were told that they have a place, and until when.
    claims: RefCell<BTreeMap<(Place, u64), (Mode, Timestamp)>>,
    /// The token of the last writer.
    fences: RefCell<BTreeMap<Place, FencingToken>>,
    history: RefCell<Vec<(u64, Place, Timestamp)>>,
}

/// Its drop withdraws the claims of an owner, before the guard that is declared earlier ends.
struct Claims<'r>(&'r Run, &'r Node, u64);

impl Claims<'_> {
    fn add(&self, place: Place, mode: Mode, token: FencingToken, until: Timestamp) {
        let (Self(run, _, owner), now) = (self, self.1.now());
        if until <= now {
            return;
        }
        let mut claims = run.claims.borrow_mut();
        for (&(_, other), &(held, end)) in claims.range((place, 0)..=(place, u64::MAX)) {
            let is_shared = held == Mode::Shared && mode == Mode::Shared;
            assert!(
                other == *owner || end <= now || is_shared,
                "seed {}: two holders of {place:?} (I1)",
                run.seed
            );
        }
        let is_new = claims.insert((place, *owner), (mode, until)).is_none();
        let mut fences = run.fences.borrow_mut();
        assert!(
            !is_new || fences.get(&place) < Some(&token),
            "seed {}: a token of {place:?} falls (I2)",
            run.seed
        );
        if mode == Mode::Exclusive {
            fences.insert(place, token);
        }
        run.history.borrow_mut().push((*owner, place, now));
    }
}

impl Drop for Claims<'_> {
    fn drop(&mut self) {
        self.0
            .claims
            .borrow_mut()
            .retain(|&(_, owner), _| owner != self.2);
    }
}

impl Run {
    fn below(&self, end: usize) -> usize {
        self.random.set(
            self.random
                .get()
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407),
        );
        (self.random.get() >> 33) as usize % end
    }

    fn lock(&self) -> (&'static str, Mode) {
        (
            KEYS[self.below(KEYS.len())],
            [Mode::Shared, Mode::Exclusive][self.below(2)],
        )
    }

    async fn pause(&self) {
        poll_fn(|_| {
            if self.below(15) == 0 {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    async fn caller(&self, node: &Node, owner: u64) -> Option<()> {
        match self.below(5) {
            0 => self.lease(node, owner).await,
            1 => self.session(node, owner).await,
            _ => self.transaction(node, owner).await,
        }
    }

    async fn transaction(&self, node: &Node, owner: u64) -> Option<()> {
        let (mut transaction, space) = (
            node.transaction(owner, self.ttl).with_age(owner),
            node.space("names"),
        );
        let mut held: Vec<(Place, Mode)> = vec![];
        for _ in 0..=self.below(3) {
            let (before, count, (key, mode), other) = (
                transaction.savepoint(),
                held.len(),
                self.lock(),
                self.lock(),
            );
            match self.below(4) {
                0 => held.extend(
                    transaction
                        .lock(key, mode)
                        .await
                        .map(|_| ((false, key), mode)),
                ),
                1 => held.extend(
                    transaction
                        .lock(key, mode)
                        .try_async()
                        .await
                        .map(|_| ((false, key), mode)),
                ),
                2 => {
                    transaction.lock_all([(key, mode), other]).await.ok()?;
                    held.extend([((false, key), mode), ((false, other.0), other.1)]);
                }
                _ => {
                    let range = key.min(other.0)..=key.max(other.0);
                    transaction
                        .lock_byte_range(&space, range.clone(), mode)
                        .await
                        .ok()?;
                    held.extend(
                        KEYS.iter()
                            .filter(|&key| range.contains(key))
                            .map(|&key| ((true, key), mode)),
                    );
                }
            }
            if self.below(6) == 0 {
                transaction.rollback_to(before);
                held.truncate(count);
            } else if self.below(5) == 0 {
                transaction.unlock_async(key).await.ok()?;
                held.retain(|lock| lock.0 != (false, key));
            }
        }
        transaction.prepare_async().await.ok()?;
        let claims = Claims(self, node, owner);
        held.sort_by_key(|lock| lock.1 == Mode::Exclusive);
        for (place @ (is_position, key), mode) in held {
            let token = if is_position {
                transaction.token_at(&space, key)
            } else {
                transaction.token(key)
            };
            claims.add(place, mode, token.unwrap(), transaction.deadline().unwrap());
        }
        self.pause().await;
        drop(claims);
        let until = transaction.deadline()?;
        let committed = transaction.commit_async().await;
        let is_lost = committed.is_err_and(|error| error.remedy() == tenure::Remedy::Over);
        assert!(
            !is_lost || until <= node.now(),
            "seed {}: a prepared lock of {owner} was lost: {committed:?}",
            self.seed
        );
        Some(())
    }

    async fn lease(&self, node: &Node, owner: u64) -> Option<()> {
        let (key, mut mode) = self.lock();
        let mut lease = node.acquire(key, owner, self.ttl).mode(mode).await.ok()?;
        let claims = Claims(self, node, owner);
        for _ in 0..3 {
            let until = lease.deadline();
            claims.add((false, key), mode, lease.token(), until);
            self.pause().await;
            let renewed = match self.below(4) {
                0 => lease.renew_async(self.ttl).await.map(drop),
                3 => {
                    let hold = node.acquire(key, owner, self.ttl).shared().reentrant();
                    if let Ok(hold) = hold.try_async().await {
                        self.pause().await;
                        drop(hold);
                    }
                    Ok(())
                }
                1 => {
                    mode = Mode::Shared;
                    claims.add((false, key), mode, lease.token(), until);
                    lease.downgrade_async().await
                }
                _ => {
                    mode = lease
                        .upgrade(self.ttl)
                        .await
                        .map_or(mode, |()| Mode::Exclusive);
                    Ok(())
                }
            };
            let is_lost = (renewed.as_ref()).is_err_and(|own| own.remedy() == tenure::Remedy::Over);
            assert!(
                !is_lost || until <= node.now(),
                "seed {}: the lease of {owner} has ended early (I3): {renewed:?}",
                self.seed
            );
        }
        Some(())
    }

    async fn session(&self, node: &Node, owner: u64) -> Option<()> {
        let (session, mut leases) = (node.session(owner, self.ttl).unwrap(), vec![]);
        let claims = Claims(self, node, owner);
        for _ in 0..2 {
            let (key, mode) = self.lock();
            leases.extend(
                session
                    .acquire(key)
                    .mode(mode)
                    .try_async()
                    .await
                    .map(|lease| (key, lease)),
            );
            session.keep_alive_async().await.ok()?;
            for (key, lease) in &leases {
                claims.add((false, key), lease.mode(), lease.token(), lease.deadline());
            }
            self.pause().await;
        }
        Some(())
    }
}

/// Returns each claim of the run.
fn run(seed: u64) -> Vec<(u64, Place, Timestamp)> {
    let is_set = |bit: u32| seed >> bit & 1 == 1;
    let world = World::with(is_set(0), |locks| {
        if is_set(3) {
            locks.deadlock_prevention(Prevention::WoundWait)
        } else {
            locks
        }
    });
    world.network().polls = is_set(1);
    world.network().follows_leaders = is_set(0) && seed.is_multiple_of(3);
    // With the long TTL nothing expires, so each lock that is left at the end has leaked.
    let ttl = if is_set(2) { 1000 * TTL } else { TTL / 3 };
    let run = Run {
        seed,
        ttl,
        random: Cell::new(seed),
        ..Run::default()
    };
    let (mut callers, mut delayed) = (vec![], BTreeMap::<usize, Vec<Message>>::new());
    for step in 0..2000 {
        if callers.len() < 5 {
            callers.push(Box::pin(
                run.caller(&world.nodes[[CLIENT, 0, 2][run.below(3)]], step as u64),
            ));
        }
        callers.retain_mut(|caller| run.below(300) > 0 && poll(caller.as_mut()).is_pending());
        for mut message in world.take() {
            for _ in 0..[0, 2, 2, 1, 1, 1, 1, 1, 1, 1][run.below(10)] {
                if run.below(15) == 0 {
                    message.to = run.below(4);
                }
                let delay = run.below(if run.below(15) == 0 { 500 } else { 3 });
                delayed
                    .entry(step + delay)
                    .or_default()
                    .push(message.clone());
            }
        }
        delayed
            .remove(&step)
            .iter()
            .flatten()
            .for_each(|message| world.deliver(message));
        if run.below(40) == 0 {
            let (shard, to) = (run.below(3), run.below(3));
            world.relocate(shard, to);
        }
        if run.below(3) == 0 {
            world.commit();
        }
        world.tick();
    }
    drop(callers);
    delayed
        .values()
        .flatten()
        .for_each(|message| world.deliver(message));
    world.pass(1000 * STEP);
    let left: Vec<_> = world.nodes.iter().flat_map(|node| node.iter()).collect();
    assert_eq!(world.locks(), 0, "seed {seed}: a lock has leaked: {left:?}");
    world.network().requests = [0; 4];
    world.pass(TTL);
    assert_eq!(
        world.network().requests,
        [0; 4],
        "seed {seed}: a request is still retried"
    );
    run.history.take()
}

#[test]
fn no_fault_gives_two_holders_a_falling_token_or_a_leak() {
    let seeds = std::env::var("TENURE_SEEDS").unwrap_or(format!("0..{}", sample(16)));
    let [first, end]: [u64; 2] =
        <[_; 2]>::from(seeds.split_once("..").unwrap()).map(|seed| seed.parse().unwrap());
    let runs: Vec<_> = (first..end)
        .map(|seed| std::panic::catch_unwind(|| run(seed).len() as u64).ok())
        .collect();
    let claims = runs
        .into_iter()
        .sum::<Option<u64>>()
        .expect("a seed has failed");
    assert!(
        claims > 40 * (end - first),
        "only {claims} locks were granted"
    );
}

#[test]
fn a_seed_gives_the_same_run_each_time() {
    for seed in [0, 13] {
        assert!(run(seed) == run(seed), "seed {seed}");
    }
}
