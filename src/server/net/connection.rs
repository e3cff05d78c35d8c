//! One client: reads its commands, runs them in their order, and writes the replies.

use std::cell::RefCell;
use std::fmt::Display;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::AcquireError;
use crate::server::command::{
    CLOSED, Client, LockRequest, Next, WRONG_TYPE, dispatch, reply_granted, reply_signal,
    reply_text,
};
use crate::server::keyspace::{MAX_LEASE, WrongType};
use crate::server::node::Node;
use crate::server::resp::{Limits, Parsed, Replies, parse, unquote};
use crate::server::shard::Shard;

/// Changes when the server shuts down.
pub(crate) type Shutdown = watch::Receiver<bool>;

/// No command has more names and values than this.
const MAX_ARGUMENTS: usize = 4096;
/// Replies are sent at this size, even if the client has sent more commands.
const FLUSH_AT: usize = 64 * 1024;

/// A connection that is being closed waits so long for any input, and then so long for its end.
const LINGER_QUIET: Duration = Duration::from_millis(100);
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

/// Room for the replies to a few commands.
const REPLY_CAPACITY: usize = 256;

/// Bytes that are read at once.
const READ_SIZE: usize = 16 * 1024;

thread_local! {
    static READ_BUFFER: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_SIZE].into());
}

/// Adds what the client has sent to `input`; 0 if it has disconnected.
async fn read(stream: &mut (impl AsyncRead + Unpin), input: &mut Vec<u8>) -> io::Result<usize> {
    poll_fn(|context| {
        READ_BUFFER.with_borrow_mut(|buffer| {
            let mut buffer = ReadBuf::new(buffer);
            let read = Pin::new(&mut *stream).poll_read(context, &mut buffer);
            read.map_ok(|()| {
                input.extend_from_slice(buffer.filled());
                buffer.filled().len()
            })
        })
    })
    .await
}

/// Serves a client, unless there are too many.
pub(super) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: impl Display,
    node: &Node,
    shutdown: Shutdown,
) {
    let (others, _connected) = node.stats.clients.enter();
    let mut connection = Connection {
        stream,
        node,
        client: Client::new(node.stats.connections.add(1) + 1, node),
        input: vec![],
        replies: Replies::default(),
        shutdown,
    };
    // An error means that the client has disconnected.
    let _ = if others < node.config.max_clients {
        connection.run_and_close().await
    } else {
        tracing::warn!(from = %peer, "refused: too many clients");
        connection
            .replies
            .error("ERR max number of clients reached");
        connection.send().await
    };
}

/// A client's connection, with or without TLS.
struct Connection<'n, S> {
    stream: S,
    node: &'n Node,
    client: Client,
    /// Bytes that were read and not yet executed.
    input: Vec<u8>,
    replies: Replies,
    shutdown: Shutdown,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Serves the client, and then discards its input until it closes. To close a socket with unread input resets
    /// the connection, and the client would lose the replies to commands that have run.
    async fn run_and_close(&mut self) -> io::Result<()> {
        self.run().await?;
        let linger = async {
            self.stream.shutdown().await?;
            // An idle client may never notice the end. One that sends reads replies too, finds the end, and closes.
            let mut unread =
                tokio::time::timeout(LINGER_QUIET, read(&mut self.stream, &mut self.input))
                    .await??;
            while unread > 0 {
                self.input.clear();
                unread = read(&mut self.stream, &mut self.input).await?;
            }
            Ok(())
        };
        tokio::time::timeout(LINGER_TIMEOUT, linger).await?
    }

    /// Serves the client until it disconnects, or the server shuts down.
    async fn run(&mut self) -> io::Result<()> {
        let limits = Limits {
            arguments: MAX_ARGUMENTS,
            argument: self.node.config.max_argument,
            command: self.node.config.max_command(),
        };
        // Stricter limits until the client has authenticated.
        let unauthenticated = Limits {
            arguments: 16,
            argument: limits.argument.min(4096),
            command: 16 * 1024,
        };

        let idle = self.node.config.idle_timeout;
        let mut ranges = vec![];
        let mut needed = 1;
        loop {
            let mut done = 0;
            self.replies.bytes.reserve(REPLY_CAPACITY);
            while self.input.len() - done >= needed {
                let limits = if self.client.authenticated {
                    limits
                } else {
                    unauthenticated
                };
                match parse(&self.input[done..], &mut ranges, limits) {
                    Ok(Parsed::Incomplete(more)) => {
                        needed = more;
                        break;
                    }
                    Ok(Parsed::Command(length)) => {
                        needed = 1;
                        unquote(&mut self.input[done..], &mut ranges);
                        let next = {
                            let input = &self.input[done..];
                            let mut words = SmallVec::<[&[u8]; 8]>::new();
                            for range in &ranges {
                                words.push(&input[range.clone()]);
                            }
                            dispatch(self.node, &mut self.client, &words, &mut self.replies)
                        };
                        done += length;
                        match next {
                            Next::Continue => {}
                            Next::Close => return self.send().await,
                            Next::WaitForLock(shard, request) => {
                                self.input.drain(..done);
                                done = 0;
                                self.send().await?;
                                if !self.wait_for_lock(&shard, &request).await? {
                                    return Ok(());
                                }
                            }
                            Next::WaitForSignal(shard, names, timeout) => {
                                self.input.drain(..done);
                                done = 0;
                                self.send().await?;
                                if !self.wait_for_signal(&shard, &names, timeout).await? {
                                    return Ok(());
                                }
                            }
                        }
                        if self.replies.bytes.len() >= FLUSH_AT {
                            self.send().await?;
                        }
                    }
                    Err(malformed) => {
                        self.replies.error(&malformed.to_string());
                        return self.send().await;
                    }
                }
            }
            self.input.drain(..done);
            self.send().await?;
            if self.input.is_empty() {
                // An idle client holds no buffers.
                (self.input, self.replies.bytes) = (vec![], vec![]);
            }
            let read = async {
                let read = read(&mut self.stream, &mut self.input);
                if idle.is_zero() {
                    read.await
                } else {
                    tokio::time::timeout(idle, read).await.unwrap_or(Ok(0))
                }
            };

            tokio::select! {
                read = read => if read? == 0 {
                    return Ok(());
                },
                _ = self.shutdown.changed() => return Ok(()),
            }
        }
    }

    async fn send(&mut self) -> io::Result<()> {
        if !self.replies.bytes.is_empty() {
            self.stream.write_all(&self.replies.bytes).await?;
            self.stream.flush().await?;
            self.replies.bytes.clear();
        }
        Ok(())
    }

    /// Waits for a lock, and replies. False if the client has disconnected, or the server shuts down.
    async fn wait_for_lock(&mut self, shard: &Shard, request: &LockRequest) -> io::Result<bool> {
        let keyspace = &shard.keyspace;
        let (db, name, id) = (self.client.db, &request.name[..], self.client.id);
        let deadline = Instant::now().checked_add(request.timeout);
        let granted = loop {
            let lease = async {
                // Until then, clients may hold any lock from before the crash.
                while keyspace.is_recovering() {
                    sleep(Duration::from_millis(10)).await;
                }
                let key = keyspace.key(db, name);
                let acquire = keyspace
                    .manager
                    .acquire(key, id, request.ttl.min(MAX_LEASE));
                acquire.mode(request.mode).await
            };
            match self.wait_for(lease, deadline).await? {
                Waited::Done(Ok(lease)) => {
                    let adopt = || keyspace.adopt((db, name), &request.value, lease, request.ttl);
                    match shard.while_open(adopt) {
                        // The lease expired before this task ran.
                        Some(Ok(None)) => {}
                        Some(Ok(Some(token))) => break Ok(Some(token)),
                        Some(Err(error)) => break Err(error),
                        None => break Err(AcquireError::AuthorityLost.into()),
                    }
                }
                Waited::Done(Err(error)) => break Err(error.into()),
                Waited::TimedOut => break Ok(None),
                Waited::Closed => return Ok(false),
            }
        };
        match granted {
            Ok(Some(token)) => reply_granted(self.node, token, &mut self.replies),
            Ok(None) => self.replies.nil(),
            Err(error) => self.replies.error(&reply_text(&error)),
        }
        Ok(true)
    }

    /// Waits for a signal, and replies. False if the client has disconnected, or the server shuts down.
    async fn wait_for_signal(
        &mut self,
        shard: &Shard,
        names: &[Vec<u8>],
        timeout: Option<Duration>,
    ) -> io::Result<bool> {
        if self.node.stats.waiting.get() >= self.node.config.max_waiting as u64 {
            self.replies.error("OOM too many waiting clients");
            return Ok(true);
        }
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut waiters = vec![];
        for name in names {
            match shard.while_open(|| shard.keyspace.await_signal(self.client.db, name)) {
                Some(Ok(Some(signal))) => {
                    waiters.push(signal);
                    continue;
                }
                Some(Ok(None)) => reply_signal(name, &mut self.replies),
                Some(Err(WrongType)) => self.replies.error(WRONG_TYPE),
                None => self.replies.error(CLOSED),
            }
            return Ok(true);
        }
        let first = poll_fn(|context| {
            let name = waiters.iter_mut().find_map(|signal| signal.poll(context));
            name.map_or(Poll::Pending, Poll::Ready)
        });
        match self.wait_for(first, deadline).await? {
            Waited::Done(name) => reply_signal(name, &mut self.replies),
            Waited::TimedOut => self.replies.nil_array(),
            Waited::Closed => return Ok(false),
        }
        Ok(true)
    }

    /// Waits for the event, and detects a disconnect meanwhile.
    async fn wait_for<T>(
        &mut self,
        event: impl Future<Output = T>,
        deadline: Option<Instant>,
    ) -> io::Result<Waited<T>> {
        let node = self.node;
        let (_, _waiting) = node.stats.waiting.enter();
        let max_input = node.config.max_command();
        let timer = async {
            match deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::pin!(event, timer);
        loop {
            tokio::select! {
                // A disconnected client must not be granted a lock.
                biased;
                read = read(&mut self.stream, &mut self.input), if self.input.len() < max_input => {
                    if read? == 0 {
                        return Ok(Waited::Closed);
                    }
                }
                _ = self.shutdown.changed() => return Ok(Waited::Closed),
                done = &mut event => return Ok(Waited::Done(done)),
                () = &mut timer => return Ok(Waited::TimedOut),
            }
        }
    }
}

/// How a client's wait ended.
enum Waited<T> {
    Done(T),
    TimedOut,
    /// The client has disconnected, or the server shuts down.
    Closed,
}
