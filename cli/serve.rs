//! `tenure serve`: runs [`tenure::server`], with options, signals, a log and output.

mod options;
pub(crate) mod signals;

use std::io::{self, Write};

use tenure::server::{self, ServerError};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use self::options::Options;
pub(crate) use self::options::{Flags, Log};

/// The options whose values only the server checks. Its errors about them are invalid arguments
/// too.
const CHECKED_BY_SERVER: [&str; 9] = [
    "client-memory",
    "commit-timeout",
    "election-timeout",
    "group-secret",
    "leader-timeout",
    "operator-password",
    "password",
    "password-optional",
    "user",
];

/// Serves until a signal asks for a graceful shutdown, or only checks or repairs; then `Ok(true)`.
/// Invalid options end the process with exit code 2.
///
/// # Errors
///
/// A file of options or secrets can't be read, an address can't be listened on, or the directory
/// can't be read or written.
pub(crate) fn run(flags: &Flags, out: &mut impl Write) -> io::Result<bool> {
    let read = options::read(flags, std::env::vars_os());
    let located = read.and_then(|mut options| options::locate_data(&mut options).map(|()| options));
    let options = match located {
        Ok(options) => options,
        Err(error @ options::Error::Invalid { .. }) => exit_as_invalid(&error.to_string()),
        Err(error) => return Err(io::Error::other(error)),
    };
    start_log(options.log);
    raise_descriptor_limit();
    for warning in &options.warnings {
        tracing::warn!("{warning}");
    }
    let explain = |error: ServerError| {
        let text = options.explain(&error);
        if error.kind() == server::ErrorKind::InvalidOption
            && error
                .option()
                .is_some_and(|option| CHECKED_BY_SERVER.contains(&option))
        {
            exit_as_invalid(&text);
        }
        io::Error::other(text)
    };
    if options.check {
        options.server().check().map_err(explain)?;
        writeln!(out, "the configuration is valid")?;
        return Ok(true);
    }
    // The scheduler for several threads runs the task first that was woken last. One thread would
    // then answer two clients in the reverse order of their requests.
    let mut builder = match usize::from(options.threads) {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = builder
        .worker_threads(options.threads.into())
        .enable_all()
        .build()?;
    // Before the directory is opened: a signal that killed the process during the recovery would
    // not be a graceful shutdown.
    let shutdown = {
        let _runtime = runtime.enter();
        signals::listen()?
    };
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

pub(crate) fn exit_as_invalid(text: &str) -> ! {
    clap::Error::raw(clap::error::ErrorKind::ValueValidation, format!("{text}\n")).exit()
}

pub(crate) fn start_log(form: Log) {
    // The server reports the important events of Raft. `openraft` itself logs each heartbeat that
    // fails.
    let filter = Targets::new()
        .with_default(LevelFilter::INFO)
        .with_target("openraft", LevelFilter::OFF);
    // The subscriber reports a failed write with `eprintln!`, which panics if standard error is
    // closed.
    let log = tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .log_internal_errors(false);
    match form {
        Log::Text => log.finish().with(filter).init(),
        Log::Json => log.json().finish().with(filter).init(),
    }
}

/// The usual soft limit of 1,024 is for programs that use `select`. If this fails, the server takes
/// fewer clients.
pub(crate) fn raise_descriptor_limit() {
    #[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
    {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let _ = setrlimit(
            Resource::Nofile,
            Rlimit {
                current: maximum.or(current.map(|current| current.max(10_240))),
                maximum,
            },
        );
    }
}

/// Standard output may be closed, which is no reason to stop.
async fn serve(
    options: &Options,
    shutdown: impl Future<Output = ()>,
    out: &mut impl Write,
) -> Result<(), ServerError> {
    let server = options.server().start().await?;
    if options.uses_data() {
        tracing::info!(directory = %options.data.display(), "keeps its locks");
    }
    let wait = server.recovery_wait();
    let address = server.local_addr();
    if !wait.is_zero() {
        let _ = writeln!(
            out,
            "recovering: no new locks for {wait:?}, the longest TTL that a client may still hold"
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
