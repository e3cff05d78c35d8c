//! The permits and the value of a lease, and the calls that change them.

use super::{MAX_PERMITS, Mode, Value};

/// What a lease has for all its holds. A lease in the table has the default, so any other lease is
/// in its key's queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// The number of permits that it takes while its mode is that of a permit.
    pub(crate) permits: u32,
    /// Never empty.
    pub(crate) value: Option<Value>,
}

impl Default for Attributes {
    #[inline]
    fn default() -> Self {
        Self {
            permits: 1,
            value: None,
        }
    }
}

impl Attributes {
    #[inline]
    pub(crate) fn is_default(&self) -> bool {
        self.permits == 1 && self.value.is_none()
    }

    /// Whether a lease can have them.
    pub(crate) fn is_valid(&self) -> bool {
        (1..=MAX_PERMITS).contains(&self.permits) && self.value.as_ref().is_none_or(Value::is_valid)
    }

    /// The number of permits that a lease in that mode holds.
    #[inline]
    pub(crate) fn permits_in(&self, mode: Mode) -> u32 {
        mode.permit_limit().map_or(0, |_| self.permits)
    }

    /// The bytes of the value.
    pub(crate) fn size(&self) -> usize {
        self.value.as_ref().map_or(0, Value::len)
    }

    /// Changes those of a lease in that mode.
    pub(crate) fn amend(&mut self, amendment: &Amendment, mode: Mode) {
        match *amendment {
            Amendment::Value(ref value) => self.value.clone_from(value),
            Amendment::KeepPermits(count) if count <= self.permits_in(mode) => self.permits = count,
            Amendment::KeepPermits(_) => {}
        }
    }
}

/// A holder's change of the attributes of its lease.
#[derive(Clone, Debug)]
pub(crate) enum Amendment {
    Value(Option<Value>),
    /// It is not 0. It changes nothing in a lease with fewer permits, so a late copy takes none
    /// back.
    KeepPermits(u32),
}
