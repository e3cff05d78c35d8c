//! A loom model of the first use of a part against the close of its engine.

use loom::thread;

use super::HookSlot;
use crate::sync::exploring::explore;
use crate::sync::{Arc, AtomicBool, Mutex, Ordering};

/// An engine with only its sessions.
struct Engine {
    closed: AtomicBool,
    hooks: HookSlot<()>,
    open_sessions: Mutex<usize>,
}

impl Engine {
    /// As `SessionHandler::open_until`.
    fn open_session(&self) {
        self.hooks.install(&());
        let mut open = self.open_sessions.lock();
        if !self.closed.load(Ordering::Acquire) {
            *open += 1;
        }
    }

    /// As `Engine::close_down`.
    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        if self.hooks.get_for_close().is_some() {
            *self.open_sessions.lock() = 0;
        }
    }
}

/// The second user may find the hooks, and so never take the slot's mutex.
///
/// Fails without that mutex in `install_slow`, or in `get_for_close`.
#[test]
fn a_first_session_is_refused_or_ended_by_the_close() {
    explore(3, "", || {
        let engine = Arc::new(Engine {
            closed: AtomicBool::new(false),
            hooks: HookSlot::new(),
            open_sessions: Mutex::new(0),
        });
        let users = [Arc::clone(&engine), Arc::clone(&engine)]
            .map(|engine| thread::spawn(move || engine.open_session()));
        engine.close();
        for user in users {
            user.join().unwrap();
        }
        assert_eq!(*engine.open_sessions.lock(), 0, "a session was left open");
    });
}
