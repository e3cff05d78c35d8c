//! Frames and timeouts, for both ends of a connection.
//!
//! A frame is its length as a big-endian `u32`, and then a message of a node or a control frame
//! (`control.rs`). An empty one says that the sender is alive.
//!
//! # Who reads, and who writes
//!
//! One task owns the [`FramedConnection`], and reads. Any thread writes through the
//! [`FrameSender`], so a message changes no thread on its way out. Both use the stream under one
//! lock, for one call that does not block. The node is never called under that lock.
//!
//! | writing | a message | next |
//! |---|---|---|
//! | idle | is written by its own thread | left to the task, unless the socket takes all |
//! | left to the task | waits in the queue | idle, once the task has written the queue |
//! | closed | is dropped | |
//!
//! A thread writes with the task's waker, so the socket wakes that task when it has room again. The
//! task closes this direction when the outlet is dropped and the queue is empty.
//!
//! # Time
//!
//! A connection has one timer, which ticks once a second, and no frame touches it. Timeouts count
//! these ticks. So a process that was paused blames no peer for that time.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use std::{io, mem};

use bytes::BytesMut;
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use super::queue::{Dropped, FrameQueue, LONGEST_FRAME, PREFIX, QueueBudget};
use crate::secret::tls::stream::PeerStream;

const TICK: Duration = Duration::from_secs(1);
/// So many ticks may pass without a whole frame, or while the socket takes no byte.
const SILENT_TICKS: u32 = 5;
/// After so many bytes or frames in one go, the other connections of the thread have their turn.
const BATCH_BYTES: usize = 64 << 10;
const BATCH_FRAMES: usize = 16;

/// The reading side, and the owner of the socket. Dropping it cuts the connection.
pub(super) struct FramedConnection {
    socket: SharedSocket,
    frames: FramedRead<SharedSocket, LengthDelimitedCodec>,
    ticks: Interval,
    /// The ticks since the last frame.
    silent_ticks: u32,
}

/// The writing side. Dropping it closes this direction, after the messages that wait.
pub(super) struct FrameSender(SharedSocket);

#[derive(Clone)]
struct SharedSocket(Arc<Mutex<SocketState>>);

struct SocketState {
    /// `None` once the connection is dropped.
    stream: Option<Box<dyn PeerStream>>,
    queue: FrameQueue,
    writing: Writing,
    /// The outlet was dropped.
    is_finished: bool,
    /// A message has come since the last tick.
    is_busy: bool,
    /// The ticks since the socket took a byte.
    stalled_ticks: u32,
    task: Waker,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Writing {
    Idle,
    LeftToTask,
    Closed,
}

/// Why a batch of frames ends.
enum BatchEnd {
    NoMoreYet,
    Full,
    PeerHasClosed,
}

/// Fails with `TimedOut` if the peer holds a handshake up.
pub(super) async fn in_time<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(SILENT_TICKS * TICK, operation)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// The handshake. Its caller sets the timeout.
impl FramedConnection {
    /// It reads frames of up to `longest` bytes, until it is [opened](Self::open).
    pub(super) fn new(stream: Box<dyn PeerStream>, longest: usize) -> Self {
        let socket = SharedSocket(Arc::new(Mutex::new(SocketState {
            stream: Some(stream),
            queue: QueueBudget::default().queue(),
            writing: Writing::Idle,
            is_finished: false,
            is_busy: false,
            stalled_ticks: 0,
            task: Waker::noop().clone(),
        })));
        let mut codec = LengthDelimitedCodec::new();
        codec.set_max_frame_length(longest);
        let mut ticks = interval_at(Instant::now() + TICK, TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            frames: FramedRead::new(socket.clone(), codec),
            socket,
            ticks,
            silent_ticks: 0,
        }
    }

    pub(super) async fn send(&mut self, frame: &[u8]) -> io::Result<()> {
        let queued = self.socket.0.lock().queue.push(frame);
        queued.map_err(|_| io::ErrorKind::InvalidInput)?;
        poll_fn(|context| self.socket.0.lock().poll_write(context)).await
    }

    /// The next frame. One that is too long fails with `InvalidData` as soon as its length is
    /// there.
    pub(super) async fn expect(&mut self) -> io::Result<BytesMut> {
        let frame = self.frames.next().await;
        frame.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
    }

    /// Ends the handshake. The messages that wait count against that budget.
    pub(super) fn open(&mut self, budget: &QueueBudget) -> FrameSender {
        let codec = self.frames.decoder_mut();
        codec.set_max_frame_length(LONGEST_FRAME);
        self.socket.0.lock().queue = budget.queue();
        FrameSender(self.socket.clone())
    }
}

impl FramedConnection {
    /// Passes on the frames of each read, until the peer has closed its side. Meanwhile it writes
    /// the messages that wait, and heartbeats.
    pub(super) async fn read_all(&mut self, mut take: impl FnMut(&[BytesMut])) -> io::Result<()> {
        let mut frames = vec![];
        loop {
            let batch = poll_fn(|context| self.poll_batch(context, &mut frames)).await;
            if !frames.is_empty() {
                take(&frames);
                frames.clear();
            }
            match batch? {
                BatchEnd::NoMoreYet => {}
                BatchEnd::Full => tokio::task::yield_now().await,
                BatchEnd::PeerHasClosed => return Ok(()),
            }
        }
    }

    /// Writes until the outlet is dropped, and then closes this side.
    pub(super) async fn finish(self) -> io::Result<()> {
        poll_fn(|context| self.socket.0.lock().poll_closed(context)).await
    }

    fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
        frames: &mut Vec<BytesMut>,
    ) -> Poll<io::Result<BatchEnd>> {
        while self.ticks.poll_tick(context).is_ready() {
            self.silent_ticks += 1;
            let stalled_ticks = self.socket.0.lock().tick();
            if self.silent_ticks.max(stalled_ticks) > SILENT_TICKS {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        _ = self.socket.0.lock().poll_closed(context)?;
        let mut bytes = 0;
        while bytes < BATCH_BYTES && frames.len() < BATCH_FRAMES {
            let frame = match self.frames.poll_next_unpin(context)? {
                Poll::Ready(Some(frame)) => frame,
                Poll::Ready(None) => return Poll::Ready(Ok(BatchEnd::PeerHasClosed)),
                Poll::Pending if frames.is_empty() => return Poll::Pending,
                Poll::Pending => return Poll::Ready(Ok(BatchEnd::NoMoreYet)),
            };
            self.silent_ticks = 0;
            bytes += PREFIX + frame.len();
            if !frame.is_empty() {
                frames.push(frame);
            }
        }
        Poll::Ready(Ok(BatchEnd::Full))
    }
}

impl Drop for FramedConnection {
    fn drop(&mut self) {
        let mut shared = self.socket.0.lock();
        shared.writing = Writing::Closed;
        shared.stream = None;
        shared.queue.clear();
    }
}

impl FrameSender {
    /// Writes a message, or leaves it in the queue. It never waits for the peer.
    pub(super) fn send(&self, message: &[u8]) -> Result<(), Dropped> {
        let mut shared = self.0.0.lock();
        if shared.writing == Writing::Closed {
            return Err(Dropped::NotConnected);
        }
        shared.queue.push(message)?;
        shared.is_busy = true;
        if shared.writing == Writing::Idle {
            let task = shared.task.clone();
            // The caller may be a task whose budget is used up, and which is about to block.
            let written = pin!(unconstrained(poll_fn(|context| shared.poll_write(context))))
                .poll(&mut Context::from_waker(&task));
            // The task meets the error again, or the end of the stream.
            if let Poll::Ready(Err(_)) = written {
                task.wake();
            }
        }
        Ok(())
    }
}

impl Drop for FrameSender {
    fn drop(&mut self) {
        let mut shared = self.0.0.lock();
        shared.is_finished = true;
        shared.task.wake_by_ref();
    }
}

impl SocketState {
    /// Adds a heartbeat if one is due. Returns the ticks for which the socket has taken nothing.
    fn tick(&mut self) -> u32 {
        match self.writing {
            Writing::Idle if !mem::take(&mut self.is_busy) && !self.is_finished => {
                _ = self.queue.push(&[]);
                self.writing = Writing::LeftToTask;
            }
            Writing::LeftToTask => self.stalled_ticks += 1,
            Writing::Idle | Writing::Closed => {}
        }
        self.stalled_ticks
    }

    /// Writes the whole queue.
    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut stream = Pin::new(self.stream.as_mut().ok_or(io::ErrorKind::NotConnected)?);
        self.writing = Writing::LeftToTask;
        while !self.queue.bytes().is_empty() {
            match ready!(stream.as_mut().poll_write(context, self.queue.bytes()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.queue.remove(written),
            }
            self.stalled_ticks = 0;
        }
        ready!(stream.poll_flush(context))?;
        self.stalled_ticks = 0;
        self.writing = Writing::Idle;
        Poll::Ready(Ok(()))
    }

    /// The task's part of the writing. It is ready when this direction is closed.
    fn poll_closed(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.task.clone_from(context.waker());
        if self.writing == Writing::LeftToTask {
            ready!(self.poll_write(context))?;
        }
        if !self.is_finished {
            return Poll::Pending;
        }
        if let (Writing::Idle, Some(stream)) = (self.writing, &mut self.stream) {
            ready!(Pin::new(stream).poll_shutdown(context))?;
            self.writing = Writing::Closed;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for SharedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut shared = self.0.lock();
        let stream = shared.stream.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        Pin::new(stream).poll_read(context, buffer)
    }
}
