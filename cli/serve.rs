//! `tenure serve`: a lock server that existing Redis clients can use.
//!
//! ```text
//! options.rs       the options: command line, variables, file
//! connection.rs    a client's commands, one after the other
//! resp.rs          the protocol
//! commands.rs      what each command does
//! glob.rs          the patterns of `KEYS`
//! scripts.rs       the scripts of lock clients
//! store.rs         names, values and leases
//! durable.rs       the files of the data directory
//! recovery.rs      which locks a restart confirms, and the repair of a damaged directory
//! cluster.rs       several servers that share the locks
//! tls.rs           encrypted connections
//! unix.rs          connections within the machine
//! metrics.rs       Prometheus metrics
//! signals.rs       the signals that shut the server down, and those that it ignores
//! ```

#[cfg(feature = "cluster")]
mod cluster;
mod commands;
mod connection;
mod durable;
mod glob;
mod metrics;
mod options;
mod recovery;
mod resp;
mod scripts;
mod signals;
mod store;
mod tls;
#[cfg(unix)]
mod unix;

use std::fmt::Display;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use socket2::{SockRef, TcpKeepalive};
use tenure::{Builder, LockManager, SystemClock};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_rustls::TlsAcceptor;

use self::commands::{Client, Server, Shared};
use self::connection::Connection;
pub(crate) use self::options::Flags;
use self::options::{Log, Options};
use self::resp::Replies;
use self::scripts::Scripts;
use self::store::ENDLESS;

/// How often entries of locks that have expired are dropped. Whether a lock is there does not depend on it.
const SWEEP: Duration = Duration::from_millis(100);
/// Far shorter than the leases of locks without a TTL.
const RENEW: Duration = Duration::from_secs(24 * 3600);
/// How long clients have to take their last replies, when the server ends.
const FAREWELL: Duration = Duration::from_secs(5);
/// After so much silence, the system asks whether the client is still there.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// Serves until a signal asks for a graceful shutdown; then `Ok(true)`. Invalid options end the process with exit code 2.
///
/// # Errors
///
/// The file of options can't be read, an address can't be listened on, or the directory can't be read or written.
pub(crate) fn run(flags: &Flags, out: &mut impl Write) -> io::Result<bool> {
    let options = match Options::read(flags, std::env::vars_os()) {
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
    if options.repair.is_some() {
        return recovery::repair(&options, out);
    }
    runtime.block_on(serve(options, shutdown, out))
}

async fn bind(flag: &str, address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("{flag}: can't listen on {address}: {error}"),
        )
    })
}

async fn serve(
    options: Options,
    shutdown: impl Future<Output = ()>,
    out: &mut impl Write,
) -> io::Result<bool> {
    let tls = tls::acceptor(&options)?;
    let listener = bind("--listen", options.listen).await?;
    let address = listener.local_addr()?;
    let metrics = match options.metrics {
        Some(address) => Some(bind("--metrics", address).await?),
        None => None,
    };

    #[cfg(unix)]
    let socket = unix::bind(&options)?;

    #[cfg(feature = "cluster")]
    let cluster = cluster::Cluster::join(&options, address)
        .await?
        .map(Arc::new);
    #[cfg(feature = "cluster")]
    let options = if cluster.is_some() {
        options.of_a_node()
    } else {
        options
    };
    let (store, quiet) = recovery::open(&options)?;
    let shared = Arc::new(Shared {
        gate: parking_lot::RwLock::default(),
        scripts: Scripts::new(),
        options,
        started: Instant::now(),
        clients: AtomicU64::new(0),
        commands: AtomicU64::new(0),
        granted: AtomicU64::new(0),
        waiting: AtomicU64::new(0),
        next: AtomicU64::new(1),
        #[cfg(feature = "cluster")]
        cluster: cluster.clone(),
    });
    let server = Arc::new(Server::new(store, Arc::clone(&shared)));
    // Standard output may be closed, which is no reason to stop.
    if !quiet.is_zero() {
        let _ = writeln!(
            out,
            "the last process has crashed: no new locks for {quiet:?}, the longest time for which one may be out"
        );
    }
    // Programs that start a Redis wait for the second line.
    let _ = writeln!(out, "listening on {address}\nReady to accept connections");
    let _ = out.flush();
    let (ends, ending) = watch::channel(false);
    let mut work = vec![tokio::spawn(tend(Arc::clone(&server)))];
    #[cfg(feature = "cluster")]
    if let Some(cluster) = &cluster {
        work.push(tokio::spawn(Arc::clone(cluster).tend(shared)));
        work.push(tokio::spawn(Arc::clone(cluster).keep()));
    }
    if let Some(listener) = metrics {
        work.push(tokio::spawn(metrics::serve(listener, Arc::clone(&server))));
    }
    #[cfg(unix)]
    if let Some(socket) = socket {
        work.push(tokio::spawn(unix::accept(
            socket,
            Arc::clone(&server),
            ending.clone(),
        )));
    }
    let accepted = accept(&listener, tls, &server, &ending);

    tokio::select! {
        () = accepted => {}
        () = shutdown => {}
    }
    drop(listener);
    let _ = writeln!(out, "ending");
    #[cfg(feature = "cluster")]
    if let Some(cluster) = cluster {
        // Clients are told where to go.
        cluster.leave().await;
    }

    // Each connection answers what it is at, and goes.
    let _ = ends.send(true);
    drop(ending);
    let _ = timeout(FAREWELL, ends.closed()).await;
    // A client that does not read its replies may still be connected.
    server.close();
    for work in work {
        work.abort();
        let _ = work.await;
    }

    tokio::task::spawn_blocking(move || server.store.save(true)).await??;
    Ok(true)
}

fn manager(options: &Options) -> Builder {
    LockManager::builder()
        // Clients measure their locks with clocks of their own. A coarse clock that is behind would end them early.
        .clock(SystemClock::new())
        .keep_expired(true)
        .max_ttl(ENDLESS)
        .max_waiters_per_key(options.max_waiting)
        .max_waiters(options.max_waiting)
}

async fn accept(
    listener: &TcpListener,
    tls: Option<TlsAcceptor>,
    server: &Arc<Server>,
    ending: &watch::Receiver<bool>,
) {
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // No file descriptors, most likely. Some clients may go.
                tracing::warn!(%error, "no client can connect");
                tokio::time::sleep(SWEEP).await;
                continue;
            }
        };

        // A reply is sent as a whole.
        let _ = stream.set_nodelay(true);
        // A client that has gone without a word must not be granted a lock.
        let alive = TcpKeepalive::new().with_time(KEEPALIVE);
        let _ = SockRef::from(&stream).set_tcp_keepalive(&alive.with_interval(KEEPALIVE / 6));
        let (server, ending, tls) = (Arc::clone(server), ending.clone(), tls.clone());
        tokio::spawn(async move {
            match tls {
                None => attend(stream, from, &server, ending).await,
                Some(tls) => match timeout(FAREWELL, tls.accept(stream)).await {
                    Ok(Ok(stream)) => attend(stream, from, &server, ending).await,
                    Ok(Err(error)) => tracing::info!(%from, %error, "no TLS"),
                    Err(_) => {}
                },
            }
        });
    }
}

/// Serves a client, or tells it that there are too many.
async fn attend(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    from: impl Display,
    server: &Arc<Server>,
    ending: watch::Receiver<bool>,
) {
    let clients = server.clients.fetch_add(1, Ordering::Relaxed);
    let _leaves = scopeguard::guard((), |()| {
        server.clients.fetch_sub(1, Ordering::Relaxed);
    });
    let connection = Connection {
        stream,
        client: Client::new(server),
        server: Arc::clone(server),
        input: vec![],
        replies: Replies::default(),
    };
    // An error says that the client has gone.
    let _ = if clients < server.options.max_clients {
        connection.run(ending).await
    } else {
        tracing::warn!(%from, "refused: too many clients");
        connection.refuse("ERR max number of clients reached").await
    };
}

/// What has to be done now and then.
async fn tend(server: Arc<Server>) {
    let every = |period| {
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    };
    let snapshots = Duration::from_secs(server.options.snapshot_every);
    let (mut sweep, mut renew, mut save) = (every(SWEEP), every(RENEW), every(snapshots));
    // The first tick of each comes at once.
    save.tick().await;
    loop {
        tokio::select! {
            _ = sweep.tick() => server.store.sweep(),
            _ = renew.tick() => server.store.renew_endless(),
            _ = save.tick() => {
                let server = Arc::clone(&server);
                let saved = tokio::task::spawn_blocking(move || server.store.save(false)).await;
                if let Ok(Err(error)) = saved {
                    tracing::error!(%error, "no snapshot: the next one comes later");
                }
            }
        }
    }
}
