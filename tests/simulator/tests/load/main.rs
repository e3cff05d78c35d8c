//! A cluster under contention, under overload and after faults, in simulated time and with the
//! library's default settings. `--nocapture` shows the figure of each test.

mod backlogs;
mod crowds;
mod failovers;
mod flow_control;
mod hot_keys;
mod judges;
mod logs;
mod memory;
mod overload;
mod random;
mod rings;
mod small_tables;
mod thrashing;
mod transfers;
mod turns;
mod victims;
mod waits;
