//! The thread that owns the database. Requests are served in their order, and the writes that are queued commit together.
//!
//! | a write fails because | the thread | [`Room`] |
//! |---|---|---|
//! | the disk is full | deletes the file `reserve`, and tries again | `Low`, until that file can be written again |
//! | the disk is still full | tries again and again | `None` |
//! | of anything else | ends, and so does the server: after a failed sync, what the disk has is unknown | |

use std::io::{self, Write as _};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{fs, thread};

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::database::{Database, Write};
use super::directory::{Directory, create_file};
use super::entry::{Entry, State};
use crate::server::keyspace::Room;
use crate::server::stats::{Stats, Task};

const RESERVE: usize = 4 << 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RESERVE_INTERVAL: Duration = Duration::from_secs(1);
/// Without other writes, purged entries are deleted in steps with this pause.
const DELETE_INTERVAL: Duration = Duration::from_millis(10);
const FULL: Room = Room::None("MISCONF the disk is full, so nothing can be stored: make room");

type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

enum Request {
    Write(Write, Done),
    Read(Range<u64>, usize, oneshot::Sender<io::Result<Vec<Entry>>>),
    Close,
}

#[derive(Debug, Default)]
struct Shared {
    is_closing: AtomicBool,
    /// When the present write began.
    busy_since: Mutex<Option<Instant>>,
}

/// The open log. The directory is in use until it is closed or dropped.
#[derive(Debug)]
pub(crate) struct Log {
    requests: mpsc::Sender<Request>,
    /// With all changes that were submitted. Locked while one is, so that they are written in their order.
    state: Mutex<State>,
    /// It closes when the thread ends.
    pub(crate) room: watch::Receiver<Room>,
    shared: Arc<Shared>,
    thread: Mutex<Option<thread::JoinHandle<io::Result<()>>>>,
}

fn stopped() -> io::Error {
    io::Error::other("the log is closed")
}

impl Log {
    /// Blocks while it writes the reserve.
    pub(crate) fn start(
        directory: Directory,
        database: Database,
        stats: Arc<Stats>,
    ) -> io::Result<Self> {
        let ((requests, queue), (sender, room)) = (mpsc::channel(), watch::channel(Room::Plenty));
        let (stored, shared) = (database.state.clone(), Arc::<Shared>::default());
        let mut writer = Writer {
            database,
            room: sender,
            shared: Arc::clone(&shared),
            stats,
            reserve_tried: Instant::now(),
        };
        if !fs::metadata(writer.reserve()).is_ok_and(|it| it.len() == RESERVE as u64) {
            writer.restore_reserve();
        }
        let thread = thread::Builder::new()
            .name("tenure-log".to_owned())
            .spawn(move || {
                let _directory = directory;
                writer.run(&queue).and_then(|()| writer.database.close())
            })?;
        Ok(Self {
            requests,
            state: Mutex::new(stored),
            room,
            shared,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Calls `done` on the log's thread when the write is durable, or has failed. A log that has ended drops it.
    pub(crate) fn submit(&self, write: Write, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let _ = self.requests.send(Request::Write(write, Box::new(done)));
    }

    /// The write is queued at once, and goes on if the future is dropped.
    pub(crate) fn write(&self, write: Write) -> impl Future<Output = io::Result<()>> + use<> {
        let (sender, result) = oneshot::channel();
        self.submit(write, |result| _ = sender.send(result));
        async { result.await.map_err(|_| stopped())? }
    }

    pub(crate) fn state(&self) -> State {
        self.state.lock().clone()
    }

    /// Changes the state, as [`write`](Self::write) does.
    pub(crate) fn update<F: FnOnce(&mut State)>(
        &self,
        change: F,
    ) -> impl Future<Output = io::Result<()>> + use<F> {
        let mut state = self.state.lock();
        change(&mut state);
        self.write(Write::State(state.clone()))
    }

    /// The first entries of the range that are not purged, up to about `size` bytes. It sees all earlier writes.
    pub(crate) fn read(
        &self,
        range: Range<u64>,
        size: usize,
    ) -> impl Future<Output = io::Result<Vec<Entry>>> + use<> {
        let (sender, result) = oneshot::channel();
        let _ = self.requests.send(Request::Read(range, size, sender));
        async { result.await.map_err(|_| stopped())? }
    }

    /// How long the present write has taken so far.
    pub(crate) fn busy_for(&self) -> Duration {
        self.shared
            .busy_since
            .lock()
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Finishes the queued writes, and frees the directory. Blocks. The error is the one that has ended the thread.
    pub(crate) fn close(&self) -> io::Result<()> {
        self.shared.is_closing.store(true, Ordering::Relaxed);
        let _ = self.requests.send(Request::Close);
        // A callback on the log's own thread may drop the last handle.
        let thread = self
            .thread
            .lock()
            .take()
            .filter(|it| it.thread().id() != thread::current().id());
        thread.map_or(Ok(()), |thread| {
            thread.join().unwrap_or_else(|_| Err(stopped()))
        })
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let _ = self.close();
    }
}

struct Writer {
    database: Database,
    room: watch::Sender<Room>,
    shared: Arc<Shared>,
    stats: Arc<Stats>,
    reserve_tried: Instant,
}

impl Writer {
    fn run(&mut self, queue: &mpsc::Receiver<Request>) -> io::Result<()> {
        loop {
            let is_low = *self.room.borrow() != Room::Plenty;
            if is_low && self.reserve_tried.elapsed() >= RESERVE_INTERVAL {
                self.restore_reserve();
            }
            let first = match (self.database.has_garbage(), is_low) {
                (true, _) => queue.recv_timeout(DELETE_INTERVAL),
                (false, true) => queue.recv_timeout(RESERVE_INTERVAL),
                (false, false) => queue.recv().map_err(RecvTimeoutError::from),
            };
            let mut next = match first {
                Ok(request) => Some(request),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            let (is_idle, mut writes) = (next.is_none(), vec![]);
            while let Some(Request::Write(write, done)) =
                next.take_if(|it| matches!(it, Request::Write(..)))
            {
                writes.push((write, done));
                next = queue.try_recv().ok();
            }
            if !writes.is_empty() || is_idle && self.database.has_garbage() {
                let result =
                    self.commit(&writes.iter().map(|(write, _)| write).collect::<Vec<_>>());
                for (_, done) in writes {
                    done(
                        result
                            .as_ref()
                            .copied()
                            .map_err(|error| io::Error::new(error.kind(), error.to_string())),
                    );
                }
                result?;
            }
            match next {
                Some(Request::Read(range, size, reply)) => match self.database.read(range, size) {
                    Ok(entries) => _ = reply.send(Ok(entries)),
                    Err(error) => return Err(error),
                },
                Some(Request::Close) => return Ok(()),
                Some(Request::Write(..)) | None => {}
            }
        }
    }

    fn commit(&mut self, writes: &[&Write]) -> io::Result<()> {
        let start = Instant::now();
        *self.shared.busy_since.lock() = Some(start);
        loop {
            match self.database.write(writes) {
                Ok(()) => break,
                Err(error) if error.kind() != io::ErrorKind::StorageFull => return Err(error),
                Err(error) if fs::remove_file(self.reserve()).is_ok() => {
                    self.set_room(Room::Low, &error);
                }
                Err(error) if self.shared.is_closing.load(Ordering::Relaxed) => return Err(error),
                Err(error) => {
                    self.set_room(FULL, &error);
                    thread::sleep(RETRY_INTERVAL);
                    self.database.checkpoint();
                }
            }
        }
        self.room
            .send_if_modified(|room| *room == FULL && std::mem::replace(room, Room::Low) == FULL);
        *self.shared.busy_since.lock() = None;
        self.stats.sync_time.record(start.elapsed(), 1);
        Ok(())
    }

    fn set_room(&self, room: Room, cause: &io::Error) {
        if self
            .room
            .send_if_modified(|old| std::mem::replace(old, room) != room)
        {
            self.stats.fail(
                Task::Disk,
                format_args!("no new locks are granted until the disk has room: {cause}"),
            );
        }
    }

    fn reserve(&self) -> std::path::PathBuf {
        self.database.folder().join("reserve")
    }

    /// It takes more room than the reserve has, so that the next write does not use it up at once.
    fn restore_reserve(&mut self) {
        // No zeros: a file system that compresses would not store them.
        let mut number = crate::server::keyspace::random();
        let noise = std::iter::repeat_with(|| {
            number = number.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
            (number >> 32) as u32
        });
        let block: Vec<u8> = noise.take(1 << 16).flat_map(u32::to_le_bytes).collect();
        let written = create_file(&self.reserve()).and_then(|mut file| {
            (0..(RESERVE + RESERVE / 4) / block.len()).try_for_each(|_| file.write_all(&block))?;
            file.set_len(RESERVE as u64)
        });
        self.reserve_tried = Instant::now();
        match written {
            Ok(()) if self.room.send_replace(Room::Plenty) != Room::Plenty => {
                tracing::info!("the disk has room again");
            }
            Ok(()) => {}
            Err(error) => {
                let _ = fs::remove_file(self.reserve());
                self.set_room(Room::Low, &error);
            }
        }
    }
}
