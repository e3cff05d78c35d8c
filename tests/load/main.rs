//! A cluster under contention, under overload and after faults, in simulated time and with the
//! library's default settings. `--nocapture` shows the figure of each test.

mod overload;
mod rings;
mod transfers;
