//! The runtime of one listener or client.

use std::future::Future;
use std::sync::Arc;

use tokio::runtime::Handle;

use super::error::NetworkError;
use super::pending::Pending;
use crate::manager::remote::never_wait_on_this_thread;
use crate::runtime::PrivateRuntime;

/// Dropping it ends all tasks, without waiting. So a task that never ends must not own it.
#[derive(Debug)]
pub(in crate::node) struct NetworkThreads {
    runtime: PrivateRuntime,
}

impl NetworkThreads {
    pub(super) fn start(count: usize) -> Result<Arc<Self>, NetworkError> {
        // They run wakers. If one waited for a call, it would hold up the answer.
        let runtime =
            PrivateRuntime::with_threads("tenure-network", count, never_wait_on_this_thread)
                .map_err(|error| NetworkError::Thread(Arc::new(error)))?;
        Ok(Arc::new(Self { runtime }))
    }

    pub(super) fn handle(&self) -> &Handle {
        self.runtime.handle()
    }

    /// Runs a call to its end, even if all other owners of the threads go meanwhile.
    pub(in crate::node) fn run<T: Send + 'static, E: Send + 'static>(
        self: &Arc<Self>,
        call: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Pending<T, E> {
        let (sender, pending) = Pending::channel();
        let threads = Arc::clone(self);
        self.runtime.spawn(async move {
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
        self.runtime.spawn(async move {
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
