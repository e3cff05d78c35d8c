//! A `LockManager`, and what is built on one.

mod checkpoints;
#[cfg(feature = "node")]
mod coordinated;
mod leases;
mod queues;
mod recipes;
mod replica;
mod threads;
mod transactions;
