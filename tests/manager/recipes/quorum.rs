//! Locks on a majority of managers.

use std::collections::HashSet;
use std::future::{Future, poll_fn, ready};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use fastrand::Rng;
use tenure::recipes::{Asking, Claim, Node, NodeError, Quorum, QuorumError, QuorumLease};
use tenure::reservation::Memory;
use tenure::{FencingToken, HashSeed, LockManager, ManualClock};

const TTL: Duration = Duration::from_secs(60);

/// With one seed, so that their tokens agree.
pub(crate) fn managers(count: usize) -> Vec<LockManager> {
    let build = |_| {
        let builder = LockManager::builder().clock(ManualClock::new());
        builder.hash_seed(HashSeed::new(5)).build()
    };
    let managers = (0..count).map(build).collect::<Result<_, _>>();
    managers.expect("these options are in order")
}

#[test]
fn a_lock_that_was_lost_does_not_come_back_with_its_old_token() {
    let locks = managers(3);
    let quorum = Quorum::new(locks.clone());
    let mut old = quorum.try_acquire("a", TTL).wait().unwrap();
    for node in &locks {
        node.revoke(&b"a"[..]).unwrap();
    }
    let new = quorum.try_acquire("a", TTL).wait().unwrap();
    assert!(new.token() > old.token());
    new.release().wait();
    for _ in 0..3 {
        assert_eq!(old.renew().wait(), Err(QuorumError::Lost), "I4");
        let next = quorum.try_acquire("a", TTL).wait();
        next.expect("nothing of the old one is left")
            .release()
            .wait();
    }
}

#[test]
fn nodes_that_were_started_more_often_are_caught_up_with() {
    // Each start skips the rest of a block, so their tokens are far apart.
    let tokens = [Memory::new(), Memory::new(), Memory::new()];
    let build = |tokens: &Memory| {
        let builder = LockManager::builder().hash_seed(HashSeed::new(5));
        builder.reservation(tokens.clone()).build().unwrap()
    };
    for (tokens, starts) in tokens.iter().zip(0..) {
        for _ in 0..2 * starts {
            drop(build(tokens));
        }
    }
    let quorum = Quorum::new(tokens.iter().map(build));
    let mut last = None;
    for _ in 0..5 {
        let sleep = |time| {
            std::thread::sleep(time);
            ready(())
        };
        let acquired = quorum.acquire("a", TTL, sleep);
        let lease = wait(acquired).unwrap();
        assert!(Some(lease.token()) > last);
        last = Some(lease.token());
        lease.release().wait();
    }
}

/// For futures that need no waker.
fn wait<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    loop {
        let polled = future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(ready) = polled {
            return ready;
        }
        std::thread::yield_now();
    }
}

/// What a node has to do when the network delivers it. It may come again.
type Message = Arc<dyn Fn() + Send + Sync>;

/// A manager behind a network that loses, repeats and delays requests and answers.
struct Late {
    locks: LockManager,
    network: Arc<Mutex<Vec<Message>>>,
    /// Whether it does the second step of the protocol.
    raises: bool,
}

impl Late {
    /// Sends a request, and resolves when the first answer has come.
    fn send<T: Send + 'static>(
        &self,
        request: impl Fn(&LockManager) -> T + Send + Sync + 'static,
    ) -> impl Future<Output = T> + Send {
        let answer = Arc::new(Mutex::new(None));
        let (locks, network) = (self.locks.clone(), Arc::clone(&self.network));
        let mailbox = Arc::clone(&answer);
        let message: Message = Arc::new(move || {
            let (answer, mailbox) = (Mutex::new(Some(request(&locks))), Arc::clone(&mailbox));
            let reply: Message = Arc::new(move || {
                if let Some(answer) = answer.lock().unwrap().take() {
                    mailbox.lock().unwrap().get_or_insert(answer);
                }
            });
            network.lock().unwrap().push(reply);
        });
        self.network.lock().unwrap().push(message);
        poll_fn(move |_| match answer.lock().unwrap().take() {
            Some(answer) => Poll::Ready(answer),
            None => Poll::Pending,
        })
    }
}

impl Node for Late {
    async fn acquire(&self, claim: &Claim) -> Result<FencingToken, NodeError> {
        let claim = claim.clone();
        self.send(move |locks| wait(Node::acquire(locks, &claim)))
            .await
    }

    async fn renew(
        &self,
        claim: &Claim,
        token: FencingToken,
        at_least: FencingToken,
    ) -> Result<(), NodeError> {
        let claim = claim.clone();
        let at_least = if self.raises {
            at_least
        } else {
            FencingToken::MIN
        };
        self.send(move |locks| wait(Node::renew(locks, &claim, token, at_least)))
            .await
    }

    async fn release(&self, claim: &Claim) {
        let claim = claim.clone();
        self.send(move |locks| wait(Node::release(locks, &claim)))
            .await;
    }
}

/// An attempt, and the highest token that had succeeded when it began.
type Attempt<'q> = (
    Asking<'q, Result<QuorumLease<Late>, QuorumError>>,
    Option<FencingToken>,
);

/// Lets clients compete in a random order of steps. Returns how many locks were granted; or what
/// was wrong.
fn compete(seed: u64, nodes: usize, raises: bool, steps: usize) -> Result<usize, String> {
    let mut random = Rng::with_seed(seed);
    let locks = managers(nodes);
    for node in &locks {
        for _ in 0..random.u32(..3) {
            drop(node.try_acquire(&b"a"[..], 1, TTL).unwrap());
        }
    }
    let network = Arc::new(Mutex::new(vec![]));
    let quorum = Quorum::new(locks.iter().map(|locks| Late {
        locks: locks.clone(),
        network: Arc::clone(&network),
        raises,
    }));
    let mut clients: Vec<Option<Attempt<'_>>> = (0..3).map(|_| None).collect();
    let (mut used, mut highest) = (HashSet::new(), None);
    for step in 0..steps {
        match random.u32(..100) {
            0..3 => {
                // A lease expires.
                let _ = random.choice(&locks).unwrap().revoke(&b"a"[..]);
            }
            // A client gives up.
            3 => clients[random.usize(..3)] = None,
            4..40 => {
                let client = &mut clients[random.usize(..3)];
                let (attempt, floor) =
                    client.get_or_insert_with(|| (quorum.try_acquire("a", TTL), highest));
                let attempt = std::pin::Pin::new(attempt);
                let Poll::Ready(ended) = attempt.poll(&mut Context::from_waker(Waker::noop()))
                else {
                    continue;
                };
                let floor = *floor;
                *client = None;
                let Ok(lease) = ended else { continue };
                let token = lease.token();
                if !used.insert(token) {
                    return Err(format!("step {step}: {token} was granted twice"));
                }
                if Some(token) <= floor {
                    return Err(format!("step {step}: {token} after {floor:?}"));
                }
                highest = highest.max(Some(token));
            }
            _ => {
                let mut sent = network.lock().unwrap();
                if sent.is_empty() {
                    continue;
                }
                let at = random.usize(..sent.len());
                let message = Arc::clone(&sent[at]);
                // Some come again, perhaps very late.
                if random.u32(..5) > 0 || sent.len() > 30 {
                    sent.swap_remove(at);
                }
                drop(sent);
                if random.u32(..50) > 0 {
                    message();
                }
            }
        }
    }
    Ok(used.len())
}

#[test]
fn tokens_rise_over_any_order_of_steps() {
    let steps = if cfg!(debug_assertions) {
        10_000
    } else {
        200_000
    };
    for seed in 0..20 {
        let nodes = if seed % 2 == 0 { 3 } else { 5 };
        let granted = compete(seed, nodes, true, steps).unwrap();
        assert!(granted > steps / 1_000, "{granted} with {nodes} nodes");
    }
}

#[test]
fn without_the_second_step_they_do_not() {
    let found = (0..50).find_map(|seed| compete(seed, 3, false, 10_000).err());
    assert!(found.is_some(), "the test above notices nothing");
}
