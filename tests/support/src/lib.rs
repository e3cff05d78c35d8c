//! What several test programs, benchmarks and fuzz targets share. It is never published.

#![allow(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::must_use_candidate,
    clippy::new_without_default,
    clippy::return_self_not_must_use,
    reason = "only tests call it, and a panic fails them"
)]

pub mod clock;
pub mod effort;
pub mod ledger;
pub mod lock_modes;
#[cfg(target_os = "linux")]
pub mod names;
pub mod observed;
pub mod process;
pub mod proxy;
#[cfg(unix)]
pub mod secured;
pub mod seeds;
#[cfg(unix)]
pub mod servers;
pub mod setup;
pub mod task;
pub mod threads;
pub mod timeout;
#[cfg(target_os = "linux")]
pub mod unsynced;

tenure::__with_node! {
    pub mod stores;
    pub mod tenancies;
}
