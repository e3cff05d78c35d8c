//! Checkpoints: how one is taken while other threads go on, and how an engine starts from one.

mod restore;
mod save;

pub(crate) use self::restore::{import_keys, import_ranges, restore};
pub(crate) use self::save::{Saver, save};
