//! Listeners and connections.

mod connection;
mod forwarding;
mod handshake;
mod input;
mod listeners;
mod metrics;
mod output;
mod remote;
mod state;
mod tls;
#[cfg(unix)]
mod unix;

pub(super) use self::listeners::{Listeners, bind};
pub(super) use self::metrics::serve_metrics;
pub(super) use self::tls::check_tls;
