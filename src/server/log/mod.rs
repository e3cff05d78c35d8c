//! Persistence of tokens and locks.
//!
//! The directory has these files:
//!
//! | file | content | written |
//! |---|---|---|
//! | `tokens` | the reservation of the tokens (`tenure::reservation::File`) | ahead of use |
//! | `locks` | a snapshot of all locks | at the start, periodically, and at shutdown |
//! | `endless-N` | the changes of locks without a TTL since the N-th snapshot | before the reply |
//! | `longest` | the longest TTL since the last snapshot, and the last journal | before the reply |
//!
//! After a crash, a client may hold a lock that is in none of these files. It was granted after the last snapshot, with
//! a TTL. So the next process grants no lock before the longest such TTL has passed. It saves what is left of that time
//! as the longest TTL, for the process after it. After a graceful shutdown outside of that wait, `longest` is 0.
//!
//! Each file names another, so a missing one is noticed (`contents.rs`). A journal is created before `longest`
//! names it, and is named before it has a change.

mod contents;
mod directory;
mod files;
pub(super) mod format;
mod journal;

pub(super) use self::contents::{Contents, Lost, reserved};
pub(super) use self::directory::{Directory, DirectoryLock};
pub(super) use self::files::{TOKENS, TOKENS_LOCK};
pub(super) use self::format::{Change, Locks, Saved, SavedMode, millis_up};
