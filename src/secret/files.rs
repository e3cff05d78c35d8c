//! Secrets and certificates in files that are replaced while the program runs.
//!
//! A file is read by its name, and its content is compared. So it does not matter how it is
//! replaced: in place, by a rename, or by a swap of a symbolic link.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, mem};

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::trim;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A device such as `/dev/urandom` has no end.
const MOST_BYTES: u64 = 16 << 20;

/// The [trimmed](trim) bytes of a [`SecretSource`], or why they can't be read.
pub type SecretContent = Result<Vec<u8>, String>;

/// The content of a file with secrets.
///
/// # Errors
///
/// None has the name of the file, which may be the secret by mistake.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_bounded(path).map_err(|error| io::Error::other(format!("can't read the file: {error}")))
}

/// The text of a file with secrets.
///
/// # Errors
///
/// Those of [`read`], and if it is in another encoding than UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    text(read(path)?)
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = vec![];
    match File::open(path)?.take(MOST_BYTES).read_to_end(&mut bytes)? as u64 {
        MOST_BYTES => Err(io::Error::other(
            "the file is too large: name that of the secret",
        )),
        _ => Ok(bytes),
    }
}

/// A secret that has to be text.
///
/// # Errors
///
/// If it is in another encoding than UTF-8.
pub fn text(content: Vec<u8>) -> io::Result<String> {
    let text = String::from_utf8(content).ok();
    // UTF-16 without a byte order mark passes for UTF-8 with zeros.
    text.filter(|text| !text.contains('\0'))
        .ok_or_else(|| io::Error::other("the file is not text in UTF-8: save it in that encoding"))
}

/// A file, or a text that stands in for one.
#[derive(Clone)]
pub struct SecretSource {
    path: Option<PathBuf>,
    /// The content, if it never changes.
    fixed: Option<Arc<SecretContent>>,
}

impl SecretSource {
    /// A content that never changes.
    #[must_use]
    pub fn fixed(content: &[u8]) -> Self {
        Self {
            path: None,
            fixed: Some(Arc::new(Ok(trim(content).to_vec()))),
        }
    }

    /// A pipe is read now, since it can be read only once.
    #[must_use]
    pub fn file(path: &Path) -> Self {
        // The program may change its working directory.
        let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let mut source = Self {
            path: Some(absolute),
            fixed: None,
        };
        if path.metadata().is_ok_and(|metadata| !metadata.is_file()) {
            source.fixed = Some(Arc::new(source.read()));
        }
        source
    }

    /// The absolute path, if it is a file.
    #[must_use]
    pub fn path(&self) -> Option<&Path> {
        self.path.as_deref()
    }

    /// The current content. Blocks.
    ///
    /// # Errors
    ///
    /// The system's message, without the path.
    pub fn read(&self) -> SecretContent {
        if let Some(fixed) = &self.fixed {
            return SecretContent::clone(fixed);
        }
        let content = read_bounded(self.path().unwrap_or(Path::new("")));
        Ok(trim(&content.map_err(|error| error.to_string())?).to_vec())
    }
}

/// Follows files that belong together.
pub struct SecretWatch<const N: usize> {
    sources: [SecretSource; N],
    /// The contents at the last poll.
    previous: Option<[SecretContent; N]>,
}

impl<const N: usize> SecretWatch<N> {
    /// Reads nothing yet.
    #[must_use]
    pub fn new(sources: [SecretSource; N]) -> Self {
        Self {
            sources,
            previous: None,
        }
    }

    /// Waits for a second, and returns the contents if they have stayed the same meanwhile. Half of
    /// a chain would pass for a whole one.
    pub async fn poll(&mut self) -> Option<[SecretContent; N]> {
        sleep(POLL_INTERVAL).await;
        if self.sources.iter().all(|source| source.fixed.is_some()) {
            return None;
        }
        let sources = self.sources.clone();
        let contents = spawn_blocking(move || sources.each_ref().map(SecretSource::read));
        let previous = mem::replace(&mut self.previous, contents.await.ok());
        previous.filter(|previous| self.previous.as_ref() == Some(previous))
    }
}

/// Without the content or the path.
impl fmt::Debug for SecretSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretSource").finish_non_exhaustive()
    }
}

/// Without the contents.
impl<const N: usize> fmt::Debug for SecretWatch<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretWatch").finish_non_exhaustive()
    }
}
