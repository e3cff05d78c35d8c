//! Many byte streams, *pipes*, on one connection between two nodes. Only the node that has
//! connected opens them.
//!
//! A packet is its kind (1 byte), a pipe's number (8), a length (4), and that many bytes. A side
//! may send a [`WINDOW`] of bytes that the other has not read yet. So a slow reader holds up its
//! own pipe only, and takes bounded memory.
//!
//! The connection is read on Raft's thread, which also writes the control messages: a script must
//! not delay them. The bytes of pipes are written by a task on the clients' runtime, after the
//! ready clients have run. So many of them share a system call.
//!
//! One mutex guards all state, and wakers are woken after it. A pipe is *open* until either side
//! closes it or the connection ends. Then its reader gets the bytes that have arrived, and then the
//! end of the stream. `is_open` is cleared before the other side can learn of that.

use std::collections::HashMap;
use std::io;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep};

pub(crate) const WINDOW: usize = 128 << 10;
/// Pipes wait while the connection has more to send.
const MAX_OUTPUT: usize = 256 << 10;
const READ_SIZE: usize = 64 << 10;
const HEAD: usize = 13;

const OPEN: u8 = 1;
const DATA: u8 = 2;
/// The number of bytes (4) that were read, and so may be sent again.
const CREDIT: u8 = 3;
const CLOSE: u8 = 4;
/// A control message, which belongs to no pipe.
const CONTROL: u8 = 5;

/// A packet of the other side that is not data of a pipe.
pub(crate) enum PipeEvent {
    Opened(Pipe, BytesMut),
    Control(BytesMut),
}

/// One side of a connection.
#[derive(Debug, Default)]
pub(crate) struct Pipes {
    state: Mutex<PipesState>,
    /// Each wakes one of the two tasks that write.
    has_control: Notify,
    has_data: Notify,
}

#[derive(Debug, Default)]
struct PipesState {
    ends: HashMap<u64, PipeEnd>,
    output: Vec<u8>,
    /// The pipes that wait until `output` has capacity.
    blocked: Vec<u64>,
    is_closed: bool,
    /// `has_data` was notified since `output` was last taken.
    is_data_due: bool,
}

/// This side of a pipe.
#[derive(Debug)]
struct PipeEnd {
    is_open: Arc<AtomicBool>,
    input: BytesMut,
    /// The bytes that may be sent, and those that were read and not yet credited.
    credit: usize,
    read: usize,
    /// One task reads and writes.
    waker: Option<Waker>,
    is_blocked: bool,
}

impl PipeEnd {
    fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    fn close(&mut self) -> bool {
        self.is_open.swap(false, Ordering::Relaxed)
    }

    fn wait<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        if !self
            .waker
            .as_ref()
            .is_some_and(|waker| waker.will_wake(context.waker()))
        {
            self.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }
}

impl Pipes {
    fn send(&self, state: &mut PipesState, kind: u8, pipe: u64, body: &[u8]) {
        if state.is_closed {
            return;
        } else if kind == CONTROL {
            self.has_control.notify_one();
        } else if !std::mem::replace(&mut state.is_data_due, true) {
            self.has_data.notify_one();
        }
        state.output.push(kind);
        state.output.extend(pipe.to_le_bytes());
        state.output.extend((body.len() as u32).to_le_bytes());
        state.output.extend_from_slice(body);
    }

    pub(crate) fn send_control(&self, message: &[u8]) {
        self.send(&mut self.state.lock(), CONTROL, 0, message);
    }

    /// No other pipe may have had that number. If the connection has ended, the pipe is closed.
    pub(crate) fn open(self: &Arc<Self>, number: u64, purpose: &[u8]) -> Pipe {
        let state = &mut self.state.lock();
        self.send(state, OPEN, number, purpose);
        self.add(state, number)
    }

    fn add(self: &Arc<Self>, state: &mut PipesState, number: u64) -> Pipe {
        let is_open = Arc::new(AtomicBool::new(!state.is_closed));
        let end = PipeEnd {
            is_open: Arc::clone(&is_open),
            input: BytesMut::new(),
            credit: WINDOW,
            read: 0,
            waker: None,
            is_blocked: false,
        };
        state.ends.insert(number, end);
        Pipe {
            pipes: Arc::clone(self),
            number,
            is_open,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Closes all pipes, also those that the other side is about to open.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.output = vec![];
        let wakers = state.ends.values_mut().filter_map(|end| {
            end.close();
            end.waker.take()
        });
        let wakers: Vec<_> = wakers.collect();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        self.has_control.notify_one();
    }

    /// Carries the pipes until the connection ends, or the other side is silent for that long. Then
    /// it closes them, also if it is cancelled. `clients` is the runtime of the pipes' users.
    pub(crate) async fn run(
        self: &Arc<Self>,
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        clients: &Handle,
        silence: impl Fn() -> Duration,
        mut on_event: impl FnMut(PipeEvent),
    ) -> io::Error {
        scopeguard::defer!(self.close());
        let (mut reader, writer) = tokio::io::split(stream);
        let heard = Mutex::new(Instant::now());
        let writer = Arc::new(tokio::sync::Mutex::new(writer));
        let mut task = JoinSet::new();
        let pipes = Arc::clone(self);
        let shared = Arc::clone(&writer);
        let write_data = async move {
            let _ = pipes.write(&pipes.has_data, &shared).await;
            pipes.close();
        };
        task.spawn_on(write_data, clients);
        let read = async {
            let mut input = BytesMut::new();
            loop {
                input.reserve(READ_SIZE);
                if reader.read_buf(&mut input).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                *heard.lock() = Instant::now();
                self.receive(&mut input)?
                    .into_iter()
                    .for_each(&mut on_event);
            }
        };
        let watch = async {
            let rest = || silence().checked_sub(heard.lock().elapsed());
            while let Some(rest) = rest() {
                sleep(rest).await;
            }
            Err(io::ErrorKind::TimedOut.into())
        };
        let ended: io::Result<((), (), ())> =
            tokio::try_join!(read, self.write(&self.has_control, &writer), watch);
        ended.expect_err("each part only ends with an error")
    }

    /// The output is taken under the mutex of the writer, and so keeps its order.
    async fn write(
        &self,
        signal: &Notify,
        writer: &tokio::sync::Mutex<impl AsyncWrite + Unpin>,
    ) -> io::Result<()> {
        loop {
            signal.notified().await;
            yield_now().await;
            let mut writer = writer.lock().await;
            let (output, wakers) = {
                let state = &mut *self.state.lock();
                if state.is_closed {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                state.is_data_due = false;
                let wakers = take(&mut state.blocked).into_iter().filter_map(|number| {
                    let end = state.ends.get_mut(&number)?;
                    end.is_blocked = false;
                    end.waker.take()
                });
                let wakers: Vec<_> = wakers.collect();
                (take(&mut state.output), wakers)
            };
            wakers.into_iter().for_each(Waker::wake);
            writer.write_all(&output).await?;
            writer.flush().await?;
        }
    }

    /// Takes the complete packets off the input.
    fn receive(self: &Arc<Self>, input: &mut BytesMut) -> io::Result<Vec<PipeEvent>> {
        // Declared before the guard, so dropped after it: the drop of a pipe takes the lock.
        let mut events = vec![];
        let mut wakers = vec![];
        let mut state = self.state.lock();
        let is_valid = loop {
            let Some(mut head) = input.get(..HEAD) else {
                break true;
            };
            let kind = head.get_u8();
            let number = head.get_u64_le();
            let length = head.get_u32_le() as usize;
            let Some(mut body) = input[HEAD..].get(..length) else {
                break length <= WINDOW;
            };
            match (kind, state.ends.get_mut(&number)) {
                (CONTROL, _) => events.push(PipeEvent::Control(body.into())),
                (OPEN, None) => {
                    events.push(PipeEvent::Opened(self.add(&mut state, number), body.into()));
                }
                // This side has closed the pipe.
                (DATA | CREDIT | CLOSE, None) => {}
                (_, Some(end)) => {
                    match kind {
                        DATA if end.input.len() + length <= WINDOW => {
                            end.input.extend_from_slice(body);
                        }
                        CREDIT if length == 4 => {
                            end.credit =
                                WINDOW.min(end.credit.saturating_add(body.get_u32_le() as usize));
                        }
                        CLOSE => _ = end.close(),
                        _ => break false,
                    }
                    wakers.extend(end.waker.take());
                }
                _ => break false,
            }
            input.advance(HEAD + length);
        };
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        is_valid
            .then_some(events)
            .ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

/// Dropping it, or a shutdown, closes both directions.
#[derive(Debug)]
pub(crate) struct Pipe {
    pipes: Arc<Pipes>,
    pub(crate) number: u64,
    pub(crate) is_open: Arc<AtomicBool>,
}

impl Pipe {
    fn close(&self, state: &mut PipesState) {
        if state.ends.get_mut(&self.number).is_some_and(PipeEnd::close) {
            self.pipes.send(state, CLOSE, self.number, &[]);
        }
    }
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let state = &mut *self.pipes.state.lock();
        let end = state.ends.get_mut(&self.number).expect("until the drop");
        if end.input.is_empty() && end.is_open() {
            return end.wait(context);
        }
        let count = end.input.len().min(buffer.remaining());
        buffer.put_slice(&end.input[..count]);
        end.input.advance(count);
        if end.input.is_empty() {
            // An idle pipe holds no buffer.
            end.input = BytesMut::new();
        }
        end.read += count;
        if end.read >= WINDOW / 4 {
            let credit = (take(&mut end.read) as u32).to_le_bytes();
            self.pipes.send(state, CREDIT, self.number, &credit);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let state = &mut *self.pipes.state.lock();
        let end = state.ends.get_mut(&self.number).expect("until the drop");
        if !end.is_open() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        } else if end.credit == 0 {
            return end.wait(context);
        } else if state.output.len() >= MAX_OUTPUT {
            if !std::mem::replace(&mut end.is_blocked, true) {
                state.blocked.push(self.number);
            }
            return end.wait(context);
        }
        let count = bytes.len().min(end.credit).min(READ_SIZE);
        end.credit -= count;
        self.pipes.send(state, DATA, self.number, &bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close(&mut self.pipes.state.lock());
        Poll::Ready(Ok(()))
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        let mut state = self.pipes.state.lock();
        self.close(&mut state);
        let end = state.ends.remove(&self.number);
        // The drop of a waker may end a task with another pipe.
        drop((state, end));
    }
}

#[cfg(test)]
mod tests;
