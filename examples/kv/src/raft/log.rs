//! A group's log: a file of checksummed records, and a copy in memory for reading.
//!
//! One thread writes all records that have come in, syncs once, and then reports them as durable. A
//! purge replaces the file.
//!
//! A crash can tear the records after the last sync, and a restart drops them. A bad record before
//! that is damage: the node has promised that vote or entry to others, so it must not start without
//! it. To tell the two apart, the thread writes the synced length over the file's first record
//! after each sync. The next sync takes it to the disk, so it may be too low, and never too high.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom, Write};
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, RaftLogReader};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::types::Types;

#[derive(Clone)]
pub(super) struct Log {
    content: Arc<Mutex<Content>>,
    writer: mpsc::Sender<Job>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Content {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: BTreeMap<u64, EntryOf<Types>>,
}

#[derive(Serialize, Deserialize)]
enum Record {
    /// The second record of a file.
    All(Content),
    Vote(VoteOf<Types>),
    Append(Vec<EntryOf<Types>>),
    TruncateFrom(u64),
    /// The first record of a file: so many of its bytes are synced. An array has a fixed length.
    Synced([u8; 8]),
}

struct Job {
    bytes: Vec<u8>,
    replaces_file: bool,
    synced: Box<dyn FnOnce() + Send>,
}

impl Content {
    fn apply(&mut self, record: Record) {
        match record {
            Record::All(content) => *self = content,
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Append(entries) => self
                .entries
                .extend(entries.into_iter().map(|entry| (entry.log_id.index, entry))),
            Record::TruncateFrom(index) => drop(self.entries.split_off(&index)),
            Record::Synced(_) => {}
        }
    }
}

/// The bytes with their length and checksum.
pub(super) fn seal(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let bytes = postcard::to_vec(value).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    Ok([
        &length.to_le_bytes()[..],
        &crc32fast::hash(&bytes).to_le_bytes(),
        &bytes,
    ]
    .concat())
}

/// The first value, and the bytes after it. `None` if it is damaged or incomplete.
pub(super) fn unseal<'b, T: Deserialize<'b>>(bytes: &'b [u8]) -> Option<(T, &'b [u8])> {
    let (length, bytes) = bytes.split_first_chunk()?;
    let (checksum, bytes) = bytes.split_first_chunk()?;
    let (value, rest) = bytes.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    (crc32fast::hash(value).to_le_bytes() == *checksum).then_some(())?;
    Some((postcard::from_bytes(value).ok()?, rest))
}

/// Replaces a file atomically and durably, and returns it for appending.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(new, path)?;
    File::open(path.with_file_name("."))?.sync_all()?;
    Ok(file)
}

fn synced_length(length: u64) -> io::Result<Vec<u8>> {
    seal(&Record::Synced(length.to_le_bytes()))
}

/// Replaces the log's file with one that has this record.
fn begin_file(path: &Path, record: &[u8]) -> io::Result<File> {
    let length = synced_length(0)?.len() + record.len();
    replace(path, &[&synced_length(length as u64)?, record].concat())
}

fn read(path: &Path) -> io::Result<Content> {
    let mut content = Content::default();
    if !path.try_exists()? {
        return Ok(content);
    }
    let bytes = fs::read(path)?;
    // A file gets its name after its first sync, so its first record is never torn.
    let (mut rest, mut synced) = (&bytes[..], 1);
    while let Some((record, after)) = unseal(rest) {
        if let Record::Synced(length) = record {
            synced = u64::from_le_bytes(length);
        }
        content.apply(record);
        rest = after;
    }
    let whole = (bytes.len() - rest.len()) as u64;
    if whole < synced {
        let reason = format!(
            "{} is damaged at byte {whole}, and this node may have lost a vote or a committed \
             entry: keep it out of its group",
            path.display()
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(content)
}

fn write(path: &Path, mut file: File, jobs: &mpsc::Receiver<Job>) -> io::Result<()> {
    while let Ok(first) = jobs.recv() {
        let batch: Vec<Job> = [first].into_iter().chain(jobs.try_iter()).collect();
        let mut bytes = Vec::new();
        for job in &batch {
            if job.replaces_file {
                (file, bytes) = (begin_file(path, &job.bytes)?, Vec::new());
            } else {
                bytes.extend_from_slice(&job.bytes);
            }
        }
        file.write_all(&bytes)?;
        file.sync_data()?;
        let length = file.stream_position()?;
        file.rewind()?;
        file.write_all(&synced_length(length)?)?;
        file.seek(SeekFrom::Start(length))?;
        for job in batch {
            (job.synced)();
        }
    }
    Ok(())
}

impl Log {
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let content = read(&path)?;
        let file = begin_file(&path, &seal(&Record::All(content.clone()))?)?;
        let (writer, jobs) = mpsc::channel();
        std::thread::spawn(move || {
            // After a failed sync, nothing is known about the file.
            if let Err(error) = write(&path, file, &jobs) {
                eprintln!("can't write {}: {error}", path.display());
                std::process::exit(1);
            }
        });
        Ok(Self {
            content: Arc::new(Mutex::new(content)),
            writer,
        })
    }

    fn submit(&self, record: Record, synced: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let job = Job {
            bytes: seal(&record)?,
            replaces_file: matches!(record, Record::All(_)),
            synced: Box::new(synced),
        };
        self.content.lock().apply(record);
        self.writer
            .send(job)
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        Ok(self
            .content
            .lock()
            .entries
            .range(range)
            .map(|(_, entry)| entry.clone())
            .collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.content.lock().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let content = self.content.lock();
        let last = content
            .entries
            .last_key_value()
            .map(|(_, entry)| entry.log_id);
        Ok(LogState {
            last_purged_log_id: content.purged,
            last_log_id: last.or(content.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let (sender, synced) = oneshot::channel();
        self.submit(Record::Vote(*vote), || _ = sender.send(()))?;
        synced.await.map_err(io::Error::other)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        self.submit(Record::Append(entries.into_iter().collect()), || {
            callback.io_completed(Ok(()));
        })
    }

    /// Like a purge, it is durable before the next append is.
    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.submit(
            Record::TruncateFrom(last.map_or(0, |id| id.index + 1)),
            || (),
        )
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let entries = self.try_get_log_entries(last.index + 1..).await?;
        let mut rest = Content {
            vote: self.read_vote().await?,
            purged: Some(last),
            entries: BTreeMap::new(),
        };
        rest.apply(Record::Append(entries));
        self.submit(Record::All(rest), || ())
    }
}

#[cfg(test)]
mod tests;
