//! Resolves the names of other nodes. While DNS is down or slow, a name keeps its last addresses.

use std::collections::HashMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long a name that has addresses waits for newer ones. A later answer serves the next
/// connection.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, Default)]
pub(super) struct Resolver(Arc<Mutex<HashMap<String, Name>>>);

struct Name {
    addresses: Vec<SocketAddr>,
    is_refreshing: bool,
}

impl Resolver {
    pub(super) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }
        let last = self.0.lock().get_mut(address).map(|name| {
            let was_refreshing = std::mem::replace(&mut name.is_refreshing, true);
            (name.addresses.clone(), was_refreshing)
        });
        match last {
            None => self.look_up(address).await,
            Some((last, true)) => Ok(last),
            Some((last, false)) => {
                let found = timeout(REFRESH_TIMEOUT, self.look_up(address)).await;
                Ok(found.ok().and_then(Result::ok).unwrap_or(last))
            }
        }
    }

    /// Resolves on a thread of its own: a runtime would wait for a blocking task at its shutdown.
    async fn look_up(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let names = self.clone();
        let (sender, answer) = oneshot::channel();
        let name = address.to_owned();
        let spawned = thread::Builder::new().spawn(move || {
            let found = name.to_socket_addrs().map(Vec::from_iter);
            names.finish(name, found.as_ref().ok().cloned());
            let _ = sender.send(found);
        });
        spawned.inspect_err(|_| self.finish(address.to_owned(), None))?;
        answer.await.map_err(io::Error::other)?
    }

    fn finish(&self, name: String, found: Option<Vec<SocketAddr>>) {
        let mut names = self.0.lock();
        let last = names.remove(&name).map(|name| name.addresses);
        let name = found.or(last).map(|addresses| {
            let is_refreshing = false;
            (
                name,
                Name {
                    addresses,
                    is_refreshing,
                },
            )
        });
        names.extend(name);
    }
}
