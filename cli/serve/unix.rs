//! Clients of the same machine, through a socket that is a file.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use socket2::{Domain, SockAddr, Type};
use tokio::net::UnixListener;
use tokio::sync::watch;

use super::commands::Server;
use super::options::Options;
use super::{SWEEP, attend};

/// Connections that wait to be accepted. The system may allow fewer.
const BACKLOG: i32 = 4096;

/// The socket, whose file goes with it.
pub(super) struct Socket {
    listener: UnixListener,
    path: PathBuf,
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// The socket that the options name, if they name one.
pub(super) fn bind(options: &Options) -> io::Result<Option<Socket>> {
    let Some(path) = &options.unix_socket else {
        return Ok(None);
    };
    listen(path, options.unix_socket_mode)
        .map(Some)
        .map_err(|error| {
            let path = path.display();
            io::Error::new(
                error.kind(),
                format!("--unix-socket: can't listen on {path}: {error}"),
            )
        })
}

/// Makes the socket. A process that was killed has left its own: that one is replaced.
fn listen(path: &Path, mode: Option<u32>) -> io::Result<Socket> {
    let is_left = UnixStream::connect(path)
        .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    let is_socket = || fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    if is_left && is_socket() {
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
    Ok(Socket {
        listener: UnixListener::from_std(OwnedFd::from(socket).into())?,
        path: path.to_owned(),
    })
}

/// Accepts clients until the server ends.
pub(super) async fn accept(socket: Socket, server: Arc<Server>, mut ending: watch::Receiver<bool>) {
    loop {
        let accepted = tokio::select! {
            accepted = socket.listener.accept() => accepted,
            _ = ending.changed() => return,
        };
        match accepted {
            Ok((stream, _)) => {
                let (server, ending) = (Arc::clone(&server), ending.clone());
                tokio::spawn(async move { attend(stream, "the socket", &server, ending).await });
            }
            Err(error) => {
                tracing::warn!(%error, "no client can connect");
                tokio::time::sleep(SWEEP).await;
            }
        }
    }
}
