//! Which changes a log can still store.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogCapacity {
    Plenty,
    /// All changes, but the log is rewritten early: the disk was full a moment ago, or a minority
    /// of the disks is.
    Tight,
    /// Renewals and releases, but no new locks. The log is rewritten early.
    Low,
    /// As `Low`, but a rewrite would not fit.
    Scarce,
    /// Nothing. All commands get this error.
    None(&'static str),
}

impl LogCapacity {
    /// Whether new locks are refused.
    pub(crate) fn is_low(self) -> bool {
        !matches!(self, Self::Plenty | Self::Tight)
    }
}
