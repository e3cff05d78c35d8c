//! Keeps a connection to each other member, and serves theirs.
//!
//! It carries the [pipes](super::pipes) of the service, so a failover needs no handshake and
//! no DNS. Both sides ping: that measures the round trip, finds a dead connection, and brings the
//! other node's [`PingReport`].

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::contacts::{ControlMessage, PingReport};
use super::member::RaftMember;
use super::observer::RaftTask;
use super::pipes::{PipeEvent, Pipes};
use super::rejoin::log_end;
use super::service::RaftService;
use super::types::position;
use super::wire::{decode, encode};
use crate::secret::tls::stream::PeerStream;

/// The pauses after a refused connection, which is cheap, and after any other failure.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const SLOW_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Keeps a connection to each present member. Never returns.
pub(super) async fn connect_to_members(member: Arc<dyn RaftService>) {
    let (mut tasks, mut members) = (
        JoinSet::new(),
        HashMap::<u64, (AbortHandle, Instant)>::new(),
    );
    let mut changes = member.raft.server_metrics();
    loop {
        let present = member.members();
        member.links.set_members(&present);
        for (&node, _) in present.nodes().filter(|(node, _)| **node != member.node) {
            member.links.prepare(node);
            let start = || {
                (
                    tasks.spawn(keep_connected(Arc::clone(&member), node)),
                    Instant::now(),
                )
            };
            members.entry(node).or_insert_with(start).1 = Instant::now();
        }
        // A leader that was removed may still have replies to send.
        for (_, (task, _)) in
            members.extract_if(|_, (_, seen)| seen.elapsed() > member.timing.failover())
        {
            task.abort();
        }
        while tasks.try_join_next().is_some() {}
        // The metrics of Raft's role may come before the others.
        let _ = timeout(member.timing.ping() / 2, changes.changed()).await;
    }
}

async fn keep_connected(member: Arc<dyn RaftService>, node: u64) {
    loop {
        let address = member.links.address(node);
        if address.is_empty() {
            sleep(SLOW_RETRY_INTERVAL).await;
            continue;
        }
        let error = match member.dialer.connect_pipes(&address, node).await {
            Ok((stream, version)) => {
                // A peer that ends each connection at once must not cause a busy loop.
                let earliest = Instant::now() + RETRY_INTERVAL;
                let error = stay_connected(&*member, node, stream, version).await;
                let cause = format!("the connection to {address} has ended: {error}");
                member.observer.fail(RaftTask::Peer, &cause);
                sleep_until(earliest).await;
                continue;
            }
            Err(error) => error,
        };
        let is_refused = error.kind() == io::ErrorKind::ConnectionRefused;
        if is_refused {
            member.on_closed_port(node);
        }
        member.links.note_failure(node, &error);
        sleep(if is_refused {
            RETRY_INTERVAL
        } else {
            SLOW_RETRY_INTERVAL
        })
        .await;
    }
}

async fn stay_connected(
    member: &dyn RaftService,
    node: u64,
    stream: Box<dyn PeerStream>,
    version: String,
) -> io::Error {
    let pipes = Arc::<Pipes>::default();
    member.contacts.add(node, version, Arc::clone(&pipes));
    scopeguard::defer! {
        let silence = member.contacts.remove(node);
        member.on_disconnect(silence);
    }
    carry(member, node, &pipes, stream, true).await
}

/// Runs one side of a connection with that node, until it ends.
pub(super) async fn carry(
    member: &dyn RaftService,
    node: u64,
    pipes: &Arc<Pipes>,
    stream: impl AsyncRead + AsyncWrite + Send + 'static,
    has_dialed: bool,
) -> io::Error {
    let start = Instant::now();
    let on_event = |event| match event {
        PipeEvent::Opened(pipe, purpose) => member.on_pipe(pipe, purpose),
        PipeEvent::Control(bytes) => match decode(&bytes) {
            Ok(ControlMessage::Ping(sent)) => {
                let pong = ControlMessage::Pong(sent, report(member, node), member.report());
                pipes.send_control(&encode(&pong));
            }
            Ok(ControlMessage::Pong(sent, report, of_service)) if has_dialed => {
                if report.vouches_for_tokens {
                    let asked = start + sent.min(start.elapsed());
                    member.history.skip.note_vouched(asked);
                }
                measure(member, node, start.elapsed().saturating_sub(sent), report);
                member.on_report(node, &of_service);
                member.has_news.notify_one();
            }
            Ok(ControlMessage::Message(message)) => {
                member.on_message(&message);
                member.has_news.notify_one();
            }
            Ok(ControlMessage::Pong(..)) | Err(_) => {}
        },
    };
    let ping = async {
        loop {
            pipes.send_control(&encode(&ControlMessage::Ping(start.elapsed())));
            // The accepting side pings only as a heartbeat, since its pongs may be delayed by large
            // requests.
            sleep(member.timing.ping() * if has_dialed { 1 } else { 3 }).await;
        }
    };
    tokio::select! {
        error = pipes.run(stream, &member.runtime, || member.timing.contact(), on_event) => error,
        never = ping => never,
    }
}

fn measure(member: &RaftMember, node: u64, round_trip: Duration, report: PingReport) {
    member.contacts.note_answer(node, round_trip, report);
    if let Some(delays) = member.contacts.delays() {
        member.timing.set(delays);
    }
}

fn report(member: &RaftMember, to: u64) -> PingReport {
    let committed = Arc::clone(
        &member
            .raft
            .metrics()
            .borrow_watched()
            .committed_membership_config,
    );
    PingReport {
        sync: member.log.write_time(),
        is_ready: member.is_ready_leader(),
        vouches_for_tokens: member.vouches_for_tokens(),
        last: log_end(member.store.last()),
        leaderless: member
            .log
            .state()
            .vote
            .filter(|_| member.misses_leader() && member.history.obstacle().is_none())
            .map(|vote| vote.term),
        offline: member.links.offline().collect(),
        removal: committed
            .get_node(&to)
            .is_none()
            .then(|| log_end(committed.log_id().map(position))),
    }
}
