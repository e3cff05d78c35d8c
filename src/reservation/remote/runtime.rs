//! The runtimes on which threads that wait call the asynchronous clients.
//!
//! All reservations of a process share one, with one thread, however many shards there are. That
//! thread maintains connections between calls too, so that a backend notices a server that went
//! away before it asks again.
//!
//! The store of a cluster has [`Local`] ones, which have no thread.

use std::future::Future;
use std::io;
use std::mem;
use std::sync::Arc;
use std::thread;

use arc_swap::ArcSwapOption;
use tokio::runtime::{Builder, Handle, Runtime};

use super::retry::unavailable;
use crate::reservation::ReservationError;
use crate::sync::process::Process;

/// Runs the future that `make` returns to its end, on the runtime of the process.
pub(in crate::reservation) fn block_on<T, F>(
    make: impl FnOnce() -> F + Send,
) -> Result<T, ReservationError>
where
    T: Send,
    F: Future<Output = Result<T, ReservationError>>,
{
    block_on_runtime(&runtime().map_err(|error| no_runtime(&error))?.1, make)
}

/// A runtime that runs on the thread that waits for it, and only meanwhile. It is built at its
/// first use.
#[derive(Default)]
pub(crate) struct Local(Option<Runtime>);

impl Local {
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
            None => Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(|error| no_runtime(&error))?,
        };
        block_on_runtime(self.0.insert(runtime), make)
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        // An ordinary drop panics inside another runtime.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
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

/// The runtime of this process. Never dropped, since a runtime must not be dropped inside another.
///
/// A child that was forked has a copy without its thread, which nothing would ever wake: it gets
/// one of its own.
fn runtime() -> io::Result<Arc<(Process, Runtime)>> {
    /// Replaced after a fork. (Not behind a lock: a thread could hold it as the process forks.)
    static RUNTIME: ArcSwapOption<(Process, Runtime)> = ArcSwapOption::const_empty();
    let this = Process::this();
    loop {
        let before = RUNTIME.load_full();
        if let Some(runtime) = &before
            && runtime.0 == this
        {
            return Ok(Arc::clone(runtime));
        }
        let built = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("tenure-remote")
            .enable_all()
            .build()?;
        let built = Arc::new((this, built));
        let found = RUNTIME.compare_and_swap(&before, Some(Arc::clone(&built)));
        if found.as_ref().map(Arc::as_ptr) == before.as_ref().map(Arc::as_ptr) {
            // The parent's, if there is one, is not to be ended here.
            mem::forget(before);
        } else if let Ok((_, second)) = Arc::try_unwrap(built).map_err(mem::forget) {
            second.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests;
