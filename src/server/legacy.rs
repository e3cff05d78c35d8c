//! Reads the data directories of formats 1 and 2, to migrate them. They have these files:
//!
//! | file | content |
//! |---|---|
//! | `tokens`, `tokens.lock` | the reservation of the tokens (`tenure::reservation::File`) |
//! | `locks` | a snapshot of all locks, without their tokens |
//! | `endless-N` | the changes of locks without a TTL since the N-th snapshot |
//! | `longest` | the longest TTL since the last snapshot, and the last journal |
//!
//! After a crash, a client may hold a lock that is in none of them. So no lock is granted before
//! the longest TTL has passed. Each file names another, so a missing one is noticed.

mod contents;
pub(super) mod format;
mod locks;

pub(super) use self::contents::{LegacyContents, LostData, remove_files, reserved};
#[cfg(feature = "cluster")]
pub(super) use self::locks::restore;
pub(super) use self::locks::to_table;
