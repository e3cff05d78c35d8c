//! This version opens the stored data of each release, and continues from there.
//!
//! The files are in `format-1` (commit 80aec5f), `e1a60a7` and `475c954`, each beside the program
//! that wrote them with that release. They are never rewritten: the files of users don't change
//! either. A later version may write other bytes, so no test compares them. `tests/serve` opens the
//! files of the lock server.

mod checkpoint;
mod checkpoint_formats;
mod cluster_stores;
#[cfg(feature = "etcd")]
mod etcd;
mod exports;
#[cfg(feature = "object-store")]
mod object;
mod once;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod replica;
mod resources;

use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use tempfile::TempDir;
use tenure::FencingToken;

fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "tests/data", name]
        .iter()
        .collect()
}

fn bytes(name: &str) -> Vec<u8> {
    fs::read(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

fn json(name: &str) -> Value {
    serde_json::from_slice(&bytes(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// A directory with copies of these files, which may be written to.
fn copies(names: &[&str]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for name in names {
        let copy = directory.path().join(path(name).file_name().unwrap());
        fs::write(copy, bytes(name)).unwrap();
    }
    directory
}

fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}
