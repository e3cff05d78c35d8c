//! Guards of a coordinating node, whose keys are on other nodes.

mod cluster;
mod costs;
mod damage;
mod entries;
mod faults;
mod leases;
mod order;
mod programs;
mod recipes;
mod timed;
mod tokens;
mod transactions;
mod world;
