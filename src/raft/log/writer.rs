//! The thread that owns the database. Requests are served in their order, and the writes that are
//! queued commit together.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::capacity::Capacity;
use super::database::{Database, Write};
use super::directory::Directory;
use super::disk::{Disk, Gauges};
use super::entry::{Entry, State};
use super::origin::Origin;
use super::peers::PeersFile;
use super::runs::Synced;
use super::witness::Witness;
use crate::raft::observer::Observer;

type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

enum Request {
    Write(Write, Done),
    Read(Range<u64>, usize, oneshot::Sender<io::Result<Vec<Entry>>>),
    Close,
}

#[derive(Debug, Default)]
struct Shared {
    synced: Mutex<Synced>,
    /// When the present write began.
    busy_since: Mutex<Option<Instant>>,
    /// The durations of the last commits.
    times: Mutex<[Duration; 4]>,
}

/// The open log. The directory is in use until it is closed or dropped.
#[derive(Debug)]
pub(crate) struct Log {
    requests: mpsc::Sender<Request>,
    /// The state with all submitted changes. It is locked during a submission, so that they are
    /// written in order.
    state: Mutex<State>,
    /// The channel closes when the thread ends.
    pub(crate) capacity: watch::Receiver<Capacity>,
    pub(crate) origin: Origin,
    pub(crate) peers: PeersFile,
    shared: Arc<Shared>,
    gauges: Arc<Gauges>,
    thread: Mutex<Option<thread::JoinHandle<io::Result<()>>>>,
}

fn stopped() -> io::Error {
    io::Error::other("the log is closed")
}

impl Log {
    /// Blocks while it writes the reserve. `needed` is the first value of
    /// [`reserve_space`](Self::reserve_space).
    pub(crate) fn start(
        directory: Directory,
        database: Database,
        needed: Option<usize>,
        observer: Arc<dyn Observer>,
    ) -> io::Result<Self> {
        let (requests, queue) = mpsc::channel();
        let (sender, capacity) = watch::channel(Capacity::Plenty);
        let stored = database.state.clone();
        let shared = Arc::<Shared>::default();
        *shared.synced.lock() = database.synced();
        let folder = directory.log();
        let gauges = Arc::<Gauges>::default();
        if let Some(needed) = needed {
            gauges.set_needed(needed);
        }
        let (origin, witness) = Origin::open(&database)?;
        let run = origin.clone();
        let mut writer = Writer {
            disk: Disk::open(database, sender, Arc::clone(&gauges), Arc::clone(&observer))?,
            witness,
            shared: Arc::clone(&shared),
            observer,
        };
        let thread = thread::Builder::new()
            .name("tenure-log".to_owned())
            .spawn(move || {
                let _directory = directory;
                writer.run(&queue)?;
                writer.disk.database.close()?;
                run.close();
                Ok(())
            })?;
        Ok(Self {
            requests,
            state: Mutex::new(stored),
            capacity,
            origin,
            peers: PeersFile::of(&folder),
            shared,
            gauges,
            thread: Mutex::new(Some(thread)),
        })
    }

    /// Calls `done` on the log's thread when the write is durable, or has failed. A log that has
    /// ended drops it.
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

    /// The first entries of the range that are not purged, up to about `size` bytes. It sees all
    /// earlier writes.
    pub(crate) fn read(
        &self,
        range: Range<u64>,
        size: usize,
    ) -> impl Future<Output = io::Result<Vec<Entry>>> + use<> {
        let (sender, result) = oneshot::channel();
        let _ = self.requests.send(Request::Read(range, size, sender));
        async { result.await.map_err(|_| stopped())? }
    }

    pub(crate) fn synced(&self) -> Synced {
        *self.shared.synced.lock()
    }

    /// Sets the bytes by which the log grows until it has been rewritten. The capacity is low
    /// unless the disk has them.
    pub(crate) fn reserve_space(&self, needed: usize) {
        self.gauges.set_needed(needed);
    }

    /// False if entries of that size may fill the disk. Their write would then hold up the deletion
    /// of others.
    pub(crate) fn fits(&self, size: usize) -> bool {
        !self.capacity.borrow().is_low() || self.gauges.fits(size)
    }

    /// How long the present write has taken so far.
    pub(crate) fn busy_for(&self) -> Duration {
        self.shared
            .busy_since
            .lock()
            .map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// How long a write takes: the longest of the last few.
    pub(crate) fn write_time(&self) -> Duration {
        self.shared
            .times
            .lock()
            .iter()
            .copied()
            .max()
            .unwrap_or_default()
    }

    /// Finishes the queued writes, and frees the directory. Blocks. The error is the one that has
    /// ended the thread.
    pub(crate) fn close(&self) -> io::Result<()> {
        self.gauges.is_closing.store(true, Ordering::Relaxed);
        let _ = self.requests.send(Request::Close);
        // A callback on the log's own thread may drop the last handle.
        let thread = self
            .thread
            .lock()
            .take()
            .filter(|handle| handle.thread().id() != thread::current().id());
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
    disk: Disk,
    witness: Option<Witness>,
    shared: Arc<Shared>,
    observer: Arc<dyn Observer>,
}

impl Writer {
    fn run(&mut self, queue: &mpsc::Receiver<Request>) -> io::Result<()> {
        loop {
            let mut next = match queue.recv_timeout(self.disk.pause()) {
                Ok(request) => Some(request),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            let is_idle = next.is_none();
            let mut writes = vec![];
            while let Some(Request::Write(write, done)) =
                next.take_if(|request| matches!(request, Request::Write(..)))
            {
                writes.push((write, done));
                next = queue.try_recv().ok();
            }
            if !writes.is_empty() {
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
                Some(Request::Read(range, size, reply)) => {
                    let entries = self.disk.database.read(range, size)?;
                    _ = reply.send(Ok(entries));
                }
                Some(Request::Close) => return Ok(()),
                Some(Request::Write(..)) | None => {}
            }
            self.while_busy(|writer| writer.disk.maintain(is_idle))?;
        }
    }

    fn commit(&mut self, writes: &[&Write]) -> io::Result<()> {
        let start = Instant::now();
        self.while_busy(|writer| {
            writer.disk.commit(writes)?;
            if let Some(witness) = &mut writer.witness {
                witness.advance(writer.disk.database.synced());
            }
            Ok(())
        })?;
        *self.shared.synced.lock() = self.disk.database.synced();
        self.observer.synced(start.elapsed());
        let mut times = self.shared.times.lock();
        times.rotate_right(1);
        times[0] = start.elapsed();
        Ok(())
    }

    fn while_busy(&mut self, work: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        *self.shared.busy_since.lock() = Some(Instant::now());
        work(self)?;
        *self.shared.busy_since.lock() = None;
        Ok(())
    }
}
