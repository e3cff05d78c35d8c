//! One client: reads its commands, runs them in their order, and writes the replies.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use smallvec::SmallVec;
use tenure::AcquireError;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::commands::{CLOSED, Client, Next, Server, WRONG_TYPE, Wanted, reply_signal, text_of};
use super::resp::{Limits, Parsed, Replies, parse, unquote};
use super::store::{ENDLESS, WrongType};

/// No command has more names and values than this.
const ARGUMENTS: usize = 4096;
/// Replies are sent when there are so many bytes, also if the client has sent more commands.
const REPLIES: usize = 64 * 1024;

/// Room for the replies to a few commands.
const FEW: usize = 256;

/// Bytes that are read at once.
const PART: usize = 16 * 1024;

thread_local! {
    static READ: RefCell<Box<[u8]>> = RefCell::new(vec![0; PART].into());
}

/// Adds what the client has sent to `input`; 0 if it has gone.
async fn read(stream: &mut (impl AsyncRead + Unpin), input: &mut Vec<u8>) -> io::Result<usize> {
    poll_fn(|context| {
        READ.with_borrow_mut(|part| {
            let mut part = ReadBuf::new(part);
            let read = Pin::new(&mut *stream).poll_read(context, &mut part);
            read.map_ok(|()| {
                input.extend_from_slice(part.filled());
                part.filled().len()
            })
        })
    })
    .await
}

/// A client's connection, encrypted or not.
pub(super) struct Connection<S> {
    pub(super) stream: S,
    pub(super) server: Arc<Server>,
    pub(super) client: Client,
    /// What has been read and not been run.
    pub(super) input: Vec<u8>,
    pub(super) replies: Replies,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Serves the client until it goes, or the server ends.
    pub(super) async fn run(mut self, mut ends: watch::Receiver<bool>) -> io::Result<()> {
        let limits = Limits {
            arguments: ARGUMENTS,
            argument: self.server.options.max_argument,
            command: self.server.options.max_argument.saturating_mul(16),
        };
        // For clients that have not said who they are.
        let strict = Limits {
            arguments: 16,
            argument: limits.argument.min(4096),
            command: 16 * 1024,
        };

        let idle = Duration::from_secs(self.server.options.idle_timeout);
        let mut places = vec![];
        let mut least = 1;
        loop {
            let mut done = 0;
            self.replies.bytes.reserve(FEW);
            while self.input.len() - done >= least {
                let limits = if self.client.is_known { limits } else { strict };
                match parse(&self.input[done..], &mut places, limits) {
                    Ok(Parsed::Incomplete(more)) => {
                        least = more;
                        break;
                    }
                    Ok(Parsed::Command(length)) => {
                        least = 1;
                        unquote(&mut self.input[done..], &mut places);
                        let next = {
                            let input = &self.input[done..];
                            let mut words = SmallVec::<[&[u8]; 8]>::new();
                            for place in &places {
                                words.push(&input[place.clone()]);
                            }
                            self.server.run(&mut self.client, &words, &mut self.replies)
                        };
                        done += length;
                        match next {
                            Next::Go => {}
                            Next::Close => return self.send().await,
                            Next::Wait(server, wanted) => {
                                self.input.drain(..done);
                                done = 0;
                                self.send().await?;
                                if !self.wait(&server, &wanted, &mut ends).await? {
                                    return Ok(());
                                }
                            }
                            Next::Signal(server, names, patience) => {
                                self.input.drain(..done);
                                done = 0;
                                self.send().await?;
                                let patience = (patience, &mut ends);
                                if !self.wait_for_signal(&server, &names, patience).await? {
                                    return Ok(());
                                }
                            }
                        }
                        if self.replies.bytes.len() >= REPLIES {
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
                // A silent client takes no buffers.
                (self.input, self.replies.bytes) = (vec![], vec![]);
            }
            let read = async {
                let read = read(&mut self.stream, &mut self.input);
                if idle.is_zero() {
                    read.await
                } else {
                    timeout(idle, read).await.unwrap_or(Ok(0))
                }
            };

            tokio::select! {
                read = read => if read? == 0 {
                    return Ok(());
                },
                _ = ends.changed() => return Ok(()),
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

    /// Waits for a lock, and replies. False if the client has gone, or the server ends.
    async fn wait(
        &mut self,
        server: &Server,
        wanted: &Wanted,
        ends: &mut watch::Receiver<bool>,
    ) -> io::Result<bool> {
        let store = &server.store;
        let (db, name, id) = (self.client.db, &wanted.name[..], self.client.id);
        let until = wanted.patience;
        let until = until.and_then(|patience| Instant::now().checked_add(patience));
        let granted = loop {
            let lease = async {
                // Until then, any lock may be out.
                while store.is_quiet() {
                    sleep(Duration::from_millis(10)).await;
                }
                let key = store.key(db, name);
                let acquire = store.locks.acquire(key, id, wanted.ttl.min(ENDLESS));
                acquire.mode(wanted.mode).await
            };
            match self.wait_for(lease, until, ends).await? {
                Waited::Done(Ok(lease)) => {
                    let adopt = || store.adopt((db, name), &wanted.value, lease, wanted.ttl);
                    match server.while_open(adopt) {
                        // It was over before this task was run.
                        Some(Ok(None)) => {}
                        Some(Ok(Some(token))) => break Ok(Some(token)),
                        Some(Err(refused)) => break Err(refused),
                        None => break Err(AcquireError::AuthorityLost.into()),
                    }
                }
                Waited::Done(Err(error)) => break Err(error.into()),
                Waited::TimedOut => break Ok(None),
                Waited::Gone => return Ok(false),
            }
        };
        match granted {
            Ok(Some(token)) => server.reply_granted(token, &mut self.replies),
            Ok(None) => self.replies.nil(),
            Err(refused) => self.replies.error(&text_of(&refused)),
        }
        Ok(true)
    }

    /// Waits for a signal in the same way.
    async fn wait_for_signal(
        &mut self,
        server: &Server,
        names: &[Vec<u8>],
        (patience, ends): (Option<Duration>, &mut watch::Receiver<bool>),
    ) -> io::Result<bool> {
        if server.waiting.load(Ordering::Relaxed) >= server.options.max_waiting as u64 {
            self.replies.error("OOM too many clients wait");
            return Ok(true);
        }
        let until = patience.and_then(|patience| Instant::now().checked_add(patience));
        let mut awaited = vec![];
        for name in names {
            match server.while_open(|| server.store.await_signal(self.client.db, name)) {
                Some(Ok(Some(signal))) => {
                    awaited.push(signal);
                    continue;
                }
                Some(Ok(None)) => reply_signal(name, &mut self.replies),
                Some(Err(WrongType)) => self.replies.error(WRONG_TYPE),
                None => self.replies.error(CLOSED),
            }
            return Ok(true);
        }
        let first = poll_fn(|context| {
            let name = awaited.iter_mut().find_map(|signal| signal.poll(context));
            name.map_or(Poll::Pending, Poll::Ready)
        });
        match self.wait_for(first, until, ends).await? {
            Waited::Done(name) => reply_signal(name, &mut self.replies),
            Waited::TimedOut => self.replies.nil_array(),
            Waited::Gone => return Ok(false),
        }
        Ok(true)
    }

    /// Waits, and watches whether the client is still there.
    async fn wait_for<T>(
        &mut self,
        wanted: impl Future<Output = T>,
        until: Option<Instant>,
        ends: &mut watch::Receiver<bool>,
    ) -> io::Result<Waited<T>> {
        let server = Arc::clone(&self.server);
        server.waiting.fetch_add(1, Ordering::Relaxed);
        let _waits = scopeguard::guard((), |()| {
            server.waiting.fetch_sub(1, Ordering::Relaxed);
        });
        let most = server.options.max_argument.saturating_mul(16);
        let patience = async {
            match until {
                Some(until) => sleep_until(until).await,
                None => std::future::pending().await,
            }
        };
        tokio::pin!(wanted, patience);
        loop {
            tokio::select! {
                // A client that has gone must not be granted a lock.
                biased;
                read = read(&mut self.stream, &mut self.input), if self.input.len() < most => {
                    if read? == 0 {
                        return Ok(Waited::Gone);
                    }
                }
                _ = ends.changed() => return Ok(Waited::Gone),
                done = &mut wanted => return Ok(Waited::Done(done)),
                () = &mut patience => return Ok(Waited::TimedOut),
            }
        }
    }
}

/// How a client's wait ended.
enum Waited<T> {
    Done(T),
    TimedOut,
    /// The client has gone, or the server ends.
    Gone,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Says why the client can't stay.
    pub(super) async fn refuse(mut self, why: &str) -> io::Result<()> {
        self.replies.error(why);
        self.send().await
    }
}
