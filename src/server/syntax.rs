//! The syntax and the limits of option values. Not covered by semver.
//!
//! [`ServerBuilder`](super::ServerBuilder) applies these rules. `tenure serve` applies them
//! earlier, to name the flag, variable or line at fault.

mod address;
mod literal;
#[cfg(feature = "cluster")]
pub(super) mod store_url;

use std::time::Duration;

pub use self::address::{Address, Host, parse_announce, parse_peer};
pub use self::literal::{
    check_cluster_name, check_literal_path, check_password, check_plain_path, check_secrets,
    check_user_name,
};
#[cfg(feature = "cluster")]
pub use self::store_url::check_store;

/// A longer duration means "never", and is cut to this century, so that no deadline overflows.
pub const MAX_DURATION: Duration = Duration::from_hours(100 * 365 * 24);
/// A larger size means "no limit", and is cut to this one, so that the limits that are its
/// multiples don't overflow.
pub const MAX_SIZE: usize = usize::MAX >> 10;

/// Tokens can't be lowered again, so a bound for them has to leave half of all.
pub(crate) fn check_token_bound(token: u64) -> Result<(), String> {
    const HIGHEST: u64 = 1 << 62;
    if token > HIGHEST {
        return Err(format!(
            "too few tokens would be left: give {HIGHEST} at most"
        ));
    }
    Ok(())
}
