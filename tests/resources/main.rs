//! Resources that check tokens, against the real thing: real servers, real files, real time.
//!
//! Each is put through the same story and the same crowd, once as it would be without a check, when writes must
//! get lost, and once with it, when none may (I6).

mod file;
#[cfg(feature = "object-store")]
mod object;
#[cfg(feature = "object-store")]
mod object_faults;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "postgres")]
mod postgres_ignored;
#[cfg(feature = "postgres")]
mod postgres_trigger;
#[cfg(feature = "redis")]
mod redis;
mod sqlite;
mod story;

use tenure::FencingToken;

fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}
