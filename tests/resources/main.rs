//! Resources that check tokens, on real servers and files. Real time.
//!
//! Each runs the same scenarios twice: without the check, when writes must get lost, and with it,
//! when none may (I6).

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
mod scenarios;
mod sqlite;

use tenure::FencingToken;

fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}
