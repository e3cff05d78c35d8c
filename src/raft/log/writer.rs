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

use super::capacity::LogCapacity;
use super::database::{LogDatabase, LogWrite};
use super::directory::DataDirectory;
use super::disk::{Gauges, LogDisk};
use super::entry::{LogMetadata, RaftEntry};
use super::origin::LogOrigin;
use super::peers::PeersFile;
use super::runs::Synced;
use super::witness::SyncWitness;
use crate::raft::observer::RaftObserver;

type WriteCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

enum WriterRequest {
    Write(LogWrite, WriteCallback),
    Read(
        Range<u64>,
        usize,
        oneshot::Sender<io::Result<Vec<RaftEntry>>>,
    ),
    Close,
}

#[derive(Debug, Default)]
struct WriterStatus {
    synced: Mutex<Synced>,
    /// When the present write began.
    busy_since: Mutex<Option<Instant>>,
    /// The durations of the last commits.
    times: Mutex<[Duration; 4]>,
}

/// The open log. The directory is in use until it is closed or dropped.
#[derive(Debug)]
pub(crate) struct RaftLog {
    requests: mpsc::Sender<WriterRequest>,
    /// The state with all submitted changes. It is locked during a submission, so that they are
    /// written in order.
    state: Mutex<LogMetadata>,
    /// The channel closes when the thread ends.
    pub(crate) capacity: watch::Receiver<LogCapacity>,
    pub(crate) origin: LogOrigin,
    pub(crate) peers: PeersFile,
    shared: Arc<WriterStatus>,
    gauges: Arc<Gauges>,
    thread: Mutex<Option<thread::JoinHandle<io::Result<()>>>>,
}

fn stopped() -> io::Error {
    io::Error::other("the log is closed")
}

impl RaftLog {
    /// Blocks while it writes the reserve. `needed` is the first value of
    /// [`reserve_space`](Self::reserve_space).
    pub(crate) fn start(
        directory: DataDirectory,
        database: LogDatabase,
        needed: Option<usize>,
        observer: Arc<dyn RaftObserver>,
    ) -> io::Result<Self> {
        let (requests, queue) = mpsc::channel();
        let (sender, capacity) = watch::channel(LogCapacity::Plenty);
        let stored = database.state.clone();
        let shared = Arc::<WriterStatus>::default();
        *shared.synced.lock() = database.synced();
        let folder = directory.log();
        let gauges = Arc::<Gauges>::default();
        if let Some(needed) = needed {
            gauges.set_needed(needed);
        }
        let (origin, witness) = LogOrigin::open(&database)?;
        let run = origin.clone();
        let mut writer = LogWriter {
            disk: LogDisk::open(database, sender, Arc::clone(&gauges), Arc::clone(&observer))?,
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
    pub(crate) fn submit(
        &self,
        write: LogWrite,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        let _ = self
            .requests
            .send(WriterRequest::Write(write, Box::new(done)));
    }

    /// The write is queued at once, and goes on if the future is dropped.
    pub(crate) fn write(&self, write: LogWrite) -> impl Future<Output = io::Result<()>> + use<> {
        let (sender, result) = oneshot::channel();
        self.submit(write, |result| _ = sender.send(result));
        async { result.await.map_err(|_| stopped())? }
    }

    pub(crate) fn state(&self) -> LogMetadata {
        self.state.lock().clone()
    }

    /// Changes the state, as [`write`](Self::write) does.
    pub(crate) fn update<F: FnOnce(&mut LogMetadata)>(
        &self,
        change: F,
    ) -> impl Future<Output = io::Result<()>> + use<F> {
        let mut state = self.state.lock();
        change(&mut state);
        self.write(LogWrite::State(state.clone()))
    }

    /// The first entries of the range that are not purged, up to about `size` bytes. It sees all
    /// earlier writes.
    pub(crate) fn read(
        &self,
        range: Range<u64>,
        size: usize,
    ) -> impl Future<Output = io::Result<Vec<RaftEntry>>> + use<> {
        let (sender, result) = oneshot::channel();
        let _ = self.requests.send(WriterRequest::Read(range, size, sender));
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
        let _ = self.requests.send(WriterRequest::Close);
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

impl Drop for RaftLog {
    fn drop(&mut self) {
        let _ = self.close();
    }
}

struct LogWriter {
    disk: LogDisk,
    witness: Option<SyncWitness>,
    shared: Arc<WriterStatus>,
    observer: Arc<dyn RaftObserver>,
}

impl LogWriter {
    fn run(&mut self, queue: &mpsc::Receiver<WriterRequest>) -> io::Result<()> {
        loop {
            let mut next = match queue.recv_timeout(self.disk.pause()) {
                Ok(request) => Some(request),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            };
            let is_idle = next.is_none();
            // Queued writes share one transaction, and so one sync. Any other request ends the
            // batch, so that a read sees the writes before it and none after it.
            let mut writes = vec![];
            while let Some(WriterRequest::Write(write, done)) =
                next.take_if(|request| matches!(request, WriterRequest::Write(..)))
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
                Some(WriterRequest::Read(range, size, reply)) => {
                    let entries = self.disk.database.read(range, size)?;
                    _ = reply.send(Ok(entries));
                }
                Some(WriterRequest::Close) => return Ok(()),
                Some(WriterRequest::Write(..)) | None => {}
            }
            self.while_busy(|writer| writer.disk.maintain(is_idle))?;
        }
    }

    fn commit(&mut self, writes: &[&LogWrite]) -> io::Result<()> {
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
