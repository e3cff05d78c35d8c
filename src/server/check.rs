//! Finds the errors that a start would have. It binds and writes nothing, so the server may be
//! running.

use std::fs;
use std::io;
use std::path::Path;

use super::config::Config;
use super::error::{ErrorKind, ServerError};
use super::net;
use super::storage::Backend;

pub(super) fn check(config: &Config, backend: &Backend) -> Result<(), ServerError> {
    if let Some(warning) = config.exposure() {
        tracing::warn!("{warning}");
    }
    if let Some((certificate, key)) = &config.tls {
        net::check_tls(certificate, key)?;
    }
    check_ports(config)?;
    #[cfg(unix)]
    if let Some((path, _)) = &config.unix_socket {
        check_socket(path).map_err(|error| {
            let cause = format!("can't listen on {}: {error}", path.display());
            ServerError::new(ErrorKind::Listen, cause).about("unix-socket")
        })?;
    }
    match backend {
        Backend::Memory => Ok(()),
        Backend::Directory(path) => check_data(path),
        Backend::Group(group) => check_data(group.directory()),
        #[cfg(feature = "cluster")]
        Backend::Cluster(cluster) => cluster.announced(config.listen).map(drop),
    }
}

fn check_ports(config: &Config) -> Result<(), ServerError> {
    let (listen, Some(metrics)) = (config.listen, config.metrics) else {
        return Ok(());
    };
    let has_wildcard = listen.ip().is_unspecified() || metrics.ip().is_unspecified();
    let shares_host =
        listen.ip() == metrics.ip() || has_wildcard && listen.is_ipv4() == metrics.is_ipv4();
    if shares_host && listen.port() == metrics.port() && listen.port() != 0 {
        let cause = format!("can't listen on {metrics}: clients have that port, so choose another");
        return Err(ServerError::new(ErrorKind::Listen, cause).about("metrics"));
    }
    Ok(())
}

/// A socket that exists may be that of the running server.
#[cfg(unix)]
fn check_socket(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::FileTypeExt;

    socket2::SockAddr::unix(path)?;
    if fs::symlink_metadata(path).is_ok_and(|metadata| !metadata.file_type().is_socket()) {
        return Err(io::Error::other("it exists, and is no socket"));
    }
    let path = std::path::absolute(path)?;
    check_writable(path.parent().unwrap_or(&path))
}

/// A start creates the directories that are missing.
fn check_data(path: &Path) -> Result<(), ServerError> {
    let path = std::path::absolute(path)?;
    let exists = |ancestor: &&Path| fs::symlink_metadata(ancestor).is_ok();
    let nearest = path.ancestors().find(exists).unwrap_or(&path);
    check_writable(nearest).map_err(|error| {
        let cause = format!(
            "{}: {error}: name a directory that the server's user can write",
            nearest.display()
        );
        ServerError::new(ErrorKind::Storage, cause).about("data")
    })
}

fn check_writable(directory: &Path) -> io::Result<()> {
    if !fs::metadata(directory)?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    #[cfg(unix)]
    {
        use rustix::fs::{Access, access};
        access(directory, Access::WRITE_OK | Access::EXEC_OK)?;
    }
    Ok(())
}
