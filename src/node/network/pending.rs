//! An answer that the network's threads give later.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;

use super::error::NetworkError;
use crate::engine::block_on::block_on;

/// The answer to a call of the [network](super). Await it on any runtime, or [`wait`](Self::wait)
/// for it. Each such call has a timeout of its own.
///
/// # Cancel safety
///
/// The work begins at the call, and goes on when this is dropped. A client that nobody waits for
/// is dropped once it has connected.
#[must_use = "the call has not finished: await this, or call `wait`"]
#[derive(Debug)]
pub struct Pending<T>(Option<oneshot::Receiver<Result<T, NetworkError>>>);

impl<T> Pending<T> {
    pub(super) fn channel() -> (oneshot::Sender<Result<T, NetworkError>>, Self) {
        let (sender, receiver) = oneshot::channel();
        (sender, Self(Some(receiver)))
    }

    pub(super) fn failed(error: NetworkError) -> Self {
        let (sender, pending) = Self::channel();
        _ = sender.send(Err(error));
        pending
    }

    /// Blocks the thread until the answer is there.
    ///
    /// # Errors
    ///
    /// Those of the call.
    pub fn wait(self) -> Result<T, NetworkError> {
        // Within a task whose budget is used up, the answer would never be ready.
        let answer = tokio::task::coop::unconstrained(self);
        block_on(answer, None, None).unwrap_or(Err(NetworkError::Stopped))
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, NetworkError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = match &mut self.0 {
            Some(receiver) => ready!(Pin::new(receiver).poll(context)).ok(),
            None => None,
        };
        self.0 = None;
        Poll::Ready(answer.unwrap_or(Err(NetworkError::Stopped)))
    }
}
