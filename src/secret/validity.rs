//! The dates of a certificate chain.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::{DateTime, Decode};

/// Issuers renew a certificate when a third of its lifetime is left, or earlier. So the renewal is
/// overdue in the last sixth.
const NOTICE_DIVISOR: u32 = 6;
const LONGEST_NOTICE: Duration = Duration::from_hours(30 * 24);

/// The time in which all certificates of a chain are valid, unless none has readable dates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity(Option<(DateTime, DateTime)>);

/// Why a chain needs an operator. Its message follows a subject, such as "the certificate".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Concern {
    /// It becomes valid at that time.
    Early(DateTime),
    /// It is in the last sixth of its lifetime, and in its last 30 days.
    Ending(DateTime),
    /// It was valid until that time.
    Expired(DateTime),
}

impl Validity {
    /// It leaves out a certificate whose dates can't be read.
    #[must_use]
    pub(crate) fn of(chain: &[CertificateDer<'_>]) -> Self {
        let certificates = chain
            .iter()
            .filter_map(|bytes| Certificate::from_der(bytes).ok());
        let dates = certificates.map(|certificate| {
            let dates = certificate.tbs_certificate().validity();
            (
                dates.not_before.to_date_time(),
                dates.not_after.to_date_time(),
            )
        });
        Self(dates.reduce(|all, one| (all.0.max(one.0), all.1.min(one.1))))
    }

    /// The time from 1970 until its end, or zero.
    #[must_use]
    pub(crate) fn expiry(&self) -> Duration {
        self.0
            .map_or(Duration::ZERO, |(_, end)| end.unix_duration())
    }

    /// By the system's clock.
    #[must_use]
    pub(crate) fn concern(&self) -> Option<Concern> {
        let (begin, end) = self.0?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default();
        let lifetime = end.unix_duration().saturating_sub(begin.unix_duration());
        let notice = LONGEST_NOTICE.min(lifetime / NOTICE_DIVISOR);
        match end.unix_duration().checked_sub(now) {
            None => Some(Concern::Expired(end)),
            Some(_) if now < begin.unix_duration() => Some(Concern::Early(begin)),
            Some(left) => (left < notice).then_some(Concern::Ending(end)),
        }
    }
}

impl fmt::Display for Concern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Early(begin) => write!(f, "is not valid before {begin}"),
            Self::Ending(end) => write!(f, "expires at {end}"),
            Self::Expired(end) => write!(f, "has expired at {end}"),
        }
    }
}
