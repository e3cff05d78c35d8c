//! The Tokio runtimes that this crate starts for itself. Public for the program `tenure`, and not
//! covered by semver.

use std::io;
use std::mem;
use std::ops::Deref;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use tokio::runtime::{Builder, Runtime};

use crate::sync::process::Process;

/// A runtime with sockets and timers, which may be dropped anywhere.
///
/// The drop of Tokio's own waits for blocking tasks, and panics inside another runtime. This one
/// ends all tasks, and does not wait.
#[derive(Debug)]
pub struct PrivateRuntime(Option<Runtime>);

impl PrivateRuntime {
    /// A runtime whose tasks run only while a thread is in its `block_on`, and on that thread.
    ///
    /// # Errors
    ///
    /// If the system has no file descriptors for it.
    pub fn without_threads() -> io::Result<Self> {
        Self::build(&mut Builder::new_current_thread())
    }

    /// A runtime with `count` worker threads. Each of its threads first calls `on_start`.
    ///
    /// # Errors
    ///
    /// If the system has no file descriptors for it.
    pub fn with_threads(name: &str, count: usize, on_start: fn()) -> io::Result<Self> {
        Self::build(
            Builder::new_multi_thread()
                .worker_threads(count)
                .thread_name(name)
                .on_thread_start(on_start),
        )
    }

    /// The runtime for calls to stores and lock servers by threads that have none. It has one
    /// worker thread, and lives as long as the process, as the connections opened in it may.
    ///
    /// A forked child has a copy without the thread, so it gets a runtime of its own.
    ///
    /// # Errors
    ///
    /// If the system has no file descriptors for it.
    pub fn of_process() -> io::Result<Arc<Self>> {
        /// It is not behind a lock, which another thread could hold as the process forks.
        static CURRENT: ArcSwapOption<(Process, Arc<PrivateRuntime>)> =
            ArcSwapOption::const_empty();
        loop {
            let before = CURRENT.load_full();
            if let Some((process, runtime)) = before.as_deref()
                && process.is_this()
            {
                return Ok(Arc::clone(runtime));
            }
            let built = Arc::new(Self::with_threads("tenure-remote", 1, || {})?);
            // If another thread was first, this drops `built`, and the next round finds the other.
            CURRENT.compare_and_swap(&before, Some(Arc::new((Process::this(), built))));
            // A child must not shut down its parent's runtime, whose descriptors it shares.
            mem::forget(before);
        }
    }

    /// Ends all tasks, and blocks until they are dropped and the blocking ones have returned.
    ///
    /// # Panics
    ///
    /// Inside a runtime.
    pub fn shut_down_and_wait(mut self) {
        self.0 = None;
    }

    fn build(builder: &mut Builder) -> io::Result<Self> {
        Ok(Self(Some(builder.enable_all().build()?)))
    }
}

impl Deref for PrivateRuntime {
    type Target = Runtime;

    fn deref(&self) -> &Runtime {
        self.0.as_ref().expect("only a shutdown takes the runtime")
    }
}

impl Drop for PrivateRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
