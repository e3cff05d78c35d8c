//! Streams in a directory, without a lock. So a process that is paused at any point blocks no other
//! one.
//!
//! A stream is a directory with the name of its session:
//!
//! | name | what |
//! |---|---|
//! | `<serial>.<after>` | a segment: records that follow the record `after`. See [`segment`] |
//! | `open` | an empty file, until the stream is sealed |
//! | `end.<last>` | the same file after that. Records above `last` don't count |
//!
//! A check of the session and a write can't be one step, so a paused writer may add a frame after
//! its session has ended. The seal hides that frame:
//!
//! 1. The writer creates `open`, checks its session, writes and syncs a frame, and checks its
//!    session again. Only then has the append succeeded, and only then are old segments removed.
//! 2. A reader that finds the session ended reads the segments **after** that. So it sees each
//!    append that has succeeded.
//! 3. It renames `open` to the seal. The file system lets one reader win, and all readers stop at
//!    the winner's record.
//! 4. A reader that finds the session alive checks it again after reading. Its records are then in
//!    any later seal.
//!
//! A stream that is created after the end of its session stays empty, since the first check fails.
//!
//! Only the writer changes a segment. So it compares their sizes with each append: if one differs,
//! an older copy has replaced it.

mod segment;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use self::segment::{MAGIC, SegmentFrame};
use super::sessions::SessionFiles;
use super::{failed, if_found, names, parse_session, sync_ancestors, sync_directory};
use crate::node::cluster::{SessionId, StoreError};
use crate::reservation::file::disk::beside;
use crate::types::{SharedSort, SlabMap};

const OPEN: &str = "open";
const SEAL: &str = "end.";
const REMOVED: &str = ".removed";

/// A segment of this size gets no more frames. Old records take up to this much space, and one
/// record more.
const SEGMENT_BYTES: u64 = 256 << 10;

/// A read starts again if another process has changed the directory under it.
const READ_TRIES: u32 = 16;

type NumberedRecords = Vec<(u64, Vec<u8>)>;

#[derive(Debug)]
pub(super) struct Streams {
    directory: PathBuf,
    /// For each session that this store appends to. `None` before the first append, and after an
    /// error.
    writers: Mutex<SlabMap<SessionId, Arc<Mutex<Option<SegmentWriter>>>>>,
}

// An append takes its writer out, and puts it back only if it succeeds.
impl std::panic::UnwindSafe for Streams {}

/// The state of a writer, so that an append reads nothing.
#[derive(Debug)]
struct SegmentWriter {
    /// With their sizes, the oldest first.
    segments: Vec<(Segment, u64)>,
    /// Whether this writer has begun the last segment.
    has_begun: bool,
    last: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    serial: u64,
    after: u64,
}

/// The names in the directory of a stream.
#[derive(Default, PartialEq)]
struct StreamListing {
    segments: Vec<Segment>,
    seal: Option<u64>,
}

/// The content of a stream's segments.
struct StreamContent {
    records: NumberedRecords,
    last: u64,
}

/// The directory of one session's stream.
struct StreamDirectory {
    session: SessionId,
    path: PathBuf,
}

impl Streams {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            writers: Mutex::default(),
        }
    }

    fn stream(&self, session: SessionId) -> StreamDirectory {
        let path = self.directory.join(session.to_string());
        StreamDirectory { session, path }
    }

    pub(super) fn append(
        &self,
        sessions: &SessionFiles,
        session: SessionId,
        number: u64,
        record: &[u8],
        keep_from: u64,
    ) -> Result<(), StoreError> {
        let frame = SegmentFrame {
            number,
            keep_from: keep_from.min(number),
            record,
        };
        let slot = Arc::clone(self.writers.lock().entry(session).or_default());
        let mut writer = slot.lock();
        match self.stream(session).append(sessions, writer.take(), &frame) {
            Ok(next) => {
                *writer = Some(next);
                Ok(())
            }
            Err(error) => {
                self.writers.lock().remove(&session);
                // Another member may have removed the stream under the writer.
                sessions.check(session).and(Err(error))
            }
        }
    }

    /// Fails if this store writes that stream, and its files are not as it has left them.
    pub(super) fn check_own(
        &self,
        sessions: &SessionFiles,
        session: SessionId,
    ) -> Result<(), StoreError> {
        let slot = self.writers.lock().get(&session).cloned();
        // An append that is under way makes the same check.
        let writer = slot.as_ref().and_then(|slot| slot.try_lock());
        let Some(Some(writer)) = writer.as_deref() else {
            return Ok(());
        };
        match self.stream(session).check_sizes(&writer.segments) {
            // Another member may have removed it.
            Err(StoreError::RolledBack) if !sessions.exists(session)? => Ok(()),
            checked => checked,
        }
    }

    pub(super) fn records(
        &self,
        sessions: &SessionFiles,
        session: SessionId,
        after: u64,
    ) -> Result<NumberedRecords, StoreError> {
        let stream = self.stream(session);
        let mut unreadable = None;
        for _ in 0..READ_TRIES {
            let lives = sessions.exists(session)?;
            let listing = stream.list()?;
            let Some(content) = stream.read(&listing, after)? else {
                if unreadable.as_ref() == Some(&listing) {
                    return Err(stream.damaged());
                }
                unreadable = Some(listing);
                continue;
            };
            let is_final = match (lives, listing.seal) {
                (true, _) => sessions.exists(session)?,
                (false, Some(_)) => true,
                (false, None) => stream.seal(&listing, content.last)?,
            };
            if is_final {
                // The writer of a new segment, or the winner of the seal, may not have synced its
                // name yet.
                stream.sync()?;
                return Ok(content.records);
            }
        }
        let path = stream.path.display();
        Err(StoreError::unavailable(format!("{path} keeps changing")))
    }

    pub(super) fn list(&self) -> Result<Vec<SessionId>, StoreError> {
        let names = names(&self.directory)?;
        // A member has died in `remove`, or is still there.
        for name in names.iter().filter(|name| name.ends_with(REMOVED)) {
            let _ = fs::remove_dir_all(self.directory.join(name));
        }
        Ok(names
            .iter()
            .filter_map(|name| parse_session(name))
            .collect())
    }

    /// The rename makes it one step, so that no reader takes a part of the stream for all of it.
    pub(super) fn remove(&self, session: SessionId) -> Result<(), StoreError> {
        self.writers.lock().remove(&session);
        let path = self.stream(session).path;
        let removed = beside(&path, REMOVED);
        if if_found("remove", &path, fs::rename(&path, &removed))?.is_some() {
            sync_directory(&self.directory)?;
            if_found("remove", &removed, fs::remove_dir_all(&removed))?;
        }
        Ok(())
    }
}

impl StreamDirectory {
    /// The writer's part of the protocol at the head of this file.
    fn append(
        &self,
        sessions: &SessionFiles,
        writer: Option<SegmentWriter>,
        frame: &SegmentFrame<'_>,
    ) -> Result<SegmentWriter, StoreError> {
        let mut writer = match writer {
            Some(writer) => writer,
            None => self.resume(sessions)?,
        };
        sessions.check(self.session)?;
        self.check_fit(&writer, frame)?;
        // After an error the last frame may not be durable, and a second sync would not say so. A
        // retry writes it again.
        if frame.number < writer.last || (frame.number == writer.last && writer.has_begun) {
            return Ok(writer);
        }
        self.write(&mut writer, frame)?;
        // The directory may have been replaced since the first look.
        self.check_sizes(&writer.segments[writer.segments.len().saturating_sub(2)..])?;
        sessions.check(self.session)?;
        while matches!(writer.segments[..], [_, (next, _), ..] if next.after < frame.keep_from) {
            let old = self.segment_path(writer.segments.remove(0).0);
            if_found("remove", &old, fs::remove_file(&old))?;
        }
        Ok(writer)
    }

    /// Fails unless the frame follows the stream's end, or is a duplicate of what the stream has.
    fn check_fit(
        &self,
        writer: &SegmentWriter,
        frame: &SegmentFrame<'_>,
    ) -> Result<(), StoreError> {
        self.check_sizes(&writer.segments)?;
        let before = frame.number.saturating_sub(1);
        let fits = if before >= writer.last {
            before == writer.last
        } else if let Some(content) = self.read(&self.list()?, before)? {
            // A retry must have the bytes that are stored under its number.
            let mut records = content.records.iter();
            records.all(|(number, stored)| *number != frame.number || stored == frame.record)
        } else {
            false
        };
        if fits {
            Ok(())
        } else {
            Err(StoreError::RolledBack)
        }
    }

    fn check_sizes(&self, segments: &[(Segment, u64)]) -> Result<(), StoreError> {
        for &(segment, size) in segments {
            if self.size_of(segment)? != Some(size) {
                return Err(StoreError::RolledBack);
            }
        }
        Ok(())
    }

    fn size_of(&self, segment: Segment) -> Result<Option<u64>, StoreError> {
        let path = self.segment_path(segment);
        let metadata = if_found("look at", &path, fs::metadata(&path))?;
        Ok(metadata.map(|metadata| metadata.len()))
    }

    /// Creates the stream, or finds its end after an error.
    fn resume(&self, sessions: &SessionFiles) -> Result<SegmentWriter, StoreError> {
        sessions.check(self.session)?;
        let listing = self.list()?;
        if listing.segments.is_empty() {
            let open = self.path.join(OPEN);
            fs::create_dir_all(&self.path)
                .and_then(|()| fs::write(&open, []))
                .map_err(|error| failed("create", &open, &error))?;
            sync_directory(&self.path)?;
            sync_ancestors(&self.path)?;
        }
        let content = self.read(&listing, u64::MAX)?;
        let last = content.ok_or(StoreError::RolledBack)?.last;
        let mut segments = Vec::new();
        for segment in listing.segments {
            segments.push((segment, self.size_of(segment)?.unwrap_or(0)));
        }
        Ok(SegmentWriter {
            segments,
            has_begun: false,
            last,
        })
    }

    fn write(
        &self,
        writer: &mut SegmentWriter,
        frame: &SegmentFrame<'_>,
    ) -> Result<(), StoreError> {
        let with_room = writer
            .segments
            .pop_if(|(_, size)| writer.has_begun && *size < SEGMENT_BYTES);
        let mut bytes = Vec::new();
        let (segment, size) = if let Some((last, size)) = with_room {
            (last, Some(size))
        } else {
            let last = writer.segments.last();
            let segment = Segment {
                serial: last.map_or(1, |(last, _)| last.serial.saturating_add(1)),
                after: writer.last.min(frame.number.saturating_sub(1)),
            };
            bytes.extend(MAGIC);
            (segment, None)
        };
        frame.write(self.session, &mut bytes);
        let path = self.segment_path(segment);
        append_to_file(&path, size, &bytes).map_err(|error| failed("write", &path, &error))?;
        if size.is_none() {
            sync_directory(&self.path)?;
        }
        let size = size.unwrap_or(0) + bytes.len() as u64;
        writer.segments.push((segment, size));
        writer.has_begun = true;
        writer.last = frame.number;
        Ok(())
    }

    fn list(&self) -> Result<StreamListing, StoreError> {
        let mut listing = StreamListing::default();
        for name in names(&self.path)? {
            if let Some(last) = name.strip_prefix(SEAL) {
                listing.seal = listing.seal.or(last.parse().ok());
            } else if let Some((serial, after)) = name.split_once('.')
                && let (Ok(serial), Ok(after)) = (serial.parse(), after.parse())
            {
                listing.segments.push(Segment { serial, after });
            }
        }
        listing.segments.order();
        Ok(listing)
    }

    /// The durable records above `after`. `None` if some are missing: the stream is damaged, or the
    /// listing is out of date.
    fn read(
        &self,
        listing: &StreamListing,
        after: u64,
    ) -> Result<Option<StreamContent>, StoreError> {
        let segments = &listing.segments;
        let seal = listing.seal.unwrap_or(u64::MAX);
        // A segment may begin with the last record of the one before it, so the read begins one
        // segment early.
        let mut starts = segments.iter().map(|segment| segment.after);
        let latest = starts.clone().rfind(|start| *start <= after.min(seal));
        let first = starts.rposition(|start| Some(start) < latest);
        let segments = &segments[first.unwrap_or(0)..];
        let start = segments.first().map_or(0, |segment| segment.after);
        let mut records = Vec::new();
        let mut last = start;
        let mut keep_from = 0;
        for (index, segment) in segments.iter().enumerate() {
            let path = self.segment_path(*segment);
            let Some(bytes) = if_found("read", &path, fs::read(&path))? else {
                return Ok(None);
            };
            if segment.after > last {
                return Ok(None);
            }
            let Some(frames) = segment::frames(self.session, &bytes) else {
                return Ok(None);
            };
            let known = last;
            for frame in &frames {
                if frame.number <= known || frame.number > seal {
                    continue;
                }
                last = frame.number;
                keep_from = keep_from.max(frame.keep_from);
                if frame.number > after {
                    records.push((frame.number, frame.record.to_vec()));
                }
            }
            // The name of the next segment proves the sync of all frames up to its `after`.
            if (segments.get(index + 1)).is_none_or(|next| next.after < last) {
                sync_file(&path)?;
            }
        }
        records.retain(|(number, _)| *number >= keep_from);
        let has_start = start <= after || start < keep_from;
        let has_end = listing.seal.is_none_or(|seal| last >= seal);
        Ok((has_start && has_end).then_some(StreamContent { records, last }))
    }

    /// Renames `open` to the seal. Returns whether `last` is the final end of the stream. If not,
    /// another reader may have sealed it.
    fn seal(&self, listing: &StreamListing, last: u64) -> Result<bool, StoreError> {
        let open = self.path.join(OPEN);
        let seal = self.path.join(format!("{SEAL}{last}"));
        if if_found("seal", &open, fs::rename(&open, seal))?.is_some() {
            return Ok(true);
        }
        // A listing can miss both names during a rename. That rename is over now.
        match self.list()? {
            StreamListing { seal: Some(_), .. } => Ok(false),
            StreamListing { segments, .. } if segments.is_empty() => {
                Ok(listing.segments.is_empty())
            }
            StreamListing { .. } => Err(self.damaged()),
        }
    }

    fn sync(&self) -> Result<(), StoreError> {
        sync_directory(&self.path).or_else(|error| {
            if self.path.exists() {
                Err(error)
            } else {
                Ok(())
            }
        })
    }

    fn segment_path(&self, Segment { serial, after }: Segment) -> PathBuf {
        self.path.join(format!("{serial}.{after}"))
    }

    fn damaged(&self) -> StoreError {
        StoreError::refused(format!(
            "{} is damaged, or is no stream of format 1: restore it from a copy that has all its records, or call `ClusterBuilder::recover`",
            self.path.display()
        ))
    }
}

/// The writer may have died before its own sync.
fn sync_file(path: &Path) -> Result<(), StoreError> {
    // Windows syncs only files that are open for writing.
    let file = fs::File::options()
        .read(true)
        .write(cfg!(windows))
        .open(path);
    if_found("sync", path, file.and_then(|file| file.sync_data())).map(drop)
}

/// Appends to a file of that size, or creates the file if `size` is `None`. Then syncs it.
fn append_to_file(path: &Path, size: Option<u64>, bytes: &[u8]) -> io::Result<()> {
    // Opened each time: an open file would continue taking frames after its removal.
    let mut file = fs::File::options()
        .append(true)
        .create_new(size.is_none())
        .open(path)?;
    if let Err(error) = file.write_all(bytes) {
        // No reader counts a torn frame. Were it left, each retry on a full disk would take the
        // space that was freed.
        let _ = match size {
            Some(size) => file.set_len(size),
            None => fs::remove_file(path),
        };
        return Err(error);
    }
    file.sync_data()
}
