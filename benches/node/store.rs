//! A cluster on a real etcd: its requests at rest, and the time until the shards of a killed member
//! are served again.
//!
//! etcd's client needs `protoc` to build. So without the feature `etcd`, this section has Cargo
//! build and run it apart.

#[cfg(all(feature = "etcd", target_os = "linux"))]
mod etcd;
mod tables;

use std::env;
use std::process::Command;

use tables::{AT_REST, FAILOVER};
use tenure_harness::plan::Plan;
use tenure_harness::table::Table;

pub(crate) fn run(plan: &Plan) {
    if ![AT_REST, FAILOVER].iter().any(|table| plan.wants(table)) {
        return;
    }
    let runs = |program: &str| Command::new(program).arg("--version").output().is_ok();
    let obstacle = if !cfg!(target_os = "linux") {
        "it counts connections and threads in Linux's /proc"
    } else if !runs("etcd") {
        "there is no `etcd`: apt-get install etcd-server"
    } else if cfg!(feature = "etcd") {
        #[cfg(all(feature = "etcd", target_os = "linux"))]
        etcd::run(plan);
        return;
    } else if plan.test {
        "add `--features etcd`"
    } else if !runs(&env::var("PROTOC").unwrap_or_else(|_| "protoc".to_owned())) {
        "there is no `protoc`: apt-get install protobuf-compiler libprotobuf-dev"
    } else {
        return forward();
    };
    Table::new(plan, "etcd", &[]).skip("all tables", obstacle);
}

fn forward() {
    let status = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args("bench --package tenure-benches --features etcd --bench node --".split(' '))
        .arg("etcd:")
        // Cargo adds this word itself.
        .args(env::args().skip(1).filter(|arg| arg != "--bench"))
        .status();
    assert!(
        status.expect("Cargo runs").success(),
        "the run with etcd has failed"
    );
}
