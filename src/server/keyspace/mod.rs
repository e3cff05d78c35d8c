//! The names and values of all locks. The leases behind them are the manager's.
//!
//! A lock has a name, a value that its client has chosen, and a lease. The key of the lease is made of the database and
//! the name. The manager decides whether a lock exists: an entry whose lease has ended is ignored, and is removed by
//! the next sweep or lookup.
//!
//! Each command holds the mutexes of the stripes of its names ([`View`]), so it is atomic. Only a waiter is granted its
//! lease without them. Until [`Keyspace::adopt`] has run, its key is held and has no value.

mod error;
mod pin;
mod record;
mod signals;
mod state;
mod unconfirmed;
mod view;
mod watch;

pub(super) use self::error::{LockError, WrongType};
pub(super) use self::record::Record;
pub(super) use self::state::{Keyspace, MAX_LEASE};
pub(super) use self::view::View;
pub(super) use self::watch::Watch;
