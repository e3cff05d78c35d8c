//! Distinguishes a forked child from its parent: the child has a copy of all managers and clocks,
//! and none of their threads.

/// The process that a value was made in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process(u32);

impl Process {
    pub(crate) fn this() -> Self {
        Self(std::process::id())
    }

    /// Whether it is this one. (A system call.)
    pub(crate) fn is_this(self) -> bool {
        self == Self::this()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_itself_and_no_other() {
        let this = Process::this();
        assert!(this.is_this());
        assert!(!Process(this.0 + 1).is_this());
    }
}
