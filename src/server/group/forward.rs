//! Forwards the commands of one client to the leader, on a connection of their own.
//!
//! The leader reads them as it reads any client's. Each of its replies is a *frame*: a length (4 bytes), the connection's
//! database (4) and whether it uses RESP3 (1), and then the reply. An empty frame says that this command and all later ones
//! were not run, since the node is not the leader any more.
//!
//! | a request | if the leader changes, or the connection breaks |
//! |---|---|
//! | was not sent, or got an empty frame | goes to the next leader; without one, it gets `CLUSTERDOWN` |
//! | was sent, and has no answer | may have run: the client is disconnected |

use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::node::{Group, Leader};
use super::wire::{Purpose, Stream};
use crate::server::resp::Replies;
use crate::server::stats::Task;

pub(crate) const FRAME_HEAD: usize = 9;
/// A line with this word and a number of milliseconds has no reply. The next command has waited so long already.
pub(crate) const WAITED: &str = "WAITED";
/// How long a request waits for a leader: enough for two elections.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// A leader that sends heartbeats and takes no connection may be running a script. A request waits that many timeouts for it.
const BUSY_TIMEOUTS: usize = 3;
/// How long a former leader has to answer the requests that it has got.
const LAST_ANSWERS: Duration = Duration::from_millis(300);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How a request relates to the client's watches, which the leader has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Watching {
    Unrelated,
    /// The first `WATCH` of a transaction.
    Begins,
    /// An `EXEC` after that. On another connection, it fails as if a key had changed.
    Needed,
}

/// Commands that run together or not at all. The client gets the reply to the last one.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) bytes: Vec<u8>,
    pub(crate) commands: usize,
    pub(crate) db: u32,
    pub(crate) is_resp3: bool,
    pub(crate) watching: Watching,
    /// For a command that may wait for another client: since when it does.
    pub(crate) waits_since: Option<std::time::Instant>,
}

/// The reply to a request, and the state of the connection after it.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) reply: BytesMut,
    pub(crate) db: u32,
    pub(crate) is_resp3: bool,
}

/// Fills in the head of a frame that ends with these bytes.
pub(crate) fn write_frame_head(frame: &mut [u8], db: u32, is_resp3: bool) {
    let length = (frame.len() - FRAME_HEAD) as u32;
    frame[..4].copy_from_slice(&length.to_le_bytes());
    frame[4..8].copy_from_slice(&db.to_le_bytes());
    frame[8] = is_resp3.into();
}

fn take_frame(input: &mut BytesMut) -> Option<Answer> {
    let length = u32::from_le_bytes(*input.first_chunk()?) as usize;
    let mut reply =
        (input.len() >= FRAME_HEAD + length).then(|| input.split_to(FRAME_HEAD + length))?;
    reply.advance(4);
    Some(Answer {
        db: reply.get_u32_le(),
        is_resp3: reply.get_u8() != 0,
        reply,
    })
}

/// Dropping it closes the connection to the leader, which ends a wait there.
#[derive(Debug)]
pub(crate) struct Forwarder {
    requests: mpsc::UnboundedSender<Request>,
    answers: mpsc::UnboundedReceiver<Answer>,
    _task: JoinSet<()>,
}

impl Forwarder {
    pub(crate) fn new(group: Arc<Group>) -> Self {
        let ((requests, incoming), (outgoing, answers)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut relay = Relay {
                leader: group.leader.subscribe(),
                group,
                incoming,
                outgoing,
                queue: VecDeque::new(),
            };
            if let Err(error) = relay.run().await {
                let cause = format_args!(
                    "disconnected a client, since the outcome of its command is unknown: {error}"
                );
                relay.group.shards.stats.fail(Task::Forward, cause);
            }
        });
        Self {
            requests,
            answers,
            _task: task,
        }
    }

    /// The caller limits the requests without an answer.
    pub(crate) fn send(&self, request: Request) {
        let _ = self.requests.send(request);
    }

    /// The answers come in the order of the requests. `None` if the outcome of the next is unknown.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Answer>> {
        self.answers.poll_recv(context)
    }
}

struct Relay {
    group: Arc<Group>,
    leader: watch::Receiver<Option<Leader>>,
    incoming: mpsc::UnboundedReceiver<Request>,
    outgoing: mpsc::UnboundedSender<Answer>,
    /// The requests without an answer.
    queue: VecDeque<Request>,
}

/// The state of one connection to a leader.
#[derive(Default)]
struct Upstream {
    output: BytesMut,
    /// For each request that was sent, the number of frames that are still to come.
    frames: VecDeque<usize>,
    db: u32,
    is_resp3: bool,
    has_watches: bool,
}

impl Relay {
    async fn run(&mut self) -> io::Result<()> {
        loop {
            if self.queue.is_empty() {
                let Some(request) = self.incoming.recv().await else {
                    return Ok(());
                };
                self.queue.push_back(request);
            }
            let mut failure = None;
            if let Some((stream, leader)) = self.connect_in_time(&mut failure).await {
                self.relay(stream, &leader).await?;
                continue;
            }
            self.queue
                .extend(std::iter::from_fn(|| self.incoming.try_recv().ok()));
            let error = self.group.unavailable(failure.as_ref());
            while !self.queue.is_empty() {
                self.answer_here(|replies| replies.error(&error));
            }
        }
    }

    fn answer_here(&mut self, write: impl FnOnce(&mut Replies)) {
        if let Some(Request { db, is_resp3, .. }) = self.queue.pop_front() {
            let mut replies = Replies {
                bytes: vec![],
                is_resp3,
            };
            write(&mut replies);
            let _ = self.outgoing.send(Answer {
                reply: replies.bytes[..].into(),
                db,
                is_resp3,
            });
        }
    }

    async fn connect_in_time(
        &mut self,
        failure: &mut Option<io::Error>,
    ) -> Option<(Stream, Leader)> {
        let group = Arc::clone(&self.group);
        for _ in 0..BUSY_TIMEOUTS {
            tokio::select! {
                connected = self.connect(failure) => return Some(connected),
                () = give_up(&group) => {}
            }
            let has_failed = failure
                .as_ref()
                .is_some_and(|it| it.kind() != io::ErrorKind::TimedOut);
            if has_failed || group.leader.borrow().is_none() {
                break;
            }
        }
        None
    }

    async fn connect(&mut self, failure: &mut Option<io::Error>) -> (Stream, Leader) {
        loop {
            let leader = self.leader.borrow_and_update().clone();
            if let Some(leader) = leader {
                let dial = async {
                    let _turn = self.group.dials.acquire().await;
                    self.group
                        .dialer
                        .connect(&leader.address, Purpose::Forward(leader.node))
                        .await
                };
                tokio::select! {
                    connected = dial => match connected {
                        Ok((stream, _)) => {
                            *self.group.last_dial.lock() = Instant::now();
                            return (stream, leader);
                        }
                        Err(error) => *failure = Some(error),
                    },
                    _ = self.leader.changed() => continue,
                }
            }
            let _ = timeout(RETRY_INTERVAL, self.leader.changed()).await;
        }
    }

    /// Returns when the requests that are left have not run.
    async fn relay(&mut self, stream: Stream, leader: &Leader) -> io::Result<()> {
        let ((mut reader, mut writer), mut upstream) =
            (tokio::io::split(stream), Upstream::default());
        let (mut input, mut is_flushed) = (BytesMut::new(), true);
        let mut view = self.leader.clone();
        let replaced = async {
            let is_same =
                |it: &Option<Leader>| it.as_ref().is_some_and(|it| it.node == leader.node);
            while view.wait_for(|it| !is_same(it)).await.is_ok() {
                sleep(LAST_ANSWERS).await;
                if !is_same(&view.borrow()) {
                    return;
                }
            }
            pending::<()>().await;
        };
        tokio::pin!(replaced);
        let ended = loop {
            if self
                .leader
                .borrow()
                .as_ref()
                .is_some_and(|it| it.node == leader.node)
            {
                self.send_queued(&mut upstream);
            } else if upstream.frames.is_empty() {
                return Ok(());
            }
            is_flushed &= upstream.output.is_empty();
            input.reserve(512);
            tokio::select! {
                // The end of an idle connection is seen before a request is sent into it.
                biased;
                read = reader.read_buf(&mut input) => match read {
                    Ok(0) => break io::ErrorKind::UnexpectedEof.into(),
                    Ok(_) if self.take_answers(&mut input, &mut upstream) => {}
                    Ok(_) => return Ok(()),
                    Err(error) => break error,
                },
                Some(request) = self.incoming.recv() => self.queue.push_back(request),
                // After an error, the answers that have arrived are still read.
                _ = flush(&mut writer, &mut upstream.output), if !is_flushed => is_flushed = true,
                _ = self.leader.changed() => {}
                () = &mut replaced => break io::Error::other("it is not the leader any more"),
            }
        };
        if upstream.frames.is_empty() {
            return Ok(());
        }
        Err(io::Error::new(
            ended.kind(),
            format!("{}: {ended}", leader.address),
        ))
    }

    fn send_queued(&mut self, upstream: &mut Upstream) {
        while let Some(request) = self.queue.get(upstream.frames.len()) {
            if request.watching == Watching::Needed && !upstream.has_watches {
                if !upstream.frames.is_empty() {
                    return;
                }
                self.answer_here(Replies::nil_array);
                continue;
            }
            let mut frames = request.commands;
            if std::mem::replace(&mut upstream.db, request.db) != request.db {
                upstream
                    .output
                    .extend_from_slice(format!("SELECT {}\r\n", request.db).as_bytes());
                frames += 1;
            }
            if std::mem::replace(&mut upstream.is_resp3, request.is_resp3) != request.is_resp3 {
                upstream.output.extend_from_slice(if request.is_resp3 {
                    b"HELLO 3\r\n"
                } else {
                    b"HELLO 2\r\n"
                });
                frames += 1;
            }
            if let Some(since) = request.waits_since {
                upstream.output.extend_from_slice(
                    format!("{WAITED} {}\r\n", since.elapsed().as_millis()).as_bytes(),
                );
            }
            upstream.has_watches |= request.watching == Watching::Begins;
            upstream.output.extend_from_slice(&request.bytes);
            upstream.frames.push_back(frames);
        }
    }

    /// False after an empty frame.
    fn take_answers(&mut self, input: &mut BytesMut, upstream: &mut Upstream) -> bool {
        while let Some(answer) = take_frame(input) {
            match upstream.frames.front_mut() {
                Some(frames @ 2..) if !answer.reply.is_empty() => *frames -= 1,
                Some(_) if !answer.reply.is_empty() => {
                    upstream.frames.pop_front();
                    self.queue.pop_front();
                    // A transaction may have changed them. No request is sent behind one.
                    (upstream.db, upstream.is_resp3) = (answer.db, answer.is_resp3);
                    let _ = self.outgoing.send(answer);
                }
                _ => return false,
            }
        }
        true
    }
}

/// Returns when no client has reached a leader for the timeout. While others do, this one only waits for its turn.
async fn give_up(group: &Group) {
    let mut since = Instant::now();
    while since.elapsed() < LEADER_TIMEOUT {
        sleep_until(since + LEADER_TIMEOUT).await;
        since = since.max(*group.last_dial.lock());
    }
}

/// Cancel safe. After an error, the rest is dropped.
async fn flush(writer: &mut (impl AsyncWrite + Unpin), output: &mut BytesMut) -> io::Result<()> {
    writer
        .write_all_buf(output)
        .await
        .inspect_err(|_| output.clear())?;
    writer.flush().await
}
