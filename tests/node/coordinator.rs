//! Guards of a coordinating node, whose keys are on other nodes.

mod cluster;
mod entries;
mod faults;
mod leases;
mod recipes;
mod tokens;
mod transactions;
mod world;
