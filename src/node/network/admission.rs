//! Which connections a listener keeps.
//!
//! Handshakes and admitted connections have a limit each. So strangers can't take the place of a
//! client, nor the files that the process needs for its store. A handshake is never refused: at the
//! limit, it ends the oldest one from the host that has the most.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::types::SlabMap;

const MOST_CONNECTIONS: usize = 10_000;
const MOST_HANDSHAKES: usize = 512;

pub(super) struct ConnectionLimits {
    connections: Arc<Semaphore>,
    most_handshakes: usize,
    handshakes: Mutex<Handshakes>,
}

#[derive(Default)]
struct Handshakes {
    count: u64,
    /// By their numbers.
    open: SlabMap<u64, (IpAddr, CancellationToken)>,
}

/// The place of one handshake.
pub(super) struct HandshakeSlot {
    admission: Arc<ConnectionLimits>,
    number: u64,
    pub(super) displaced: CancellationToken,
    /// It has ended another one.
    pub(super) has_displaced: bool,
}

/// The number of files that the process may open.
fn file_limit() -> usize {
    #[cfg(unix)]
    if let Some(files) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        return usize::try_from(files).unwrap_or(usize::MAX);
    }
    usize::MAX
}

impl ConnectionLimits {
    pub(super) fn new(max_connections: Option<usize>) -> Arc<Self> {
        let files = file_limit();
        let connections = max_connections.unwrap_or((files / 2).min(MOST_CONNECTIONS));
        Arc::new(Self {
            connections: Arc::new(Semaphore::new(connections.min(Semaphore::MAX_PERMITS))),
            most_handshakes: (files / 8).clamp(1, MOST_HANDSHAKES),
            handshakes: Mutex::default(),
        })
    }

    pub(super) fn begin(self: &Arc<Self>, from: IpAddr) -> HandshakeSlot {
        let mut handshakes = self.handshakes.lock();
        let loser = (handshakes.open.len() >= self.most_handshakes)
            .then(|| handshakes.take_loser())
            .flatten();
        handshakes.count += 1;
        let number = handshakes.count;
        let displaced = CancellationToken::new();
        handshakes.open.insert(number, (from, displaced.clone()));
        drop(handshakes);
        if let Some(loser) = &loser {
            loser.cancel();
        }
        HandshakeSlot {
            admission: Arc::clone(self),
            number,
            displaced,
            has_displaced: loser.is_some(),
        }
    }

    /// `None` if the listener is full.
    pub(super) fn admit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.connections).try_acquire_owned().ok()
    }
}

impl Handshakes {
    fn take_loser(&mut self) -> Option<CancellationToken> {
        let mut counts = HashMap::<IpAddr, usize>::new();
        for (host, _) in self.open.values() {
            *counts.entry(*host).or_default() += 1;
        }
        // Of equal ones, this takes the last.
        let newest_first = self.open.iter().rev();
        let (&number, _) = newest_first.max_by_key(|(_, (host, _))| counts[host])?;
        Some(self.open.remove(&number)?.1)
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.admission.handshakes.lock().open.remove(&self.number);
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
