//! The limit of nesting, and the settings that a script may change.

use super::digits::PRECISION;

/// How deep replies and JSON documents may nest. In a debug build each level takes 5 KiB of the
/// stack.
pub(super) const MAX_DEPTH: usize = 64;

/// The settings of `cjson`, for one run.
#[derive(Clone, Copy)]
pub(super) struct JsonSettings {
    pub(super) encode_depth: usize,
    pub(super) decode_depth: usize,
    pub(super) precision: usize,
    /// Whether infinity and NaN are encoded.
    pub(super) has_invalid_numbers: bool,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            encode_depth: MAX_DEPTH,
            decode_depth: MAX_DEPTH,
            precision: PRECISION,
            has_invalid_numbers: false,
        }
    }
}
