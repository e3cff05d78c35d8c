//! The runtime of one listener or client.

use std::future::Future;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle, Runtime};

use super::error::NetworkError;
use super::pending::Pending;
use crate::manager::remote::never_wait_on_this_thread;

/// Dropping it ends all tasks, without waiting. So a task that never ends must not own it.
#[derive(Debug)]
pub(in crate::node) struct Threads {
    runtime: Option<Runtime>,
    pub(super) handle: Handle,
}

impl Threads {
    pub(super) fn start(count: usize) -> Result<Arc<Self>, NetworkError> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(count)
            .thread_name("tenure-network")
            // They run wakers. If one waited for a call, it would hold up the answer.
            .on_thread_start(never_wait_on_this_thread)
            .enable_all()
            .build()
            .map_err(|error| NetworkError::Thread(Arc::new(error)))?;
        Ok(Arc::new(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        }))
    }

    /// Runs a call to its end, even if all other owners of the threads go meanwhile.
    pub(in crate::node) fn run<T: Send + 'static, E: Send + 'static>(
        self: &Arc<Self>,
        call: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Pending<T, E> {
        let (sender, pending) = Pending::channel();
        let threads = Arc::clone(self);
        self.handle.spawn(async move {
            _ = sender.send(call.await);
            drop(threads);
        });
        pending
    }

    /// As `run`, and cancels the token if the answer is dropped before it has come.
    #[cfg(feature = "group")]
    pub(in crate::node) fn run_while_awaited<T: Send + 'static, E: Send + 'static>(
        self: &Arc<Self>,
        abandoned: tokio_util::sync::CancellationToken,
        call: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Pending<T, E> {
        let (mut sender, pending) = Pending::channel();
        let threads = Arc::clone(self);
        self.handle.spawn(async move {
            let mut call = std::pin::pin!(call);
            tokio::select! {
                answer = &mut call => drop(sender.send(answer)),
                () = sender.closed() => {
                    abandoned.cancel();
                    _ = call.await;
                }
            }
            drop(threads);
        });
        pending
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // An ordinary drop panics inside a runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
