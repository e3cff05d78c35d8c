//! The runtimes on which threads that wait call the asynchronous clients.
//!
//! All reservations of a process share one, with one thread, however many shards there are. That
//! thread maintains connections between calls too, so that a backend notices a server that went
//! away before it asks again.
//!
//! The store of a cluster has [`CallerRuntime`] ones, which have no thread.

use std::future::Future;
use std::io;
use std::thread;

use tokio::runtime::{Handle, Runtime};

use super::retry::unavailable;
use crate::reservation::ReservationError;
use crate::runtime::PrivateRuntime;

/// Runs the future that `make` returns to its end, on the runtime of the process.
pub(in crate::reservation) fn block_on<T, F>(
    make: impl FnOnce() -> F + Send,
) -> Result<T, ReservationError>
where
    T: Send,
    F: Future<Output = Result<T, ReservationError>>,
{
    let runtime = PrivateRuntime::of_process().map_err(|error| no_runtime(&error))?;
    block_on_runtime(&runtime, make)
}

/// A runtime that runs on the thread that waits for it, and only meanwhile. It is built at its
/// first use.
#[derive(Default)]
pub(crate) struct CallerRuntime(Option<PrivateRuntime>);

impl CallerRuntime {
    /// Runs the future that `make` returns to its end.
    pub(crate) fn block_on<T, F>(
        &mut self,
        make: impl FnOnce() -> F + Send,
    ) -> Result<T, ReservationError>
    where
        T: Send,
        F: Future<Output = Result<T, ReservationError>>,
    {
        let runtime = match self.0.take() {
            Some(runtime) => runtime,
            None => PrivateRuntime::without_threads().map_err(|error| no_runtime(&error))?,
        };
        block_on_runtime(self.0.insert(runtime), make)
    }
}

fn no_runtime(error: &io::Error) -> ReservationError {
    unavailable(format!("could not start the runtime: {error}"))
}

/// Runs the future that `make` returns to its end, from any thread.
///
/// Costs a thread if the caller's is inside a runtime, where blocking on a future is not allowed:
/// the caller waits for that one instead. That blocks one thread of the caller's runtime, and never
/// this one's.
fn block_on_runtime<T, F>(
    runtime: &Runtime,
    make: impl FnOnce() -> F + Send,
) -> Result<T, ReservationError>
where
    T: Send,
    F: Future<Output = Result<T, ReservationError>>,
{
    if Handle::try_current().is_err() {
        return runtime.block_on(make());
    }
    thread::scope(|scope| {
        let call = thread::Builder::new()
            .name("tenure-call".to_owned())
            .spawn_scoped(scope, || runtime.block_on(make()))
            .map_err(|error| no_runtime(&error))?;
        call.join()
            .unwrap_or_else(|_| Err(unavailable("the call panicked: report it")))
    })
}

#[cfg(test)]
mod tests;
