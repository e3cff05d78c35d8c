//! Servers as they are run: with TLS, passwords, and several endpoints.

mod reservations;
mod setup;
mod stores;
