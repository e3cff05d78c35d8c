//! Guards of a coordinating node, whose keys are on other nodes.

mod cluster;
mod costs;
mod damage;
mod exchange;
mod faults;
mod groups;
mod holds;
mod keys;
mod leases;
mod likeness;
mod limits;
mod losses;
mod messages;
mod moves;
mod order;
mod programs;
mod recipes;
mod resealed;
mod sizes;
mod summaries;
mod timed;
mod tokens;
mod transactions;
mod upkeep;
mod world;
mod writes;
