//! The request to `weigh` and its answer: one line of JSON each.
//!
//! A contender's memory is measured in a process of its own: in one where others have come and
//! gone, a new table reuses their memory, and resident memory does not grow. That process also
//! counts allocations, which would slow down `versus` itself: the counter is a word that all
//! threads write.

use serde::{Deserialize, Serialize};

/// The request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) contender: String,
    pub(crate) load: Load,
}

/// The state of the contender when it is weighed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Load {
    /// So many leases held.
    Held { leases: u64 },
    /// So many leases held, of keys that never come again, each in the place of the oldest.
    Churn {
        leases: u64,
        /// As many keys as an hour would bring, say.
        keys: u64,
        /// No longer than that, even if there are keys left.
        seconds: f64,
    },
}

/// The memory of a table: the growth of the process.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Bytes {
    /// In memory, if the system says: whole pages.
    pub(crate) resident: Option<u64>,
    /// Asked of Rust's allocator and not given back.
    pub(crate) allocated: u64,
}

/// The answer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Weight {
    /// With the leases held.
    pub(crate) start: Bytes,
    /// In the end.
    pub(crate) end: Bytes,
    /// The keys that came in between.
    pub(crate) keys: u64,
}
