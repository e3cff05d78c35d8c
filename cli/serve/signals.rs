//! Signals. By default each of these would kill the process, without a hand-over to other nodes.
//!
//! The handlers stay until the process ends. So a signal during the start-up takes effect after it,
//! and a second signal does not interrupt the shutdown.

use std::io;

/// Handles signals from now on. The future resolves when one of them asks for a graceful shutdown.
#[cfg(unix)]
pub(crate) fn listen() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::signal;

    for (number, name) in [
        // From a terminal that closes, a log rotation, or a request to reload.
        (libc::SIGHUP, "SIGHUP"),
        (libc::SIGUSR1, "SIGUSR1"),
        (libc::SIGUSR2, "SIGUSR2"),
        (libc::SIGALRM, "SIGALRM"),
    ] {
        let mut ignored = signal(number.into())?;
        tokio::spawn(async move {
            while ignored.recv().await.is_some() {
                tracing::info!("{name} is ignored: restart the server to change its options");
            }
        });
    }
    // A write beyond the limit of file sizes now fails with an error. It is not logged, since the
    // log may be that file.
    drop(signal(libc::SIGXFSZ.into())?);

    let mut received = tokio::task::JoinSet::new();
    // SIGXCPU is the warning before the limit of CPU time kills the process.
    for number in [libc::SIGTERM, libc::SIGINT, libc::SIGQUIT, libc::SIGXCPU] {
        let mut shutdown = signal(number.into())?;
        received.spawn(async move { shutdown.recv().await });
    }
    Ok(async move {
        received.join_next().await;
    })
}

/// Handles Ctrl+C from now on. The future resolves when it is pressed.
#[cfg(not(unix))]
pub(crate) fn listen() -> io::Result<impl Future<Output = ()>> {
    let mut shutdown = tokio::signal::windows::ctrl_c()?;
    Ok(async move {
        shutdown.recv().await;
    })
}
