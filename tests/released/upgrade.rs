//! A running cluster goes from release 0.2.0 to this version, one member at a time, as
//! `docs/operators/upgrades.md` says. `.ci/package programs` builds this with both libraries.

use std::error::Error;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const TTL: Duration = Duration::from_secs(600);
const PATIENCE: Duration = Duration::from_secs(60);

/// The calls of a coordinator, on a node of either version. Each owner has one transaction.
trait Locks {
    fn lock(&self, owner: u64, step: u64, key: &str) -> Outcome<u64>;
    fn roll_back(&self, owner: u64, step: u64) -> Outcome;
    fn keep_alive(&self, owner: u64) -> Option<Outcome>;
    fn commit(&self, owner: u64, key: &str, token: u64) -> Outcome;
    /// Acquires a reentrant lease in the owner's session.
    fn enter(&self, owner: u64, key: &str) -> Outcome<u64>;
    fn close_session(&self, owner: u64) -> Outcome;
    fn holder(&self, key: &str) -> Option<u64>;
}

/// A replica of the embedder's log.
trait Replica: Locks {
    fn lead(&self, epoch: u64) -> Outcome;
    fn cut(&self) -> Option<Vec<u8>>;
    fn apply(&self, delta: &[u8]) -> Outcome;
    fn snapshot(&self) -> Outcome<Vec<u8>>;
    fn install(&self, snapshot: &[u8]) -> Outcome;
    /// The calls that it has forwarded since the last time.
    fn calls(&self) -> Vec<Vec<u8>>;
    fn receive(&self, bytes: &[u8]) -> Outcome<Option<Vec<u8>>>;
}

/// A member of a `Cluster`. Its drop is a crash.
trait Member: Locks {
    fn serves(&self, key: &str) -> bool;
    fn flush(&self, key: &str) -> Outcome;
    fn leave(&self) -> Outcome;
}

macro_rules! version {
    ($module:ident, $library:ident) => {
        mod $module {
            use $library::node::cluster::{Cluster, File};
            use $library::node::{Journal, Node, Routing, Span};
            use $library::{FencingToken, HolderId, Mode, TransactionPart};

            use super::*;

            pub(super) struct Of<T>(Node, pub(super) T);

            pub(super) fn replica() -> Of<(Journal, Receiver<Vec<u8>>)> {
                let node = Node::new("bank", Routing::Ranges).unwrap();
                let (network, calls) = channel();
                node.forward_with(Duration::ZERO, move |call| {
                    _ = network.send(call.into_bytes())
                });
                Of(node.clone(), (Journal::new(&node), calls))
            }

            pub(super) fn member(store: &Path, address: &str) -> Outcome<Box<dyn Member>> {
                let node = Node::builder("bank", Routing::Hashed { slots: 16 });
                let builder = Cluster::builder(node, File::new(store), address);
                let builder = builder.shards(4).term(Duration::from_secs(3));
                let cluster = builder.with_journal().join().wait_timeout(PATIENCE)?;
                cluster.served().wait_timeout(PATIENCE)?;
                Ok(Box::new(Of(cluster.node().clone(), cluster)))
            }

            impl<T> Of<T> {
                fn part(&self, owner: u64) -> TransactionPart<'_> {
                    self.0.transaction_by_id(HolderId::new(owner, 1), TTL)
                }
            }

            impl<T> Locks for Of<T> {
                fn lock(&self, owner: u64, step: u64, key: &str) -> Outcome<u64> {
                    Ok(self
                        .part(owner)
                        .at_step(step)
                        .try_lock(key, Mode::Exclusive)?
                        .get())
                }

                fn roll_back(&self, owner: u64, step: u64) -> Outcome {
                    Ok(self.part(owner).rollback(step..step + 1).wait()?)
                }

                fn keep_alive(&self, owner: u64) -> Option<Outcome> {
                    Some(self.part(owner).keep_alive().now()?.map_err(Into::into))
                }

                fn commit(&self, owner: u64, key: &str, token: u64) -> Outcome {
                    Ok(self
                        .part(owner)
                        .commit([(key, FencingToken::new(token)?)])
                        .wait()?)
                }

                fn enter(&self, owner: u64, key: &str) -> Outcome<u64> {
                    let session = self.0.session_by_id(HolderId::new(owner, 1), TTL)?;
                    Ok(session.acquire(key).reentrant().try_now()?.detach().get())
                }

                fn close_session(&self, owner: u64) -> Outcome {
                    Ok(self
                        .0
                        .session_by_id(HolderId::new(owner, 1), TTL)?
                        .close()?)
                }

                fn holder(&self, key: &str) -> Option<u64> {
                    Some(self.0.holder(key).unwrap()?.token.get())
                }
            }

            impl Replica for Of<(Journal, Receiver<Vec<u8>>)> {
                fn lead(&self, epoch: u64) -> Outcome {
                    Ok(self.1.0.lead(Span::keys("", ""), epoch)?)
                }

                fn cut(&self) -> Option<Vec<u8>> {
                    self.1.0.cut()
                }

                fn apply(&self, delta: &[u8]) -> Outcome {
                    Ok(self.1.0.apply(delta)?)
                }

                fn snapshot(&self) -> Outcome<Vec<u8>> {
                    Ok(self.1.0.snapshot()?)
                }

                fn install(&self, snapshot: &[u8]) -> Outcome {
                    Ok(self.1.0.install(snapshot)?)
                }

                fn calls(&self) -> Vec<Vec<u8>> {
                    self.1.1.try_iter().collect()
                }

                fn receive(&self, bytes: &[u8]) -> Outcome<Option<Vec<u8>>> {
                    Ok(self.0.receive(bytes)?)
                }
            }

            impl Member for Of<Cluster> {
                fn serves(&self, key: &str) -> bool {
                    self.0.served(key).wait_timeout(Duration::ZERO)
                }

                fn flush(&self, key: &str) -> Outcome {
                    Ok(self
                        .0
                        .flush(self.0.span_of(key).ok_or("it has a slot")?)
                        .wait()?)
                }

                fn leave(&self) -> Outcome {
                    Ok(self.1.leave().wait_timeout(PATIENCE)?)
                }
            }
        }
    };
}

version!(old, earlier);
version!(new, tenure);

fn key(owner: u64) -> String {
    format!("accounts/with/a/long/name/{owner}")
}

fn commit(leader: &dyn Replica, replicas: &[&dyn Replica]) -> Outcome {
    while let Some(delta) = leader.cut() {
        replicas
            .iter()
            .try_for_each(|replica| replica.apply(&delta))?;
    }
    Ok(())
}

/// The tokens of the holders that one leader leaves to the next.
struct Left {
    owner: u64,
    committed: u64,
    running: u64,
    entered: u64,
}

impl Left {
    fn on(node: &dyn Replica, replicas: &[&dyn Replica], owner: u64) -> Outcome<Self> {
        let committed = node.lock(owner, 1, &key(owner))?;
        // Release 0.2.0 ships no end of a transaction that no delta has had.
        commit(node, replicas)?;
        node.commit(owner, &key(owner), committed)?;
        let running = node.lock(owner + 1, 1, &key(owner + 1))?;
        node.lock(owner + 1, 2, "rolled back")?;
        node.roll_back(owner + 1, 2)?;
        let entered = node.enter(owner + 2, &key(owner + 2))?;
        assert_eq!(node.enter(owner + 2, &key(owner + 2))?, entered);
        Ok(Self {
            owner,
            committed,
            running,
            entered,
        })
    }

    fn finish_on(self, node: &dyn Locks) -> Outcome {
        let owner = self.owner;
        node.commit(owner, &key(owner), self.committed)?;
        assert!(node.lock(owner, 1, &key(owner)).is_err());
        assert!(node.lock(owner + 1, 2, "rolled back").is_err());
        assert_eq!(node.lock(owner + 1, 1, &key(owner + 1))?, self.running);
        node.commit(owner + 1, &key(owner + 1), self.running)?;
        assert_eq!(node.enter(owner + 2, &key(owner + 2))?, self.entered);
        node.close_session(owner + 2)?;
        assert!((owner..owner + 3).all(|own| node.holder(&key(own)).is_none()));
        Ok(())
    }
}

#[test]
fn replicas_of_both_versions_lead_in_turn_until_the_format_is_raised() -> Outcome {
    let (first, second, third) = (old::replica(), new::replica(), new::replica());
    let fourth = old::replica();
    first.lead(1)?;
    commit(&first, &[&first, &second])?;
    third.install(&first.snapshot()?)?;
    fourth.install(&third.snapshot()?)?;
    let replicas: [&dyn Replica; 4] = [&first, &second, &third, &fourth];
    for (at, epoch) in (0..8).zip(2..) {
        let (leader, next) = (replicas[at % 4], replicas[(at + 1) % 4]);
        let left = Left::on(leader, &replicas, 10 * epoch)?;
        leader.lock(9 + 10 * epoch, 1, "late")?;
        commit(leader, &replicas)?;
        next.lead(epoch)?;
        commit(next, &replicas)?;
        assert!(
            leader.keep_alive(9 + 10 * epoch).is_none(),
            "it is forwarded"
        );
        for call in leader.calls() {
            leader.receive(&next.receive(&call)?.ok_or("it is a call")?)?;
        }
        next.commit(
            9 + 10 * epoch,
            "late",
            next.holder("late").ok_or("it is held")?,
        )?;
        left.finish_on(next)?;
        commit(next, &replicas)?;
    }

    second.lead(20)?;
    let left = Left::on(&second, &replicas, 200)?;
    commit(&second, &replicas)?;
    second.1.0.set_format(2)?;
    second.keep_alive(201).ok_or("it is here")??;
    let raised = second.cut().ok_or("it has a heartbeat")?;
    assert!(first.apply(&raised).is_err());
    second.apply(&raised)?;
    third.apply(&raised)?;
    third.lead(21)?;
    assert_eq!(third.1.0.format(), 2);
    left.finish_on(&third)
}

/// The member that serves the key, as soon as one does.
fn owner_of<'m>(members: &'m [Box<dyn Member>], key: &str) -> &'m dyn Member {
    let begun = Instant::now();
    loop {
        if let Some(member) = members.iter().find(|member| member.serves(key)) {
            return &**member;
        }
        assert!(begun.elapsed() < PATIENCE, "no member serves {key}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Whether a stream has a delta or a snapshot of that format.
fn has_format(directory: &Path, format: u8) -> bool {
    let start = [&b"tenureJD"[..], &[format, 0, 0, 0]].concat();
    let mut paths = std::fs::read_dir(directory).into_iter().flatten().flatten();
    paths.any(|entry| match std::fs::read(entry.path()) {
        Ok(bytes) => bytes.windows(start.len()).any(|window| window == start),
        Err(_) => has_format(&entry.path(), format),
    })
}

#[test]
fn a_cluster_keeps_its_locks_while_its_members_are_replaced() -> Outcome {
    let store = tempfile::tempdir()?;
    let store = store.path();
    let mut members = vec![old::member(store, "a")?];
    let mut held = vec![];
    let mut check = |members: &[Box<dyn Member>]| -> Outcome {
        // A shard may be on its way.
        for owner in (held.len() as u64..).take(12) {
            let begun = Instant::now();
            held.push(loop {
                let member = owner_of(members, &key(owner));
                let token = member.lock(owner, 1, &key(owner));
                match token.and_then(|token| member.flush(&key(owner)).map(|()| token)) {
                    Ok(token) => break token,
                    Err(error) => assert!(begun.elapsed() < PATIENCE, "{error}"),
                }
            });
        }
        for (owner, &token) in (0..).zip(&held) {
            let begun = Instant::now();
            while owner_of(members, &key(owner))
                .lock(owner, 1, &key(owner))
                .ok()
                != Some(token)
            {
                assert!(begun.elapsed() < PATIENCE, "the lock of {owner} is lost");
            }
        }
        Ok(())
    };
    check(&members)?;
    members.push(new::member(store, "b")?);
    check(&members)?;
    // The released member reads the stream of the new one.
    drop(members.pop());
    check(&members)?;
    members.push(new::member(store, "b")?);
    check(&members)?;
    assert!(has_format(store, 1) && !has_format(store, 2));

    members.remove(0).leave()?;
    members.push(new::member(store, "a")?);
    check(&members)?;
    assert!(has_format(store, 2));
    drop(members.remove(0));
    check(&members)
}
