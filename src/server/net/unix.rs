//! The Unix socket.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Type};
use tokio::net::UnixListener;

use crate::server::error::{ErrorKind, ServerError};

/// Connections that wait to be accepted. The system may allow fewer.
const BACKLOG: i32 = 4096;

/// A listening socket. Its file is removed when it is dropped.
pub(super) struct SocketFile {
    listener: UnixListener,
    path: PathBuf,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

impl SocketFile {
    pub(super) fn bind(path: &Path, mode: Option<u32>) -> Result<Self, ServerError> {
        listen(path, mode).map_err(|error| {
            let cause = format!("can't listen on {}: {error}", path.display());
            ServerError::new(ErrorKind::Listen, cause).about("unix-socket")
        })
    }

    pub(super) async fn accept(&self) -> io::Result<tokio::net::UnixStream> {
        Ok(self.listener.accept().await?.0)
    }
}

/// Creates the socket, and replaces a stale one that a killed process has left.
fn listen(path: &Path, mode: Option<u32>) -> io::Result<SocketFile> {
    let is_stale = UnixStream::connect(path)
        .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    let is_socket = || fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    if is_stale && is_socket() {
        fs::remove_file(path)?;
    }
    let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    // Before `listen`, so that no client connects while the mode is wider.
    if let Some(mode) = mode {
        fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    }
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(SocketFile {
        listener: UnixListener::from_std(OwnedFd::from(socket).into())?,
        // The program may change its working directory before the file is removed.
        path: std::path::absolute(path)?,
    })
}
