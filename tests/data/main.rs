//! This version opens the stored data of each release, and continues from there.
//!
//! The files are in `format-1` (commit 80aec5f), and in a directory for each later commit that was
//! released. They lie beside the program that wrote them with that release, and are never
//! rewritten: the files of users don't change either. A later version may store other bytes, so no
//! test compares them. The directory of a group's member is in `group-1`.
//! `tests/lock_server` opens the files of the lock server.

#[cfg(feature = "node")]
mod both_programs;
mod checkpoint;
mod checkpoint_formats;
#[cfg(feature = "node")]
mod cluster_stores;
#[cfg(feature = "node")]
mod cluster_streams;
#[cfg(feature = "etcd")]
mod etcd;
#[cfg(feature = "node")]
mod exports;
#[cfg(all(feature = "group", target_os = "linux"))]
mod group;
#[cfg(feature = "node")]
mod holder_exports;
#[cfg(feature = "node")]
mod holders;
#[cfg(feature = "node")]
mod journals;
#[cfg(feature = "node")]
mod keys;
#[cfg(feature = "node")]
mod logs;
#[cfg(feature = "object-store")]
mod object;
mod once;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod replica;
mod resources;
#[cfg(feature = "node")]
mod tallies;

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

/// The records of a file that has each behind its length.
#[cfg(feature = "node")]
fn unframed(mut rest: &[u8]) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk() {
        let record;
        (record, rest) = after.split_at(u32::from_le_bytes(*length) as usize);
        records.push(record.to_vec());
    }
    records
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

#[cfg(feature = "node")]
fn copy_directory(from: &std::path::Path, to: &std::path::Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let copy = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &copy);
        } else {
            fs::write(copy, fs::read(entry.path()).unwrap()).unwrap();
        }
    }
}

fn token(value: u64) -> FencingToken {
    FencingToken::new(value).unwrap()
}
