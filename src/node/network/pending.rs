//! An answer that the network's threads give later.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;

use super::error::NetworkError;
use crate::engine::block_on::block_on;

/// The answer to a call of the [network](super), or of a group. Await it on any runtime, or
/// [`wait`](Self::wait) for it. Each call that needs another node has a timeout of its own.
///
/// # Cancel safety
///
/// The work begins at the call, and goes on when this is dropped. A client that nobody waits
/// for is dropped once it has connected, and such a member of a group stops.
#[must_use = "the call has not finished: await this, or call `wait`"]
#[derive(Debug)]
pub struct Pending<T, E = NetworkError>(Option<oneshot::Receiver<Result<T, E>>>);

impl<T, E> Pending<T, E> {
    pub(super) fn channel() -> (oneshot::Sender<Result<T, E>>, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self(Some(receiver)))
    }

    pub(in crate::node) fn failed(error: E) -> Self {
        let (sender, pending) = Self::channel();
        _ = sender.send(Err(error));
        pending
    }
}

impl<T, E: From<NetworkError>> Pending<T, E> {
    /// Blocks the thread until the answer is there.
    ///
    /// # Errors
    ///
    /// Those of the call.
    pub fn wait(self) -> Result<T, E> {
        // Within a task whose budget is used up, the answer would never be ready.
        let answer = tokio::task::coop::unconstrained(self);
        block_on(answer, None, None).unwrap_or_else(|| Err(NetworkError::Stopped.into()))
    }
}

impl<T, E: From<NetworkError>> Future for Pending<T, E> {
    type Output = Result<T, E>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = match &mut self.0 {
            Some(receiver) => ready!(Pin::new(receiver).poll(context)).ok(),
            None => None,
        };
        self.0 = None;
        Poll::Ready(answer.unwrap_or_else(|| Err(NetworkError::Stopped.into())))
    }
}
