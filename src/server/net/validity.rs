//! The dates of the certificate for clients. Only clients enforce them, since the server's clock
//! may be the wrong one. The server warns.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::{DateTime, Decode};

/// The time in which all certificates of a chain are valid.
#[derive(Debug, Default)]
pub(super) struct Validity {
    begin: Option<DateTime>,
    end: Option<DateTime>,
    has_warned: bool,
}

impl Validity {
    /// It leaves out a certificate whose dates can't be read.
    pub(super) fn of(chain: &[CertificateDer<'_>]) -> Self {
        let certificates = chain
            .iter()
            .filter_map(|bytes| Certificate::from_der(bytes).ok());
        let all: Vec<_> = certificates
            .map(|certificate| certificate.tbs_certificate().validity().to_owned())
            .collect();
        Self {
            begin: all
                .iter()
                .map(|dates| dates.not_before.to_date_time())
                .max(),
            end: all.iter().map(|dates| dates.not_after.to_date_time()).min(),
            has_warned: false,
        }
    }

    /// In seconds since 1970, or 0.
    pub(super) fn expiry(&self) -> u64 {
        self.end.map_or(0, |end| end.unix_duration().as_secs())
    }

    /// Warns if the chain of that file is not valid now, unless the last call has.
    pub(super) fn check(&mut self, file: &Path) {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let fault = match (self.begin, self.end) {
            (_, Some(end)) if end.unix_duration() < now => Some(format!("has expired at {end}")),
            (Some(begin), _) if now < begin.unix_duration() => {
                Some(format!("is not valid before {begin}"))
            }
            _ => None,
        };
        let has_warned = std::mem::replace(&mut self.has_warned, fault.is_some());
        if let Some(fault) = fault.filter(|_| !has_warned) {
            let file = file.display();
            tracing::warn!(
                "a certificate in {file} {fault}, so clients will refuse it: replace the file"
            );
        }
    }
}
