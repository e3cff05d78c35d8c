//! The processes and signals of `tenure run` on Unix.

mod front;
mod job;
mod signals;
mod stage;

pub(super) use self::front::run as run_front;
pub(super) use self::job::Job;
pub(super) use self::signals::Events;
pub(crate) use self::stage::Stage;
pub(super) use self::stage::{become_supervisor, exec};
