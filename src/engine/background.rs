//! Starts and ends the threads of an engine: the driver, and the keeper of its reservation.

use std::io;

use super::Engine;
use crate::sync::Arc;
use crate::sync::facade::thread::{self, JoinHandle, Thread};
use crate::sync::process::Process;
use crate::sync::wake::wake_before_blocking;

/// A running thread. Dropping this closes the engine, and joins the thread.
#[derive(Debug)]
pub(super) struct BackgroundThread {
    engine: Arc<Engine>,
    process: Process,
    handle: Option<JoinHandle<()>>,
}

impl BackgroundThread {
    /// Starts a thread for `run`, which has to return when the engine is closed. `register` tells
    /// the engine how to wake that thread.
    #[inline(never)]
    pub(super) fn spawn(
        engine: &Arc<Engine>,
        name: String,
        run: fn(&Engine),
        register: fn(&Engine, Thread),
    ) -> io::Result<Self> {
        let shared = Arc::clone(engine);
        let handle = thread::Builder::new()
            .name(name)
            .spawn(move || run(&shared))?;
        register(engine, handle.thread().clone());
        Ok(Self {
            engine: Arc::clone(engine),
            process: Process::this(),
            handle: Some(handle),
        })
    }
}

impl Drop for BackgroundThread {
    fn drop(&mut self) {
        if !self.process.is_this() {
            // This is a forked process, which has no such thread: it can be neither joined nor
            // detached.
            std::mem::forget(self.handle.take());
            return;
        }
        self.engine.close_down();
        if let Some(handle) = self.handle.take()
            // The thread may drop this itself: a waker or a backend that it has called may own the
            // last handle of the manager.
            && handle.thread().id() != thread::current().id()
        {
            wake_before_blocking();
            // The panic hook has reported a panic of the thread.
            let _ = handle.join();
        }
    }
}
