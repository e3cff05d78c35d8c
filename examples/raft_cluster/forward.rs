//! `cargo run --example raft_cluster` runs this program, which runs the package in this directory. The example begins in
//! `main.rs`.

use std::env;
use std::io;
use std::process::{Command, ExitCode};

fn main() -> io::Result<ExitCode> {
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["run", "--package", "tenure-raft-cluster"])
        .args((!cfg!(debug_assertions)).then_some("--release"))
        .arg("--")
        .args(env::args_os().skip(1))
        .status()?;
    Ok(ExitCode::from(u8::from(!status.success())))
}
