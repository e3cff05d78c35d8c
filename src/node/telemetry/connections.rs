//! The connections of a node's listener and of its dialer.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{IfOn, NodeReporter, Series, Telemetry, TelemetryEvent};

/// Strangers must not fill the log. So this time lies between two warnings with one reason.
const WARNING_PAUSE: Duration = Duration::from_secs(1);

/// Why a listener has closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum ConnectionRefusal {
    /// It has failed the check of the security, or speaks another protocol.
    Stranger,
    /// It has sent or read nothing in time, or had to make room for another handshake.
    Slow,
    Oversized,
    Full,
}

/// Why a message has not reached a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Unsent {
    NotConnected,
    QueueFull,
    TooLong,
    /// The node has refused it. It may be of a later version.
    Unreadable,
}

/// Reports for one listener or one dialer.
pub(in crate::node) struct ConnectionProbe {
    telemetry: Telemetry,
    /// The time of the last warning, by the number of its [`ConnectionRefusal`].
    warnings: IfOn<Mutex<[Option<Instant>; 4]>>,
}

impl ConnectionProbe {
    pub(in crate::node) fn new(telemetry: &Telemetry) -> Self {
        Self {
            telemetry: telemetry.clone(),
            warnings: IfOn::new(Mutex::default),
        }
    }

    #[inline]
    fn report(&self, report: impl FnOnce(&Arc<NodeReporter>)) {
        if let Some(reporter) = self.telemetry.0.get() {
            report(reporter);
        }
    }

    /// A listener has let a peer in. `closed` follows.
    pub(in crate::node) fn accepted(&self, from: SocketAddr, label: &str) {
        self.report(|reporter| {
            reporter.add(Series::Inbound, 1);
            reporter.emit(|| TelemetryEvent::Accepted {
                from,
                // The peer has chosen it, and must not write lines of the log.
                peer: label.escape_debug().to_string(),
            });
        });
    }

    pub(in crate::node) fn accept_failed(&self, error: &dyn Display) {
        self.report(|reporter| {
            reporter.emit(|| TelemetryEvent::AcceptFailed {
                error: error.to_string(),
            });
        });
    }

    pub(in crate::node) fn closed(&self) {
        self.report(|reporter| reporter.add(Series::Inbound, -1));
    }

    pub(in crate::node) fn refused(&self, from: SocketAddr, why: ConnectionRefusal) {
        self.report(|reporter| {
            let series = match why {
                ConnectionRefusal::Stranger => Series::Stranger,
                ConnectionRefusal::Slow => Series::SlowPeer,
                ConnectionRefusal::Oversized => Series::Oversized,
                ConnectionRefusal::Full => Series::Full,
            };
            reporter.count(series);
            if self.may_warn(why) {
                let reason = series.label();
                reporter.emit(|| TelemetryEvent::ConnectionRefused { from, reason });
            }
        });
    }

    fn may_warn(&self, why: ConnectionRefusal) -> bool {
        self.warnings.get().is_some_and(|warnings| {
            let last = &mut warnings.lock()[why as usize];
            let is_due = last.is_none_or(|last| last.elapsed() >= WARNING_PAUSE);
            if is_due {
                *last = Some(Instant::now());
            }
            is_due
        })
    }

    /// This node has connected to a listener. `disconnected` follows.
    pub(in crate::node) fn connected(&self, address: &str) {
        self.report(|reporter| {
            reporter.add(Series::Outbound, 1);
            reporter.emit(|| TelemetryEvent::Connected {
                address: address.to_owned(),
            });
        });
    }

    pub(in crate::node) fn disconnected(&self) {
        self.report(|reporter| reporter.add(Series::Outbound, -1));
    }

    /// A connection to a listener has ended or was not made. Only the first failure in a row gets a
    /// warning.
    pub(in crate::node) fn failed(&self, error: &dyn Display, is_first: bool) {
        self.report(|reporter| {
            reporter.count(Series::Reconnects);
            if is_first {
                reporter.emit(|| TelemetryEvent::ConnectionFailed {
                    error: error.to_string(),
                });
            }
        });
    }

    /// The node's certificate expires so long after 1970.
    pub(in crate::node) fn certificate_expiry(&self, expiry: Duration) {
        self.report(|reporter| {
            reporter.deliver(move |own| own.recorder.record(Series::CertificateExpiry, expiry));
        });
    }

    pub(in crate::node) fn certificate_reloaded(&self) {
        self.report(|reporter| reporter.emit(|| TelemetryEvent::CertificateReloaded {}));
    }

    pub(in crate::node) fn certificate_not_reloaded(&self, error: &str) {
        let error = error.to_owned();
        self.report(|reporter| reporter.emit(|| TelemetryEvent::CertificateNotReloaded { error }));
    }

    pub(in crate::node) fn certificate_ending(&self, concern: &dyn Display) {
        let reason = format!("it {concern}");
        self.report(|reporter| reporter.emit(|| TelemetryEvent::CertificateEnding { reason }));
    }

    pub(in crate::node) fn certificate_invalid(&self, concern: &dyn Display) {
        let reason = format!("it {concern}");
        self.report(|reporter| reporter.emit(|| TelemetryEvent::CertificateInvalid { reason }));
    }

    #[inline]
    pub(in crate::node) fn unsent(&self, why: Unsent) {
        self.report(|reporter| {
            let series = match why {
                Unsent::NotConnected => Series::NotConnected,
                Unsent::QueueFull => Series::QueueFull,
                Unsent::TooLong => Series::TooLong,
                Unsent::Unreadable => Series::Unreadable,
            };
            reporter.count(series);
            let reason = series.label();
            reporter.emit(|| TelemetryEvent::MessageDropped { reason });
        });
    }
}
