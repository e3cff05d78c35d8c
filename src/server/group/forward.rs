//! Forwards the commands of one client to the leader, in a pipe of their own.
//!
//! The leader reads them as it reads any client's, and replies in [frames](crate::server::frames).
//!
//! If the leader changes, or the pipe breaks:
//!
//! - A request that was not sent, or got an empty frame, goes to the next leader. Without one, it
//!   gets `CLUSTERDOWN`.
//! - A request that was sent and has no answer gets its reply from [the log](super::outcomes). If
//!   the log has none, it counts as not sent.
//! - If the log does not decide that in time, the request may have run: the client is disconnected.
//!
//! A request does not go to the next leader if its client has stopped sending: the client may have
//! retried it elsewhere. A node that shuts down goes on forwarding, but withdraws the requests
//! that wait for a lock. It closes their pipe, and so learns from the log what they have got.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::node::ServerGroup;
use super::outcomes::Tunnel;
use super::tunnels::{NOT_SERVING, TunnelOpening, TunnelTask};
use super::upstream::{ForwardedRequest, Upstream, WatchUse, flush};
use crate::raft::KnownLeader;
use crate::raft::pipes::{Pipe, Pipes, WINDOW};
use crate::raft::wire::encode;
use crate::raft::within;
use crate::server::frames::ReplyFrame;
use crate::server::resp::Replies;
use crate::server::stats;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node that shuts down tries to reach a leader. The other nodes may be ending too.
const LAST_ATTEMPTS: Duration = Duration::from_secs(2);
/// A leader that closes that many pipes of a client in a row has disconnected it on purpose.
const MAX_CLOSINGS: u32 = 3;

const NO_LEADER: &str = "it is not the leader any more, and no other has taken over";
const UNFINISHED: &str = "ERR the leader has failed, and the change may be unfinished: look at TENURE.GROUP STATUS, and repeat it";
const CLOSES: &str = "it closes the client's connection, as for a limit of memory: see its log";
const LEAVING: &str = "TRYAGAIN this node is shutting down: use another one";

/// The outcome of a request.
#[derive(Debug)]
pub(crate) enum ForwardOutcome {
    Reply(ReplyFrame),
    /// It has not run, since no leader has taken it. With the error reply.
    Refusal(String),
}

/// The state that a forwarder shares with its relay. One task uses both.
#[derive(Debug, Default)]
struct RelayState {
    buffered: AtomicUsize,
    is_input_over: AtomicBool,
}

/// It works only while it is polled, so a client that does not read holds up its pipe. Dropping it
/// ends a wait at the leader.
pub(crate) struct Forwarder {
    requests: mpsc::UnboundedSender<ForwardedRequest>,
    answers: mpsc::UnboundedReceiver<ForwardOutcome>,
    /// `None` once an outcome is unknown.
    relay: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    shared: Arc<RelayState>,
}

impl Forwarder {
    /// `client` is the client's address, for the leader's log messages. If it `resends` unanswered
    /// commands by itself, it needs no early refusal.
    pub(crate) fn new(group: Arc<ServerGroup>, client: &str, resends: bool) -> Self {
        let (requests, incoming) = mpsc::unbounded_channel();
        let (outgoing, answers) = mpsc::unbounded_channel();
        let shared = Arc::<RelayState>::default();
        let mut relay = Relay {
            leader: group.leader.subscribe(),
            group,
            client: client.into(),
            resends,
            incoming,
            outgoing,
            shared: Arc::clone(&shared),
            queue: VecDeque::new(),
            attempts: Attempts::default(),
        };
        let relay = async move {
            if let Err(error) = relay.run().await {
                let cause = format_args!(
                    "disconnected a client, since the outcome of its command is unknown: {error}"
                );
                relay
                    .group
                    .shards
                    .stats
                    .fail(stats::BackgroundTask::Forward, cause);
            }
        };
        Self {
            requests,
            answers,
            relay: Some(Box::pin(relay)),
            shared,
        }
    }

    /// The caller limits the requests without an answer.
    pub(crate) fn send(&self, request: ForwardedRequest) {
        let _ = self.requests.send(request);
    }

    /// Records that the client has closed its connection, or half of it.
    pub(crate) fn end_input(&self) {
        self.shared.is_input_over.store(true, Ordering::Relaxed);
    }

    /// The answers come in the order of the requests. `None` if the outcome of the next is unknown.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<ForwardOutcome>> {
        if self.answers.is_empty() {
            self.relay
                .take_if(|relay| relay.as_mut().poll(context).is_ready());
        }
        match self.answers.try_recv() {
            Err(_) if self.relay.is_some() => Poll::Pending,
            answer => Poll::Ready(answer.ok()),
        }
    }

    /// The bytes of its buffers. While it is not polled, its pipe may fill up too.
    pub(crate) fn memory(&self, is_polled: bool) -> usize {
        self.shared.buffered.load(Ordering::Relaxed) + if is_polled { 0 } else { WINDOW }
    }
}

impl fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Forwarder").finish_non_exhaustive()
    }
}

struct Relay {
    group: Arc<ServerGroup>,
    leader: watch::Receiver<Option<KnownLeader>>,
    client: Box<str>,
    resends: bool,
    incoming: mpsc::UnboundedReceiver<ForwardedRequest>,
    outgoing: mpsc::UnboundedSender<ForwardOutcome>,
    shared: Arc<RelayState>,
    /// The requests without an answer.
    queue: VecDeque<ForwardedRequest>,
    attempts: Attempts,
}

/// The failures since the last answer.
#[derive(Default)]
struct Attempts {
    /// The Raft term of the last leader that has taken the requests without answering, and when it
    /// first did so.
    failed: Option<(u64, Instant)>,
    closings: u32,
    cause: Option<io::Error>,
}

/// A pipe to a leader.
struct LeaderPipe {
    leader: KnownLeader,
    stream: Pipe,
    tunnel: Tunnel,
    pipes: Arc<Pipes>,
}

impl Relay {
    async fn run(&mut self) -> io::Result<()> {
        let group = Arc::clone(&self.group);
        let mut last_attempt = None;
        loop {
            if self.queue.is_empty() {
                let Some(request) = self.incoming.recv().await else {
                    return Ok(());
                };
                self.queue.push_back(request);
            }
            let is_wait = self.queue[0].waits_since.is_some();
            if is_wait && *group.has_left.borrow() {
                self.refuse_first(LEAVING);
                // If the connection closes at this answer, its later requests must not have run.
                yield_now().await;
                continue;
            }
            let since = self
                .attempts
                .failed
                .map_or_else(Instant::now, |(_, since)| since);
            if since.elapsed() > group.timing.leader() {
                self.refuse_all();
                continue;
            }
            let is_late = self.attempts.failed.is_some() || !group.reaches_leader();
            // Boxed, so that the rare steps do not enlarge the future of every client.
            let connect = within(since, || group.timing.leader(), Box::pin(self.connect()));
            let route = tokio::select! {
                biased;
                () = left(&group), if is_wait => continue,
                () = Box::pin(given_up(&group, &mut last_attempt)) => None,
                route = connect => route.flatten(),
            };
            let is_given_up = is_late && self.shared.is_input_over.load(Ordering::Relaxed);
            let Some(route) = route.filter(|_| !is_given_up) else {
                self.refuse_all();
                continue;
            };
            let term = route.leader.term;
            let start = Instant::now();
            self.relay(route).await?;
            self.shared.buffered.store(0, Ordering::Relaxed);
            if self.queue.is_empty() {
                continue;
            }
            // A command that has waited for a lock has a new timeout at each failover.
            let is_again = self
                .attempts
                .failed
                .is_some_and(|(failed, _)| failed == term);
            if is_again && start.elapsed() < group.timing.leader() {
                let _ = timeout(RETRY_INTERVAL, self.leader.changed()).await;
            } else {
                self.attempts.failed = Some((term, Instant::now()));
            }
        }
    }

    fn refuse_all(&mut self) {
        self.queue
            .extend(std::iter::from_fn(|| self.incoming.try_recv().ok()));
        let error = if *self.group.has_left.borrow() {
            LEAVING.to_owned()
        } else {
            self.group.unavailable(self.attempts.cause.as_ref())
        };
        while !self.queue.is_empty() {
            self.refuse_first(&error);
        }
    }

    fn refuse_first(&mut self, error: &str) {
        if self.queue[0].is_in_doubt {
            self.answer_here();
        } else {
            self.pass_on(ForwardOutcome::Refusal(error.to_owned()));
        }
    }

    /// Answers a request that is in doubt, or an `EXEC` whose watches are lost.
    fn answer_here(&mut self) {
        let Some(request) = self.queue.front() else {
            return;
        };
        let db = request.db;
        let is_resp3 = request.is_resp3;
        let bytes = vec![];
        let mut replies = Replies { bytes, is_resp3 };
        if request.is_in_doubt {
            replies.error(UNFINISHED);
        } else {
            replies.nil_array();
        }
        let reply = replies.bytes[..].into();
        self.answer(ReplyFrame {
            reply,
            db,
            is_resp3,
        });
    }

    fn answer(&mut self, frame: ReplyFrame) {
        self.pass_on(ForwardOutcome::Reply(frame));
    }

    fn pass_on(&mut self, answer: ForwardOutcome) {
        self.queue.pop_front();
        self.attempts = Attempts::default();
        let _ = self.outgoing.send(answer);
    }

    /// `None` if the client had better not wait.
    async fn connect(&mut self) -> Option<LeaderPipe> {
        let group = Arc::clone(&self.group);
        loop {
            let leader = self.leader.borrow_and_update().clone();
            if let Some(leader) =
                leader.filter(|leader| leader.term >= *group.outcomes.term.borrow())
            {
                let open = async {
                    let _ = timeout(RETRY_INTERVAL, group.wait_for_pipes(&leader)).await;
                    open(&group, leader, &self.client)
                };
                tokio::select! {
                    route = open => match route {
                        Ok(route) => return Some(route),
                        Err(error) => self.attempts.cause = Some(error),
                    },
                    _ = self.leader.changed() => continue,
                }
            }
            if !self.resends && group.is_stranded_master() {
                return None;
            }
            let _ = timeout(RETRY_INTERVAL, self.leader.changed()).await;
        }
    }

    /// Returns `Ok` once it is certain that the remaining requests have had no effect.
    async fn relay(&mut self, route: LeaderPipe) -> io::Result<()> {
        let group = Arc::clone(&self.group);
        let leader = &route.leader;
        let tunnel = &route.tunnel;
        let (mut reader, mut writer) = tokio::io::split(route.stream);
        let mut upstream = Upstream::new(tunnel);
        let mut replaced = replaced(&group, leader, tunnel).boxed();
        let mut is_flushed = true;
        let mut has_waited = false;
        let mut left = left(&group).boxed();
        let mut has_left = false;
        let ended = loop {
            has_left |= *group.has_left.borrow();
            let is_led = self.is_led_by(leader);
            if is_led {
                self.send_queued(&mut upstream, has_left);
            }
            let is_wait = |request: &ForwardedRequest| request.waits_since.is_some();
            let must_withdraw = has_left && self.queue.front().is_some_and(is_wait);
            if (must_withdraw || !is_led) && upstream.is_idle() {
                return Ok(());
            } else if must_withdraw {
                break Some(io::ErrorKind::UnexpectedEof.into());
            }
            is_flushed &= upstream.output.is_empty();
            self.shared
                .buffered
                .store(upstream.prepare_read(), Ordering::Relaxed);
            tokio::select! {
                // The end of an idle pipe is seen before a request is sent into it.
                biased;
                read = reader.read_buf(&mut upstream.input) => match read {
                    Ok(0) => break Some(io::ErrorKind::UnexpectedEof.into()),
                    Ok(_) if upstream.take_answers(|frame| self.answer(frame)) => {}
                    Ok(_) => {
                        self.attempts.cause = Some(io::Error::other(NOT_SERVING));
                        return Ok(());
                    }
                    Err(error) => break Some(error),
                },
                Some(request) = self.incoming.recv() => self.queue.push_back(request),
                // After an error, the answers that have arrived are still read.
                _ = flush(&mut writer, &mut upstream.output), if !is_flushed => is_flushed = true,
                _ = self.leader.changed() => {}
                () = &mut left, if !has_left => has_left = true,
                is_settled = &mut replaced => {
                    let has_receipts = self.queue.iter().take(upstream.unanswered()).all(|request| request.has_receipt);
                    if !is_settled || has_receipts || std::mem::replace(&mut has_waited, true) {
                        break (!is_settled).then(|| io::Error::other(NO_LEADER));
                    }
                    // A leader that was asked to hand over, or to remove itself, replies
                    // afterwards.
                    replaced = sleep(group.timing.contact()).map(|()| true).boxed();
                }
            }
        };
        drop((reader, writer));
        if upstream.is_idle() {
            return Ok(());
        }
        let unknown =
            |cause: &dyn fmt::Display| io::Error::other(format!("{}: {cause}", leader.address));
        match ended {
            None => {}
            Some(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.attempts.closings += u32::from(!route.pipes.is_closed());
                if self.attempts.closings >= MAX_CLOSINGS {
                    return Err(unknown(&CLOSES));
                }
                let settled = Box::pin(settle(&group, leader, tunnel));
                let settled = within(Instant::now(), || 2 * group.timing.failover(), settled).await;
                settled.ok_or_else(|| unknown(&NO_LEADER))?;
                // A leader has just committed, so the wait for one begins anew.
                self.attempts.failed = None;
            }
            Some(error) => return Err(unknown(&error)),
        }
        let unanswered = upstream.recover(|frame| self.answer(frame));
        let unanswered = unanswered.ok_or_else(|| unknown(&"the log lacks a reply"))?;
        for request in self.queue.iter_mut().take(unanswered) {
            request.is_in_doubt = !request.has_receipt;
        }
        Ok(())
    }

    fn is_led_by(&self, leader: &KnownLeader) -> bool {
        let current = self.leader.borrow();
        current.as_ref().is_some_and(|current| current.is(leader))
    }

    fn send_queued(&mut self, upstream: &mut Upstream<'_>, has_left: bool) {
        while let Some(request) = self.queue.get(upstream.unanswered()) {
            if has_left && request.waits_since.is_some() {
                return;
            }
            let lacks_watches = request.watching == WatchUse::Needed && !upstream.has_watches;
            if !lacks_watches && !request.is_in_doubt {
                upstream.send(request);
            } else if upstream.is_idle() {
                self.answer_here();
            } else {
                return;
            }
        }
    }
}

/// Returns when this node shuts down, and has handed over.
async fn left(group: &ServerGroup) {
    let _ = group
        .has_left
        .subscribe()
        .wait_for(|has_left| *has_left)
        .await;
}

/// Returns when this node shuts down, and stops looking for a leader. It keeps that time in
/// `deadline`.
async fn given_up(group: &ServerGroup, deadline: &mut Option<Instant>) {
    left(group).await;
    if group.follows() {
        sleep_until(*deadline.get_or_insert_with(|| Instant::now() + LAST_ATTEMPTS)).await;
    }
}

fn open(group: &ServerGroup, leader: KnownLeader, client: &str) -> io::Result<LeaderPipe> {
    let pipes = group.pipes_to(&leader)?;
    let term = leader.term;
    let task = TunnelTask::Serve(client.into());
    let tunnel = group.outcomes.begin_tunnel(term);
    Ok(LeaderPipe {
        leader,
        stream: pipes.open(tunnel.number, &encode(&TunnelOpening { term, task })),
        tunnel,
        pipes,
    })
}

/// Returns true when the tunnel is settled, or false when the leader has been away for too long.
async fn replaced(group: &ServerGroup, leader: &KnownLeader, tunnel: &Tunnel) -> bool {
    let mut view = group.leader.subscribe();
    let is_same =
        |current: &Option<KnownLeader>| current.as_ref().is_some_and(|current| current.is(leader));
    let limit = || 2 * group.timing.failover();
    let away = async {
        while view.wait_for(|current| !is_same(current)).await.is_ok() {
            let back = async { view.wait_for(is_same).await.is_ok() };
            if within(Instant::now(), limit, back).await.is_none() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = tunnel.settled() => true,
        () = away => false,
    }
}

/// Returns when the tunnel is settled. Its pipe has closed, and the leader may still be there.
async fn settle(group: &ServerGroup, leader: &KnownLeader, tunnel: &Tunnel) {
    let term = tunnel.term;
    let task = TunnelTask::Settle(tunnel.number);
    let opening = encode(&TunnelOpening { term, task });
    let ask = async {
        loop {
            group.wait_for_pipes(leader).await;
            if let Ok(pipes) = group.pipes_to(leader) {
                // The leader closes it when it has done the work, or can't.
                let _ = pipes
                    .open(group.outcomes.next_number(), &opening)
                    .read_u8()
                    .await;
                sleep(group.timing.of(2, 2)).await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    tokio::select! {
        () = tunnel.settled() => {}
        () = ask => {}
    }
}
