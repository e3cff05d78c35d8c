//! Members that share shards through a store, in real time. `suite` runs on every store; the other files use `Memory`.

mod chaos;
mod failures;
mod file;
mod file_streams;
mod forwarding;
mod hooks;
mod journals;
mod kills;
mod members;
mod placement;
mod relay;
mod suite;
#[cfg(target_os = "linux")]
#[path = "../common/unsynced.rs"]
mod unsynced;

use std::time::Duration;

use tenure::node::cluster::{Memory, Store};

impl suite::Fixture for Memory {
    const SHORT_TERM: Duration = Duration::from_millis(600);

    fn new() -> Option<Self> {
        Some(Self::new())
    }

    fn store(&self) -> impl Store {
        self.connect()
    }
}

mod memory {
    crate::suite::store_tests!(tenure::node::cluster::Memory);
}
