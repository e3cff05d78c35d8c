//! Files: locked while they are compared and replaced.
//!
//! A file's first line is the highest token that it has seen, in decimal; the rest is the value. A
//! file of a token alone, without a line break, has seen that token and holds no value yet.
//!
//! ```text
//! 34
//! {"balance": 125}
//! ```
//!
//! This is format 1, which all later versions read.
//!
//! # Why it is safe
//!
//! Each call locks the file `<name>#0` beside it, compares, writes the new content to `<name>#1`,
//! flushes it to disk, renames it over the file, and unlocks. Readers without a token never see
//! half a file, and need no lock. The operating system releases the lock when the process that
//! holds it dies, at any moment. While a process is paused within the call, the others wait for it.
//!
//! A symbolic link stands for the file that it points to, so all writers compare with the same
//! content. A second *hard* link is cut off by the first write: don't use any. The new content has
//! the permissions and the owner of the old one; access control lists are not copied.
//!
//! All of it holds on one machine's file systems. A network file system must have locks that hold
//! between machines, and atomic renames; NFS before version 4 has not. The lock file stays: if it
//! is removed while a process waits for it, two processes may have the lock.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use super::ResourceError;
use crate::reservation::file::disk::{FileSteps, System, about, beside};
use crate::reservation::file::lock::uninterrupted;
use crate::{FencingToken, StaleToken};

/// Reads a file's value under a token: `None` if there is no such file, or it was never written.
///
/// From then on lower tokens are refused. Blocks while another call is at this file. Costs as much
/// as [`write()`] if the token is new to the file; else a lock, a read, and a flush of the
/// directory.
///
/// # Errors
///
/// [`Stale`](ResourceError::Stale) if a higher token was seen; [`Failed`](ResourceError::Failed)
/// for every error of the operating system, and for a file that does not begin with a token: it is
/// left as it was.
///
/// ```
/// use tenure::FencingToken;
/// use tenure::resources::file;
///
/// # let directory = tempfile::tempdir()?;
/// let path = directory.path().join("account-7");
/// let (a, b) = (FencingToken::new(33)?, FencingToken::new(34)?);
/// file::write(&path, a, b"100")?;
/// // A is paused past its lease; B is granted the next one.
/// assert_eq!(file::read(&path, b)?.as_deref(), Some(&b"100"[..]));
/// file::write(&path, b, b"125")?;
/// // A wakes up.
/// let refused = file::write(&path, a, b"110").unwrap_err();
/// assert_eq!(refused.stale().unwrap().highest, b);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn read(
    path: impl AsRef<Path>,
    token: FencingToken,
) -> Result<Option<Vec<u8>>, ResourceError<io::Error>> {
    let locked = LockedFile::lock(path.as_ref()).map_err(ResourceError::Failed)?;
    let content = locked.content().map_err(ResourceError::Failed)?;
    let raised = with_fence_raised(content.as_deref(), token)
        .map_err(|error| error.map_failure(|error| about("use", &locked.path, &error)))?;
    let stored = match &raised {
        Some(raised) => locked.replace(raised),
        None => System.sync_name(&locked.path),
    };
    stored.map_err(ResourceError::Failed)?;
    let content = raised.or(content).unwrap_or_default();
    let (_, value) = split(&content).map_err(ResourceError::Failed)?;
    Ok(value.map(<[u8]>::to_vec))
}

/// Writes a file's value under a token.
///
/// Blocks while another call is at this file. Costs a lock, a read of the file, a new file that is
/// flushed to disk, a rename, and a flush of the directory: milliseconds on most disks.
///
/// # Errors
///
/// [`Stale`](ResourceError::Stale) if a higher token was seen: nothing was written;
/// [`Failed`](ResourceError::Failed) for every error of the operating system, and for a file that
/// does not begin with a token: it is left as it was.
///
/// See [`read`] for an example.
pub fn write(
    path: impl AsRef<Path>,
    token: FencingToken,
    value: &[u8],
) -> Result<(), ResourceError<io::Error>> {
    let locked = LockedFile::lock(path.as_ref()).map_err(ResourceError::Failed)?;
    let content = locked.content().map_err(ResourceError::Failed)?;
    admit(content.as_deref(), token)
        .map_err(|error| error.map_failure(|error| about("use", &locked.path, &error)))?;
    locked
        .replace(&join(token, Some(value)))
        .map_err(ResourceError::Failed)
}

/// The content of a file or an object: its fence, and its value if it was ever written.
type FenceAndValue<'c> = (FencingToken, Option<&'c [u8]>);

/// Splits a file's or an object's content into its fence and its value, for readers without a
/// token.
///
/// # Errors
///
/// [`InvalidData`](io::ErrorKind::InvalidData) if the content does not begin with a token.
///
/// ```
/// let (fence, value) = tenure::resources::file::split(b"34\n125")?;
/// assert_eq!((fence.get(), value), (34, Some(&b"125"[..])));
/// # Ok::<(), std::io::Error>(())
/// ```
pub fn split(content: &[u8]) -> io::Result<(FencingToken, Option<&[u8]>)> {
    let line = content.iter().position(|&byte| byte == b'\n');
    let (head, value) = match line {
        Some(end) => (&content[..end], Some(&content[end + 1..])),
        None => (content, None),
    };
    let token = str::from_utf8(head)
        .ok()
        .and_then(|head| head.parse().ok())
        .ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                "the first line is no fencing token, so this was written without fencing; \
                 move it away, or put a first line `1` before it",
            )
        })?;
    Ok((token, value))
}

/// The content that [`split`] takes apart.
pub(super) fn join(token: FencingToken, value: Option<&[u8]>) -> Vec<u8> {
    let mut content = token.to_string().into_bytes();
    if let Some(value) = value {
        content.push(b'\n');
        content.extend_from_slice(value);
    }
    content
}

/// The fence and the value of such content, if there is any. Fails if the fence is above the token.
pub(super) fn admit(
    content: Option<&[u8]>,
    token: FencingToken,
) -> Result<Option<FenceAndValue<'_>>, ResourceError<io::Error>> {
    let Some(content) = content else {
        return Ok(None);
    };
    let (highest, value) = split(content).map_err(ResourceError::Failed)?;
    if highest > token {
        return Err(ResourceError::Stale(StaleToken {
            presented: token,
            highest,
        }));
    }
    Ok(Some((highest, value)))
}

/// That content with the token as its fence; `None` if it has it already.
pub(super) fn with_fence_raised(
    content: Option<&[u8]>,
    token: FencingToken,
) -> Result<Option<Vec<u8>>, ResourceError<io::Error>> {
    Ok(match admit(content, token)? {
        Some((highest, _)) if highest == token => None,
        Some((_, value)) => Some(join(token, value)),
        None => Some(join(token, None)),
    })
}

/// Opens a lock file, and waits for its lock.
fn open_and_lock(path: &Path) -> io::Result<File> {
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)?;
    uninterrupted(|| file.lock().map_err(TryLockError::Error))?;
    Ok(file)
}

/// A file that no other writer changes until this is dropped.
struct LockedFile {
    path: PathBuf,
    lock: File,
}

// `object_store`'s listings skip names that end like `#0` and `#1`.
impl LockedFile {
    fn lock(path: &Path) -> io::Result<Self> {
        let path = without_links(path)?;
        let name = beside(&path, "#0");
        let lock = open_and_lock(&name).map_err(|error| about("lock", &name, &error))?;
        Ok(Self { path, lock })
    }

    fn content(&self) -> io::Result<Option<Vec<u8>>> {
        match fs::read(&self.path) {
            Ok(content) => Ok(Some(content)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(about("read", &self.path, &error)),
        }
    }

    fn replace(&self, content: &[u8]) -> io::Result<()> {
        let new = beside(&self.path, "#1");
        System.write_new(&new, &self.path, content)?;
        System.put_in_place(&new, &self.path)
    }
}

impl Drop for LockedFile {
    /// Closing the file is not enough: a process that was forked meanwhile has a copy of it, and
    /// would keep the lock until it ends.
    fn drop(&mut self) {
        let _ = self.lock.unlock();
    }
}

/// The file that a path leads to, if need be through symbolic links; it need not be there.
///
/// A rename would replace the link by the new file. Writers that use the file's other name would
/// continue with the old content and its fence, under another lock.
fn without_links(path: &Path) -> io::Result<PathBuf> {
    /// As many as Linux follows.
    const MOST_LINKS: u32 = 40;
    let mut end = path.to_owned();
    for _ in 0..MOST_LINKS {
        // An error means that it is no link, or not there. The next step fails for any other
        // reason.
        let Ok(target) = fs::read_link(&end) else {
            return Ok(end);
        };
        // From the directory of the link, unless the target is absolute.
        end.pop();
        end.push(target);
    }
    let reason = format!("the path has more than {MOST_LINKS} symbolic links");
    Err(about("lock", path, &io::Error::other(reason)))
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
