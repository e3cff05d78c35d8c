//! Keeps a connection to each other member, and serves theirs.
//!
//! It carries the [pipes](super::pipes) of forwarded clients, so a failover needs no handshake and
//! no DNS. Both sides ping: that measures the round trip, finds a dead connection, and brings the
//! other node's [`Report`].

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::io::{AsyncRead, AsyncWrite, duplex};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::contacts::{Control, Report};
use super::master::Service;
use super::node::Group;
use super::pipes::{Event, Pipes, WINDOW};
use super::rejoin::log_end;
use super::types::position;
use super::wire::{Stream, decode, encode};
use crate::server::stats::Task;

/// The pauses after a refused connection, which is cheap, and after any other failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const SLOW_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Keeps a connection to each present member. Never returns.
pub(super) async fn connect_to_members(group: Arc<Group>) {
    let (mut tasks, mut members) = (
        JoinSet::new(),
        HashMap::<u64, (AbortHandle, Instant)>::new(),
    );
    tasks.spawn(loop_back(Arc::clone(&group)));
    let mut changes = group.raft.server_metrics();
    loop {
        let present = group.members();
        group.links.set_members(&present);
        for (&node, _) in present.nodes().filter(|(node, _)| **node != group.node) {
            group.links.prepare(node);
            let start = || {
                (
                    tasks.spawn(keep_connected(Arc::clone(&group), node)),
                    Instant::now(),
                )
            };
            members.entry(node).or_insert_with(start).1 = Instant::now();
        }
        // A leader that was removed may still have replies to send.
        for (_, (task, _)) in
            members.extract_if(|_, (_, seen)| seen.elapsed() > group.timing.failover())
        {
            task.abort();
        }
        while tasks.try_join_next().is_some() {}
        // The metrics of Raft's role may come before the others.
        let _ = timeout(group.timing.ping() / 2, changes.changed()).await;
    }
}

/// The commands that this node has forwarded go on in a pipe if it becomes the leader itself.
async fn loop_back(group: Arc<Group>) {
    let (near, far) = duplex(WINDOW);
    let accepted = Arc::default();
    let never = || Duration::from_secs(u32::MAX.into());
    tokio::join!(
        group.loopback.run(near, &group.runtime, never, drop),
        Pipes::run(&accepted, far, &group.runtime, never, |event| {
            if let Event::Opened(pipe, purpose) = event {
                let _ = group.opened.send((pipe, purpose));
            }
        })
    );
}

async fn keep_connected(group: Arc<Group>, node: u64) {
    loop {
        let address = group.links.address(node);
        if address.is_empty() {
            sleep(SLOW_RETRY_INTERVAL).await;
            continue;
        }
        let error = match group.dialer.connect_pipes(&address, node).await {
            Ok((stream, version)) => {
                let earliest = Instant::now() + RETRY_INTERVAL;
                let error = stay_connected(&group, node, stream, version).await;
                let cause = format!("the connection to {address} has ended: {error}");
                group.shards.stats.fail(Task::Peer, cause);
                sleep_until(earliest).await;
                continue;
            }
            Err(error) => error,
        };
        let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
        if is_refused {
            group.masters.lock().forget(node);
        }
        group.links.note_failure(node, &error);
        sleep(if is_refused {
            RETRY_INTERVAL
        } else {
            SLOW_RETRY_INTERVAL
        })
        .await;
    }
}

async fn stay_connected(group: &Group, node: u64, stream: Stream, version: String) -> io::Error {
    let pipes = Arc::<Pipes>::default();
    group.contacts.add(node, version, Arc::clone(&pipes));
    scopeguard::defer! {
        let silence = group.contacts.remove(node);
        group.shards.channels.expect_resubscriptions(silence);
    }
    carry(group, node, &pipes, stream, true).await
}

/// Runs one side of a connection with that node, until it ends.
pub(super) async fn carry(
    group: &Group,
    node: u64,
    pipes: &Arc<Pipes>,
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    has_dialed: bool,
) -> io::Error {
    let start = Instant::now();
    let on_event = |event| match event {
        Event::Opened(pipe, purpose) => _ = group.opened.send((pipe, purpose)),
        Event::Control(bytes) => match decode(&bytes) {
            Ok(Control::Ping(sent)) => {
                let pong = Control::Pong(sent, report(group, node), service(group));
                pipes.send_control(&encode(&pong));
            }
            Ok(Control::Pong(sent, report, service)) if has_dialed => {
                let round_trip = start.elapsed().saturating_sub(sent);
                measure(group, node, round_trip, report, service);
                if service.vouches_for_tokens {
                    group
                        .history
                        .skip
                        .note_vouched(start + sent.min(start.elapsed()));
                }
            }
            Ok(Control::Naming(naming)) => {
                group.masters.lock().merge(Some(naming));
                group.has_news.notify_one();
            }
            Ok(Control::Pong(..)) | Err(_) => {}
        },
    };
    let ping = async {
        loop {
            pipes.send_control(&encode(&Control::Ping(start.elapsed())));
            // The accepting side pings only as a heartbeat, since its pongs may be delayed by large
            // requests.
            sleep(group.timing.ping() * if has_dialed { 1 } else { 3 }).await;
        }
    };
    tokio::select! {
        error = pipes.run(stream, &group.runtime, || group.timing.contact(), on_event) => error,
        never = ping => never,
    }
}

fn measure(group: &Group, node: u64, round_trip: Duration, report: Report, service: Service) {
    group.contacts.note_answer(node, round_trip, report);
    group.masters.lock().note(node, service);
    group.has_news.notify_one();
    if let Some(delays) = group.contacts.delays() {
        group.timing.set(delays);
    }
}

fn service(group: &Group) -> Service {
    let stats = &group.shards.stats;
    let vouches_for_tokens = group.vouches_for_tokens();
    let can_serve = group.can_serve();
    let mut masters = group.masters.lock();
    Service {
        naming: masters.naming,
        can_serve,
        load: masters.own_load(stats.lock_users.get(), stats.lock_commands.get(), can_serve),
        vouches_for_tokens,
    }
}

fn report(group: &Group, to: u64) -> Report {
    let committed = Arc::clone(
        &group
            .raft
            .metrics()
            .borrow_watched()
            .committed_membership_config,
    );
    Report {
        sync: group.log.write_time(),
        is_ready: group.is_ready_leader(),
        last: log_end(group.store.last()),
        leaderless: group
            .log
            .state()
            .vote
            .filter(|_| group.misses_leader() && group.history.obstacle().is_none())
            .map(|vote| vote.term),
        offline: group.links.offline().collect(),
        removal: committed
            .get_node(&to)
            .is_none()
            .then(|| log_end(committed.log_id().map(position))),
    }
}
