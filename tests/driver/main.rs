//! Managers in real time: the driver's thread, the clocks, and a table that grows and shrinks by
//! itself. These tests are sensitive to other work on the machine, and so in a program of their
//! own.

mod clocks;
mod resizing;
mod thread;
