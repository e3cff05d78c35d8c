//! Starts the threads of a member.

use std::sync::Arc;
use std::thread;

use super::ClusterError;
use crate::manager::remote::never_wait_on_this_thread;

/// The body is boxed, so that the code that starts a thread is compiled once.
pub(super) fn spawn(name: &str, body: Box<dyn FnOnce() + Send>) -> Result<(), ClusterError> {
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(|| {
        // The thread runs wakers. If one waited for another member, it would delay the answer or
        // the keep-alive.
        never_wait_on_this_thread();
        body();
    });
    match spawned {
        Ok(_) => Ok(()),
        Err(error) => Err(ClusterError::Thread(Arc::new(error))),
    }
}
