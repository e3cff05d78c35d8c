//! Named values in the servers of a store, for tasks that share one connection.
//!
//! A request takes a handle of the connection under a lock, and uses it without the lock.
//! Connections are numbered. A request that fails notes the number, and the next one replaces that
//! connection. So many failures at once skip only one server.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;

use super::pool::{bounded, store_error};
use crate::node::cluster::StoreError;
use crate::reservation::ReservationError;
use crate::reservation::remote::retry::{Fault, Reconnect, no_answer};

/// The names that one request reads: etcd takes 128 operations.
const MOST_NAMES: usize = 128;
/// A read may take one more timeout for each so many names.
const NAMES_PER_TIMEOUT: usize = 8;
const REMOVAL_TIMEOUTS: u32 = 4;
/// The most timeouts that any request may take.
#[cfg(feature = "postgres")]
pub(super) const MOST_TIMEOUTS: u32 = 1 + (MOST_NAMES / NAMES_PER_TIMEOUT) as u32;

pub(super) type Values = BTreeMap<String, Vec<u8>>;
pub(super) type RegistryAttempt<'a, T> =
    Pin<Box<dyn Future<Output = Result<T, Fault>> + Send + 'a>>;

/// The arguments of [`Registry::swap`], for [`Registry::swap_all`].
#[derive(Clone, Copy, Debug)]
pub struct Swap<'a> {
    /// The name whose value is replaced.
    pub name: &'a str,
    /// The value that it has to have, or `None` if it must not exist.
    pub old: Option<&'a [u8]>,
    /// The value that it gets.
    pub new: &'a [u8],
    /// Another name, and the value that it gets with that.
    pub other: Option<(&'a str, &'a [u8])>,
}

#[derive(Clone, Copy)]
pub(super) enum RegistryRequest<'a> {
    Get(&'a [String]),
    List(&'a str),
    /// The answer has the names that were swapped.
    Swap(&'a [Swap<'a>]),
    Remove {
        first: &'a str,
        end: &'a str,
    },
}

/// The connection of a registry.
pub(super) trait RegistryConnection: Send {
    fn reconnect(&mut self) -> &mut dyn Reconnect;

    /// Connects unless it is connected.
    fn handle(&mut self) -> RegistryAttempt<'_, Box<dyn RegistrySender>>;
}

/// Sends a request over a connection, while other handles send theirs.
pub(super) trait RegistrySender: Send {
    fn send(self: Box<Self>, request: RegistryRequest<'_>) -> RegistryAttempt<'_, Values>;
}

/// Named values with a compare-and-swap, for a program's own records in the servers of its
/// cluster's store.
///
/// `Etcd::registry` and `Postgres::registry` make one, with the addresses, login, TLS and timeout
/// of the store. `tenure serve` keeps its locks in one. Names are not scoped to the cluster, so
/// give them a prefix of your own.
///
/// All calls share one connection, which is made at the first call. They need a Tokio runtime with
/// I/O and time. A value has up to [`MAX_VALUE`](crate::node::cluster::MAX_VALUE) bytes and a few
/// more: etcd takes 1.5 MiB in one request.
///
/// A value that was only read may be undone by a failover of `PostgreSQL`. It counts once a later
/// [`swap`](Self::swap) that depends on it has returned `true`.
///
/// # Errors
///
/// A call makes one attempt, so the caller decides how to retry. After [`StoreError::Unavailable`]
/// it may still take effect, and the next call tries the next server. [`StoreError::Refused`] needs
/// an operator.
///
/// # Cancel safety
///
/// A call that is dropped may still take effect. It does not disturb other calls.
///
/// ```no_run
/// # use tenure::node::cluster::{Registry, StoreError};
/// # async fn example(registry: Registry) -> Result<(), StoreError> {
/// if !registry.swap("orders/schema", None, b"2", None).await? {
///     println!("another member has set {:?}", registry.get("orders/schema").await?);
/// }
/// # Ok(())
/// # }
/// ```
pub struct Registry {
    /// The connection, and its number.
    connection: Mutex<(Box<dyn RegistryConnection>, u64)>,
    /// The highest number of a connection that has failed.
    failed: AtomicU64,
    timeout: Duration,
}

impl Registry {
    pub(super) fn new<C: RegistryConnection + 'static>(
        timeout: Duration,
        connection: impl FnOnce(Duration) -> C,
    ) -> Self {
        let timeout = bounded(timeout);
        Self {
            connection: Mutex::new((Box::new(connection(timeout)), 1)),
            failed: AtomicU64::new(0),
            timeout,
        }
    }

    /// The value of a name.
    ///
    /// # Errors
    ///
    /// As for [all calls](Self#errors).
    pub async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.get_all(&[name.to_owned()]).await?.remove(name))
    }

    /// The values of those names that have one. Each 128 names are one request, which may take a
    /// timeout more for each 8.
    ///
    /// # Errors
    ///
    /// As for [all calls](Self#errors).
    pub async fn get_all(&self, names: &[String]) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        let mut values = Values::new();
        for names in names.chunks(MOST_NAMES) {
            let timeouts = 1 + (names.len() / NAMES_PER_TIMEOUT) as u32;
            values.extend(self.request(RegistryRequest::Get(names), timeouts).await?);
        }
        Ok(values)
    }

    /// All values whose names have that prefix.
    ///
    /// # Errors
    ///
    /// As for [all calls](Self#errors).
    pub async fn list(&self, prefix: &str) -> Result<BTreeMap<String, Vec<u8>>, StoreError> {
        self.request(RegistryRequest::List(prefix), 1).await
    }

    /// Gives a name the value `new` durably if it has the value `old`, or has none for `None`.
    /// Returns whether it did.
    ///
    /// If it does, it stores the value of one `other` name in the same atomic step.
    ///
    /// # Errors
    ///
    /// As for [all calls](Self#errors).
    pub async fn swap(
        &self,
        name: &str,
        old: Option<&[u8]>,
        new: &[u8],
        other: Option<(&str, &[u8])>,
    ) -> Result<bool, StoreError> {
        let swap = Swap {
            name,
            old,
            new,
            other,
        };
        Ok(!self.swap_all(&[swap]).await?.is_empty())
    }

    /// Makes independent swaps in the time of one commit, and returns the names that were swapped.
    ///
    /// # Errors
    ///
    /// As for [`swap`](Self::swap), also if two of them have a name in common. After an error, any
    /// of them may take effect.
    pub async fn swap_all(&self, swaps: &[Swap<'_>]) -> Result<BTreeSet<String>, StoreError> {
        let mut names = BTreeSet::new();
        for swap in swaps {
            let mut own = swap
                .other
                .map(|(name, _)| name)
                .into_iter()
                .chain([swap.name]);
            if let Some(name) = own.find(|name| !names.insert(*name)) {
                return Err(StoreError::refused(format!(
                    "a swap has {name} twice: give another name"
                )));
            }
        }
        let swapped = self.request(RegistryRequest::Swap(swaps), 1).await?;
        Ok(swapped.into_keys().collect())
    }

    /// Removes the names in that range, by the order of their bytes. It may take four timeouts, and
    /// a failover may undo it.
    ///
    /// # Errors
    ///
    /// As for [all calls](Self#errors).
    pub async fn remove(&self, names: Range<&str>) -> Result<(), StoreError> {
        // To etcd, an empty end would mean one name.
        if names.is_empty() {
            return Ok(());
        }
        let first = names.start;
        let end = names.end;
        self.request(RegistryRequest::Remove { first, end }, REMOVAL_TIMEOUTS)
            .await
            .map(drop)
    }

    async fn request(
        &self,
        request: RegistryRequest<'_>,
        timeouts: u32,
    ) -> Result<Values, StoreError> {
        let locked = timeout(2 * self.timeout, self.connection.lock()).await;
        let mut guard =
            locked.map_err(|_| StoreError::unavailable("no connection was made in time"))?;
        let (connection, number) = &mut *guard;
        // A failure that this load misses only costs one more failed request.
        if self.failed.load(Ordering::Relaxed) >= *number {
            connection.reconnect().disconnect();
            *number += 1;
        }
        let number = *number;
        let server = connection.reconnect().server();
        let fail = |fault| self.fail(number, server.as_deref(), fault);
        // A little longer than the connection's own limit, whose error names the servers.
        let handle = within(self.timeout * 9 / 8, connection.handle())
            .await
            .map_err(fail)?;
        drop(guard);
        within(self.timeout * timeouts, handle.send(request))
            .await
            .map_err(fail)
    }

    fn fail(&self, number: u64, server: Option<&str>, fault: Fault) -> StoreError {
        if matches!(
            fault,
            Fault::Transient(_) | Fault::Final(ReservationError::Unavailable { .. })
        ) {
            self.failed.fetch_max(number, Ordering::Relaxed);
        }
        store_error(match (fault, server) {
            (Fault::Transient(reason), Some(server)) => {
                Fault::Transient(format!("{server}: {reason}"))
            }
            (fault, _) => fault,
        })
    }
}

async fn within<T>(limit: Duration, attempt: RegistryAttempt<'_, T>) -> Result<T, Fault> {
    timeout(limit, attempt)
        .await
        .unwrap_or_else(|_| Err(Fault::Transient(no_answer(limit))))
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registry")
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}
