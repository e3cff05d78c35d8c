//! Members that share shards through a store, in real time. `store_tests!` runs on every store.
//! `file`, `file_streams`, `kills` and a part of `restores` use `File`, and the others `Memory`.

/// Asserts that a pending call fails with that variant of `ClusterError`.
macro_rules! assert_refused {
    ($pending:expr, $($variant:tt)+) => {{
        let error = crate::refusal($pending);
        assert!(matches!(error, ClusterError::$($variant)+), "{error:?}");
    }};
}

mod calls;
mod chaos;
mod defaults;
mod failures;
mod file;
mod file_streams;
mod founding;
mod hooks;
mod journals;
mod kills;
mod leaving;
mod members;
mod outages;
mod pacing;
mod placement;
mod proxy;
mod recipes;
#[cfg(unix)]
mod restores;
mod terms;

mod memory {
    tenure_test_support::store_tests!(tenure::node::cluster::Memory);
}

use tenure::node::cluster::{ClusterError, Memory, Pending, SessionId, Store};
use tenure_test_support::stores::{TIMEOUT, eventually};

#[track_caller]
fn refusal<T: std::fmt::Debug>(pending: Pending<T>) -> ClusterError {
    pending.wait_timeout(TIMEOUT).unwrap_err()
}

#[track_caller]
fn wait_until(mut is_done: impl FnMut() -> bool) {
    eventually(|| is_done().then_some(()));
}

/// Closes all sessions but the `living` ones.
fn end_sessions(store: &Memory, living: &[SessionId]) {
    for session in store.read(0).unwrap().sessions {
        if !living.contains(&session) {
            store.close_session(session).unwrap();
        }
    }
}
