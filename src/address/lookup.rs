//! Looks up host names. While the name server is slow or down, a name keeps its last addresses.
//!
//! The process remembers each name. Each use begins a new lookup, unless one is under way or has
//! just ended. A lookup has a thread of its own, so it outlasts the timeout of its caller, and no
//! runtime waits for it at its shutdown. Its answer then serves the next connection.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::sync::process::Process;

/// An answer of this age is not asked for again.
const FRESH: Duration = Duration::from_millis(100);
/// The system asks up to three name servers, and gives each 5 s by default.
const LONGEST_FIRST_LOOKUP: Duration = Duration::from_secs(15);
/// Beyond it, the name with the oldest lookup is forgotten.
const MOST_NAMES: usize = 8192;

struct LookupCache {
    process: Process,
    by_host: Mutex<HashMap<String, watch::Sender<HostLookup>>>,
}

struct HostLookup {
    /// Of the last lookup that has succeeded, with the port 0.
    addresses: Vec<SocketAddr>,
    /// Of the last lookup that has failed.
    error: Option<Arc<io::Error>>,
    first_asked: Instant,
    is_under_way: bool,
    /// When the last lookup began or ended.
    changed: Instant,
}

impl HostLookup {
    fn with_port(&self, port: u16) -> Vec<SocketAddr> {
        let mut addresses = self.addresses.clone();
        for address in &mut addresses {
            address.set_port(port);
        }
        addresses
    }

    fn has_answer(&self) -> bool {
        !self.addresses.is_empty() || self.error.is_some()
    }

    fn finish(&mut self, found: io::Result<Vec<SocketAddr>>) {
        match found {
            Ok(addresses) if !addresses.is_empty() => self.addresses = addresses,
            Ok(_) => self.error = Some(Arc::new(io::Error::other("the host has no address"))),
            Err(error) => self.error = Some(Arc::new(error)),
        }
        self.is_under_way = false;
        self.changed = Instant::now();
    }
}

/// The addresses of a host, of which there is one at least.
///
/// A name without addresses waits for its lookup. Any other waits only until the lookup has taken
/// the time of `patience`.
///
/// # Errors
///
/// That of the lookup, if none has ever succeeded.
pub async fn resolve(host: &str, port: u16, patience: Duration) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![(ip, port).into()]);
    }
    let mut name = refresh(host);
    let left = patience.saturating_sub(name.borrow().changed.elapsed());
    if name.borrow().addresses.is_empty() {
        finished(&mut name).await;
    } else if !left.is_zero() {
        _ = timeout(left, finished(&mut name)).await;
    }
    let name = name.borrow();
    match &name.error {
        Some(error) if name.addresses.is_empty() => Err(io::Error::other(Arc::clone(error))),
        _ => Ok(name.with_port(port)),
    }
}

/// Waits for the lookup that follows [`resolve`]. Returns its addresses if one of `known` is no
/// longer among them.
pub async fn moved(host: &str, port: u16, known: &[SocketAddr]) -> Option<Vec<SocketAddr>> {
    if host.parse::<IpAddr>().is_ok() {
        return None;
    }
    let mut name = refresh(host);
    finished(&mut name).await;
    let found = name.borrow().with_port(port);
    let has_moved = !found.is_empty() && known.iter().any(|old| !found.contains(old));
    has_moved.then_some(found)
}

/// Looks up all hosts at once, and waits until one has addresses. It waits only for the first
/// lookup of a name in this process, and for 15 s at most.
pub async fn prepare(hosts: Vec<String>) {
    let (ips, hosts): (Vec<_>, Vec<_>) = hosts
        .iter()
        .partition(|host| host.parse::<IpAddr>().is_ok());
    let names: Vec<_> = hosts.into_iter().map(|host| refresh(host)).collect();
    let is_known = |name: &watch::Receiver<HostLookup>| !name.borrow().addresses.is_empty();
    if !ips.is_empty() || names.iter().any(is_known) {
        return;
    }
    let mut lookups = JoinSet::new();
    for mut name in names {
        lookups.spawn(async move {
            let left = LONGEST_FIRST_LOOKUP.saturating_sub(name.borrow().first_asked.elapsed());
            _ = timeout(left, name.wait_for(HostLookup::has_answer)).await;
            is_known(&name)
        });
    }
    while let Some(Ok(false)) = lookups.join_next().await {}
}

async fn finished(name: &mut watch::Receiver<HostLookup>) {
    _ = name.wait_for(|name| !name.is_under_way).await;
}

/// Begins a lookup, if one is due.
fn refresh(host: &str) -> watch::Receiver<HostLookup> {
    let name = entry(host);
    let is_due = name.send_if_modified(|name| {
        let is_fresh = name.has_answer() && name.changed.elapsed() < FRESH;
        let is_due = !name.is_under_way && !is_fresh;
        if is_due {
            name.is_under_way = true;
            name.changed = Instant::now();
        }
        is_due
    });
    if is_due {
        let (host, answer) = (host.to_owned(), name.clone());
        let thread = thread::Builder::new().name("tenure-lookup".to_owned());
        let spawned = thread.spawn(move || {
            let found = (host, 0).to_socket_addrs().map(Vec::from_iter);
            answer.send_modify(|name| name.finish(found));
        });
        if let Err(error) = spawned {
            name.send_modify(|name| name.finish(Err(error)));
        }
    }
    name.subscribe()
}

fn entry(host: &str) -> watch::Sender<HostLookup> {
    let names = names();
    let mut by_host = names.by_host.lock();
    if let Some(name) = by_host.get(host) {
        return name.clone();
    }
    if by_host.len() >= MOST_NAMES
        && let Some((oldest, _)) = by_host.iter().min_by_key(|(_, name)| name.borrow().changed)
    {
        let oldest = oldest.clone();
        by_host.remove(&oldest);
    }
    let name = watch::Sender::new(HostLookup {
        addresses: vec![],
        error: None,
        first_asked: Instant::now(),
        is_under_way: false,
        changed: Instant::now(),
    });
    by_host.insert(host.to_owned(), name.clone());
    name
}

/// A forked child begins anew: it lacks the threads that would end its parent's lookups, and free
/// their locks.
fn names() -> Arc<LookupCache> {
    static NAMES: ArcSwapOption<LookupCache> = ArcSwapOption::const_empty();
    loop {
        let before = NAMES.load_full();
        if let Some(names) = before.as_ref().filter(|names| names.process.is_this()) {
            return Arc::clone(names);
        }
        let names = LookupCache {
            process: Process::this(),
            by_host: Mutex::default(),
        };
        NAMES.compare_and_swap(&before, Some(Arc::new(names)));
        // Its drop would take those locks.
        std::mem::forget(before);
    }
}
