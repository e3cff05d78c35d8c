//! One client's socket. It is read and written at the same time, so a client may send any number of
//! commands before it reads a reply.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep, timeout};

use super::state::ConnectionState;
use crate::server::clients::ClientOrigin;
use crate::server::node::ServerNode;
use crate::server::refusals::RefusingLimit;

/// Becomes true when the server shuts down.
pub(crate) type Shutdown = watch::Receiver<bool>;

/// A closing connection waits for `LINGER_QUIET` for any input, and for `LINGER_TIMEOUT` for the
/// end of the input.
const LINGER_QUIET: Duration = Duration::from_millis(100);
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// A client whose replies have reached their limit is disconnected if it reads none for this time.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes that are read at once.
const READ_SIZE: usize = 16 * 1024;

thread_local! {
    static READ_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_SIZE].into());
}

/// Passes the client's bytes to `take`, and returns their number; 0 if it has disconnected.
fn poll_read(
    stream: &mut (impl AsyncRead + Unpin),
    take: impl FnOnce(&[u8]),
    context: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    READ_BUFFER.with_borrow_mut(|buffer| {
        let mut buffer = ReadBuf::new(buffer);
        Pin::new(stream)
            .poll_read(context, &mut buffer)
            .map_ok(|()| {
                take(buffer.filled());
                buffer.filled().len()
            })
    })
}

/// Serves a client until it disconnects, or the server shuts down. `cork` makes the stream send
/// its last bytes and its end together, if it can.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    cork: fn(&S),
    node: &Arc<ServerNode>,
    mut shutdown: Shutdown,
    origin: ClientOrigin,
) {
    let idle_timeout = Some(node.config.idle_timeout).filter(|timeout| !timeout.is_zero());
    let mut connection = ClientSocket {
        stream,
        cork,
        state: ConnectionState::new(node, origin),
        is_reading: true,
        idle_timeout,
        timer: None,
    };
    let mut shutdown = pin!(async { shutdown.wait_for(|is_due| *is_due).await.is_ok() });
    let served = poll_fn(|context| {
        connection.is_reading =
            connection.is_reading && shutdown.as_mut().poll(context).is_pending();
        connection.take_turn(context)
    });
    // An error means that the client has disconnected, or that its replies are given up.
    if served.await.is_ok() {
        drop(connection.state);
        let _ = Box::pin(timeout(LINGER_TIMEOUT, linger(connection.stream))).await;
    }
}

/// Discards the input until the client closes. To close a socket with unread input resets the
/// connection, and the client would lose the replies to commands that have run.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.shutdown().await?;
    let mut discard = |context: &mut Context<'_>| poll_read(&mut stream, |_| {}, context);
    // An idle client may never notice the end. One that sends reads replies too, finds the end, and
    // closes.
    let mut unread = timeout(LINGER_QUIET, poll_fn(&mut discard)).await??;
    while unread > 0 {
        unread = poll_fn(&mut discard).await?;
    }
    Ok(())
}

struct ClientSocket<'n, S> {
    stream: S,
    cork: fn(&S),
    state: ConnectionState<'n>,
    /// False after the end of the input, and at a shutdown. The commands that were read are still
    /// answered.
    is_reading: bool,
    idle_timeout: Option<Duration>,
    /// Runs while the client is idle, or leaves too many replies unread.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientSocket<'_, S> {
    fn take_turn(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let was_disconnecting = self.state.disconnect.is_on();
        self.state.begin_turn(context);
        if self.state.disconnect.is_on() != was_disconnecting {
            self.timer = None;
        }
        if !self.state.is_dropped() {
            let polled = self.poll(context);
            self.state.charge();
            if polled.is_ready() || !self.state.is_dropped() {
                return polled;
            }
        }
        // The memory is needed now, so nothing waits for the client.
        if self.state.explain_drop() {
            self.state.output.poll_send(&mut self.stream, context)?;
            if self.state.output.is_empty() {
                return Poll::Ready(Ok(()));
            }
        }
        Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut self.state;
        let mut has_read = false;
        loop {
            state.advance(context, self.is_reading);
            if state.is_dropped() {
                return Poll::Pending;
            }
            state.check_wait(self.is_reading);
            let was_full = state.output.is_full();
            let withholds = state.withholds() && self.is_reading;
            if !withholds && state.output.poll_send(&mut self.stream, context)? {
                self.timer = None;
                if was_full {
                    continue;
                }
            }
            if !self.is_reading || state.is_closing {
                if state.is_idle() && state.output.is_empty() {
                    return Poll::Ready(Ok(()));
                }
                break;
            }
            if !state.can_read() {
                break;
            }
            match poll_read(&mut self.stream, |bytes| state.input.push(bytes), context)? {
                Poll::Pending => break,
                Poll::Ready(0) => self.is_reading = false,
                // One client must not keep the others waiting.
                Poll::Ready(_) if has_read => {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Poll::Ready(_) => (has_read, self.timer) = (true, None),
            }
        }
        if state.must_yield {
            // Unlike a wake, this makes the runtime poll its sockets and timers first.
            let _ = pin!(yield_now()).poll(context);
        }
        self.poll_timer(context)
    }

    fn poll_timer(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let output = &self.state.output;
        let limit = match () {
            () if output.is_held() => None,
            () if output.is_full() => Some(UNREAD_TIMEOUT),
            () if self.state.disconnect.is_on() => self.state.time_to_close(),
            () => self.idle_timeout.filter(|_| self.state.may_time_out()),
        };
        let Some(limit) = limit else {
            self.timer = None;
            return Poll::Pending;
        };
        let expired = self
            .timer
            .get_or_insert_with(|| Box::pin(sleep(limit)))
            .as_mut()
            .poll(context);
        if expired.is_ready() && output.is_full() {
            self.state.report(
                RefusingLimit::Reply,
                "closed a connection that does not read its replies",
            );
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        } else if expired.is_ready() && self.state.withholds() {
            (self.cork)(&self.stream);
            self.state.is_closing = true;
            self.timer = None;
            return self.poll(context);
        }
        expired.map(Ok)
    }
}
