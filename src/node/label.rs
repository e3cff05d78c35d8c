//! The name of a node for operators.

/// The most bytes of a label.
pub(super) const LONGEST_LABEL: usize = 128;

/// The label of a node that was given none.
pub(super) fn default_label(origin: u64) -> String {
    format!("{:08x}", origin >> 32)
}

/// The label in a message. `None` if no node can have it.
#[inline]
pub(super) fn label_of(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes)
        .ok()
        .filter(|label| label.len() <= LONGEST_LABEL)
}
