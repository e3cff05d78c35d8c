//! Random operations on a manager and on a specification of it, side by side, on the manual clock.

#[path = "../modes/mod.rs"]
mod modes;
#[path = "mod.rs"]
mod oracle;
mod plain;
mod transactions;
