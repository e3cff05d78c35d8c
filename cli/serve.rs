//! `tenure serve`: runs [`tenure::server`], with options, signals, a log and output.

mod options;
mod signals;

use std::io::{self, Write};

use tenure::server::{self, ServerError};

pub(crate) use self::options::Flags;
use self::options::{Log, Options};

/// Serves until a signal asks for a graceful shutdown; then `Ok(true)`. Invalid options end the process with exit code
/// 2.
///
/// # Errors
///
/// The file of options can't be read, an address can't be listened on, or the directory can't be read or written.
pub(crate) fn run(flags: &Flags, out: &mut impl Write) -> io::Result<bool> {
    let options = match options::read(flags, std::env::vars_os()) {
        Ok(options) => options,
        Err(error @ options::Error::File { .. }) => return Err(io::Error::other(error)),
        Err(error) => clap::Error::raw(
            clap::error::ErrorKind::ValueValidation,
            format!("{error}\n"),
        )
        .exit(),
    };
    // The subscriber reports a failed write with `eprintln!`, which panics if standard error is closed.
    let log = tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .log_internal_errors(false);
    match options.log {
        Log::Text => log.init(),
        Log::Json => log.json().init(),
    }
    for warning in &options.warnings {
        tracing::warn!("{warning}");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(options.threads.into())
        .enable_all()
        .build()?;
    // Before the directory is opened: a signal that killed the process during the recovery would count as a crash.
    let shutdown = {
        let _runtime = runtime.enter();
        signals::listen()?
    };
    let explain = |error| io::Error::other(options.explain(&error));
    if let Some(longest_ttl) = options.repair {
        let report = server::repair(options.data(), longest_ttl, options.tokens_above);
        writeln!(out, "{}", report.map_err(explain)?)?;
    } else {
        runtime
            .block_on(serve(&options, shutdown, out))
            .map_err(explain)?;
    }
    Ok(true)
}

/// Standard output may be closed, which is no reason to stop.
async fn serve(
    options: &Options,
    shutdown: impl Future<Output = ()>,
    out: &mut impl Write,
) -> Result<(), ServerError> {
    let server = options.server().start().await?;
    let (wait, address) = (server.recovery_wait(), server.local_addr());
    if !wait.is_zero() {
        let _ = writeln!(
            out,
            "recovering from a crash: no new locks for {wait:?}, the longest TTL that a client may still hold"
        );
    }
    // Programs that start a Redis wait for the second line.
    let _ = writeln!(out, "listening on {address}\nReady to accept connections");
    let _ = out.flush();
    server
        .run_until(async {
            shutdown.await;
            let _ = writeln!(out, "shutting down");
        })
        .await
}
