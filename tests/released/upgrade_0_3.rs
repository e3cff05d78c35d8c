//! Running logs and clusters go from release 0.3.0 to this version, one node at a time, while
//! coordinators of both versions hold locks. `.ci/package programs` builds this with both
//! libraries. The test of a `Cluster` runs in real time.

mod failovers;
mod rolling;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::error::Error;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;
type Work<'a, T = ()> = Pin<Box<dyn Future<Output = Outcome<T>> + 'a>>;
type Reply = Box<dyn FnOnce(Vec<u8>) + Send>;

const TTL: Duration = Duration::from_secs(600);
const PATIENCE: Duration = Duration::from_secs(60);
const ROUND: Duration = Duration::from_millis(20);

struct Call {
    leader: Option<u64>,
    bytes: Vec<u8>,
    reply: Reply,
}

/// A coordinating node of either version.
trait Client {
    /// Takes durable locks of each kind, on both sides of "m". Returns the work that ends them.
    fn hold(&self, owner: u64) -> Work<'_, Work<'_>>;
    /// Whether each key of `hold` is refused.
    fn refusals(&self, owner: u64) -> Work<'_, Vec<bool>>;
    /// Locks the first key. The returned work locks the second, and says if it met a deadlock.
    fn transfer(&self, owner: u64, keys: [&'static str; 2]) -> Work<'_, Work<'_, bool>>;
    /// What the first guard of a shared lease says of its mode, while a second one changes that.
    fn modes(&self, owner: u64) -> Work<'_, Vec<String>>;
    /// Takes so many entries of a lease. The returned work takes two more, releases all, and says
    /// whether the key is still held.
    fn nest(&self, owner: u64, entries: usize, is_shared: bool) -> Work<'_, Work<'_, bool>>;
}

/// A node on a manual clock. A server has replicas of the logs 0 and 1.
trait Host: Client {
    fn node(&self) -> &dyn Any;
    fn pass_a_round(&self);
    fn receive(&self, call: Call);
    fn elect(&self, log: usize, name: u64) -> Work<'static>;
    fn depose(&self, log: usize);
    /// Moves the keys from "m" on to the other log.
    fn move_from(&self, log: usize) -> Work<'static>;
    fn proposal(&self) -> Option<(usize, Vec<u8>)>;
    fn apply(&self, log: usize, entry: &[u8]) -> Outcome;
    fn snapshot(&self, log: usize) -> Outcome<(u64, Vec<u8>)>;
    fn install(&self, log: usize, snapshot: (u64, Vec<u8>)) -> Outcome;
}

trait Member: Client {
    fn leave(&self) -> Outcome;
}

fn keys(owner: u64) -> [String; 4] {
    ["account", "stock", "report", "job"].map(|kind| format!("{kind}/with/a/long/name/{owner}"))
}

macro_rules! version {
    ($module:ident, $library:ident) => {
        mod $module {
            use $library::Mode::{Exclusive, Shared};
            use $library::node::cluster::{Cluster, File};
            use $library::node::{Change, LogReplica, Node, NodeBuilder, Routing, Span};
            use $library::{AcquireError, LockManager, ManualClock};

            use super::*;

            struct Of<T>(Node, T);

            struct Parts {
                clock: ManualClock,
                replicas: Vec<LogReplica>,
            }

            fn builder() -> NodeBuilder {
                Node::builder("bank", Routing::Ranges)
            }

            fn host(builder: NodeBuilder) -> Outcome<Of<Parts>> {
                let (clock, replicas) = (ManualClock::new(), vec![]);
                let locks = LockManager::builder().clock(clock.clone()).driver(false);
                Ok(Of(builder.locks(locks).build()?, Parts { clock, replicas }))
            }

            pub(super) fn server() -> Outcome<Box<dyn Host>> {
                let mut server = host(builder())?;
                server.1.replicas = vec![
                    LogReplica::new(&server.0, 0, Span::keys("", ""))?,
                    LogReplica::builder(&server.0, 1).build()?,
                ];
                Ok(Box::new(server))
            }

            pub(super) fn client(network: Sender<Call>) -> Outcome<Box<dyn Host>> {
                let client = host(builder().coordinating())?;
                client.0.forward_with(PATIENCE, move |call| {
                    _ = network.send(Call {
                        leader: call.leader(),
                        bytes: call.bytes().to_vec(),
                        reply: Box::new(move |answer| call.answer(&answer).unwrap()),
                    });
                });
                Ok(Box::new(client))
            }

            pub(super) fn member(
                store: &Path,
                address: &str,
                serves: bool,
            ) -> Outcome<Box<dyn Member>> {
                let builder = Cluster::builder(builder().coordinating(), File::new(store), address);
                let builder = builder
                    .spans([Span::keys("", "m"), Span::keys("m", "")])
                    .term(PATIENCE)
                    .with_journal();
                let builder = if serves {
                    builder
                } else {
                    builder.routes_only()
                };
                let cluster = builder.join().wait_timeout(PATIENCE)?;
                cluster.served().wait_timeout(PATIENCE)?;
                Ok(Box::new(Of(cluster.node().clone(), cluster)))
            }

            fn boxed(change: Change) -> Work<'static> {
                Box::pin(async { Ok(change.await?) })
            }

            fn is_refused<T>(answer: Result<T, AcquireError>) -> Outcome<bool> {
                match answer {
                    Ok(_) => Ok(false),
                    Err(AcquireError::Held { .. }) => Ok(true),
                    Err(other) => Err(other.into()),
                }
            }

            impl<T> Client for Of<T> {
                fn hold(&self, owner: u64) -> Work<'_, Work<'_>> {
                    Box::pin(async move {
                        let (node, [account, stock, report, job]) = (&self.0, keys(owner));
                        let mut work = node.transaction(owner, TTL);
                        work.lock_all([(account, Exclusive), (stock, Exclusive)])
                            .await?;
                        work.lock_byte_range(&node.space(owner), "k".."p", Exclusive)
                            .await?;
                        work.keep_alive_async().await?;
                        let outer = node.acquire(&report, owner, TTL).reentrant().await?;
                        let inner = node.acquire(&report, owner, TTL).reentrant().await?;
                        let session = node.session(owner, TTL)?;
                        session.acquire(job).await?.detach();
                        let end: Work<'_> = Box::pin(async move {
                            work.prepare_async().await?;
                            work.commit_async().await?;
                            inner.release_async().await?;
                            outer.renew_async(TTL).await?;
                            let token = outer.token();
                            outer.release_async().await?;
                            let next = node.acquire(report, 0, TTL).await?;
                            assert!(next.token() > token, "I2");
                            next.release_async().await?;
                            session.keep_alive_async().await?;
                            Ok(session.close_async().await?)
                        });
                        Ok(end)
                    })
                }

                fn refusals(&self, owner: u64) -> Work<'_, Vec<bool>> {
                    Box::pin(async move {
                        let (mut rival, mut refusals) = (self.0.transaction(0, TTL), vec![]);
                        for key in keys(owner) {
                            refusals
                                .push(is_refused(rival.lock(key, Exclusive).try_async().await)?);
                        }
                        for position in ["k", "o"] {
                            let request =
                                rival.lock_bytes(&self.0.space(owner), position, Exclusive);
                            refusals.push(is_refused(request.try_async().await)?);
                        }
                        rival.commit_async().await?;
                        Ok(refusals)
                    })
                }

                fn transfer(
                    &self,
                    owner: u64,
                    keys: [&'static str; 2],
                ) -> Work<'_, Work<'_, bool>> {
                    Box::pin(async move {
                        let mut work = self.0.transaction(owner, TTL).with_age(owner);
                        work.lock(keys[0], Exclusive).await?;
                        let rest: Work<'_, bool> = Box::pin(async move {
                            match work.lock(keys[1], Exclusive).await {
                                Ok(_) => Ok(false),
                                Err(AcquireError::Deadlock { .. }) => Ok(true),
                                Err(other) => Err(other.into()),
                            }
                        });
                        Ok(rest)
                    })
                }

                fn modes(&self, owner: u64) -> Work<'_, Vec<String>> {
                    Box::pin(async move {
                        let enter = || self.0.acquire(owner, owner, TTL).shared().reentrant();
                        let (first, mut second) = (enter().await?, enter().await?);
                        let mut modes = vec![first.mode()];
                        second.upgrade(TTL).await?;
                        modes.push(first.mode());
                        second.downgrade_async().await?;
                        modes.push(first.mode());
                        second.upgrade(TTL).await?;
                        modes.push(first.mode());
                        second.release_async().await?;
                        modes.push(first.mode());
                        first.release_async().await?;
                        Ok(modes.iter().map(|mode| format!("{mode:?}")).collect())
                    })
                }

                fn nest(
                    &self,
                    owner: u64,
                    entries: usize,
                    is_shared: bool,
                ) -> Work<'_, Work<'_, bool>> {
                    let mode = if is_shared { Shared } else { Exclusive };
                    let enter = move || async move {
                        let request = self.0.acquire(owner, owner, TTL).mode(mode);
                        request.reentrant().await
                    };
                    Box::pin(async move {
                        let mut guards = vec![];
                        for _ in 0..entries {
                            guards.push(enter().await?);
                        }
                        let rest: Work<'_, bool> = Box::pin(async move {
                            let token = guards[0].token();
                            guards.extend(<[_; 2]>::from(tokio::try_join!(enter(), enter())?));
                            // The second guard goes last.
                            guards.rotate_left(2);
                            for guard in guards {
                                assert_eq!(guard.token(), token);
                                let rival = self.0.acquire(owner, 0, TTL).try_async();
                                assert!(is_refused(rival.await)?, "I1");
                                guard.release_async().await?;
                            }
                            is_refused(self.0.acquire(owner, 0, TTL).try_async().await)
                        });
                        Ok(rest)
                    })
                }
            }

            impl Host for Of<Parts> {
                fn node(&self) -> &dyn Any {
                    &self.0
                }

                fn pass_a_round(&self) {
                    self.1.clock.advance(ROUND);
                    self.0.advance();
                }

                fn receive(&self, call: Call) {
                    // An old node refuses a later format.
                    _ = self.0.receive_with(&call.bytes, call.reply);
                }

                fn elect(&self, log: usize, name: u64) -> Work<'static> {
                    self.1.replicas[log].elected(name);
                    boxed(self.1.replicas[log].ready())
                }

                fn depose(&self, log: usize) {
                    self.1.replicas[log].deposed();
                }

                fn move_from(&self, log: usize) -> Work<'static> {
                    boxed(self.1.replicas[log].move_to(Span::keys("m", ""), 1 - log as u64))
                }

                fn proposal(&self) -> Option<(usize, Vec<u8>)> {
                    let proposal = self
                        .1
                        .replicas
                        .iter()
                        .find_map(|it| it.next_proposal().now())?;
                    Some((proposal.log() as usize, proposal.into_bytes()))
                }

                fn apply(&self, log: usize, entry: &[u8]) -> Outcome {
                    let replica = &self.1.replicas[log];
                    Ok(replica.apply(replica.applied() + 1, entry)?)
                }

                fn snapshot(&self, log: usize) -> Outcome<(u64, Vec<u8>)> {
                    let replica = &self.1.replicas[log];
                    Ok((replica.applied(), replica.snapshot()?))
                }

                fn install(&self, log: usize, (index, bytes): (u64, Vec<u8>)) -> Outcome {
                    Ok(self.1.replicas[log].install(index, &bytes)?)
                }
            }

            impl Member for Of<Cluster> {
                fn leave(&self) -> Outcome {
                    Ok(self.1.leave().wait_timeout(PATIENCE)?)
                }
            }
        }
    };
}

version!(old, previous);
version!(new, tenure);

/// Three servers, a client of each version, their network, and their logs.
struct System {
    servers: RefCell<[Box<dyn Host>; 3]>,
    clients: [Box<dyn Host>; 2],
    calls: Receiver<Call>,
    turn: Cell<u64>,
}

impl System {
    fn new(server: fn() -> Outcome<Box<dyn Host>>) -> Outcome<Self> {
        let (network, calls) = channel();
        let system = Self {
            servers: RefCell::new([server()?, server()?, server()?]),
            clients: [old::client(network.clone())?, new::client(network)?],
            calls,
            turn: Cell::new(0),
        };
        system.elect([0, 1])?;
        Ok(system)
    }

    fn run<T>(&self, work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let (mut work, servers) = (pin!(work), self.servers.borrow());
        for _ in 0..10_000 {
            if let Poll::Ready(outcome) =
                work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return outcome;
            }
            for call in self.calls.try_iter() {
                let next = || self.turn.replace((self.turn.get() + 1) % 3);
                servers[call.leader.unwrap_or_else(next) as usize].receive(call);
            }
            while let Some((log, entry)) = servers.iter().find_map(|it| it.proposal()) {
                servers.iter().try_for_each(|it| it.apply(log, &entry))?;
            }
            for host in servers.iter().chain(&self.clients) {
                host.pass_a_round();
            }
        }
        Err("the work does not end".into())
    }

    fn elect(&self, leaders: [usize; 2]) -> Outcome {
        let servers = self.servers.borrow();
        for (log, leader) in leaders.into_iter().enumerate() {
            for server in servers.iter() {
                server.depose(log);
            }
            self.run(servers[leader].elect(log, leader as u64))?;
        }
        Ok(())
    }

    /// The next server starts from the snapshots of the one at `source`.
    fn replace(&self, index: usize, next: Box<dyn Host>, source: usize) -> Outcome {
        let mut servers = self.servers.borrow_mut();
        for log in 0..2 {
            next.install(log, servers[source].snapshot(log)?)?;
        }
        servers[index] = next;
        Ok(())
    }

    fn assert_a_deadlock_has_one_victim(&self) -> Outcome {
        let older = self.run(self.clients[0].transfer(1, ["alice", "zoe"]))?;
        let younger = self.run(self.clients[1].transfer(2, ["zoe", "alice"]))?;
        let (first, second) = self.run(async { tokio::try_join!(older, younger) })?;
        assert_ne!(first, second);
        Ok(())
    }
}

/// The rival finds the owner's locks held until their end, and free afterwards.
async fn finish(owner: u64, end: Work<'_>, rival: &dyn Client) -> Outcome {
    assert_eq!(rival.refusals(owner).await?, [true; 6], "I1");
    end.await?;
    assert_eq!(rival.refusals(owner).await?, [false; 6]);
    Ok(())
}

#[test]
fn clients_of_both_versions_keep_their_locks_while_the_replicas_of_logs_are_replaced() -> Outcome {
    let system = System::new(old::server)?;
    let [old_client, new_client] = &system.clients;
    system.run(system.servers.borrow()[0].move_from(0))?;
    for index in 0..3 {
        let other = (index + 1) % 3;
        let old_work = system.run(old_client.hold(10))?;
        let new_work = system.run(new_client.hold(20))?;
        system.replace(index, new::server()?, index)?;
        // Until the last step, each version leads the other, and sends it a shard.
        for leaders in [[other, index], [index, other]] {
            system.elect(leaders)?;
            for log in [1, 0] {
                system.run(system.servers.borrow()[leaders[log]].move_from(log))?;
            }
        }
        if index == 0 {
            // An old replica that has fallen behind gets the snapshots of a new one.
            system.replace(2, old::server()?, 0)?;
            system.elect([0, 2])?;
        }
        system.run(finish(10, old_work, &**new_client))?;
        system.run(finish(20, new_work, &**old_client))?;
        system.assert_a_deadlock_has_one_victim()?;
    }
    Ok(())
}

#[test]
fn the_guards_of_a_lease_report_the_same_modes_in_both_versions() -> Outcome {
    for server in [old::server, new::server] {
        let system = System::new(server)?;
        let [old_client, new_client] = &system.clients;
        let released = system.run(old_client.modes(10))?;
        assert_eq!(released[..3], ["Shared", "Exclusive", "Shared"]);
        assert_eq!(system.run(new_client.modes(20))?, released);
    }
    Ok(())
}

#[test]
fn a_lease_is_entered_again_after_a_failover_between_the_versions() -> Outcome {
    // Server 2 is the new one. A request goes to the former leader first, or to any server.
    for leaders in [[2, 0], [0, 2], [0, 1], [1, 1]] {
        for (entries, is_shared) in [(1, true), (1, false), (2, true), (2, false)] {
            for client in 0..2 {
                let system = System::new(old::server)?;
                system.replace(2, new::server()?, 0)?;
                system.elect([leaders[0], 1])?;
                let rest = system.run(system.clients[client].nest(10, entries, is_shared))?;
                system.elect([leaders[1], 1])?;
                println!("{leaders:?}, {entries} entries, shared: {is_shared}, client {client}");
                // An old node has no call that ends the further entry of a new one.
                let is_left_to_expire = (leaders, entries, client) == ([2, 0], 2, 1);
                assert_eq!(system.run(rest)?, is_left_to_expire);
            }
        }
    }
    Ok(())
}

#[tokio::test]
async fn coordinating_members_lock_each_others_keys_while_they_are_replaced() -> Outcome {
    let store = tempfile::tempdir()?;
    let store = store.path();
    let [a, b] = [
        old::member(store, "a", true)?,
        old::member(store, "b", true)?,
    ];
    let client = old::member(store, "client", false)?;
    let throughout = client.hold(10).await?;
    let of_old_member = b.hold(20).await?;

    a.leave()?;
    let a = new::member(store, "a", true)?;
    let of_new_member = a.hold(30).await?;
    finish(20, of_old_member, &*a).await?;

    b.leave()?;
    let b = new::member(store, "b", true)?;
    finish(30, of_new_member, &*client).await?;
    finish(10, throughout, &*b).await
}
