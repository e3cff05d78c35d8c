//! Checkpoints: how one is taken while other threads go on, and how an engine starts from one.

mod restore;
mod save;

pub(super) use self::restore::import;
pub(crate) use self::restore::restore;
pub(super) use self::save::Saver;
pub(crate) use self::save::save;
