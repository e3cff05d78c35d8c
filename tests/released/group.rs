//! The nodes of a group take the flags, variables and file that they took in 0.4.0. Real time.

use std::net::TcpListener;
use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::serve::{ask, serve};

const SECRET: &str = "Zk3vQ8nT1xLw7RbY5cHs";

/// A free address. Where the system has many loopback hosts, it is on one of its own, so no other
/// test takes its port.
fn free_address() -> String {
    let host = format!("127.{}.{}.1", fastrand::u8(1..), fastrand::u8(..));
    let listener = TcpListener::bind((&*host, 0)).or_else(|_| TcpListener::bind("127.0.0.1:0"));
    listener.unwrap().local_addr().unwrap().to_string()
}

#[test]
fn a_group_is_founded_by_flags_by_variables_and_by_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let addresses = [(); 3].map(|()| free_address());
    let ([a, b, c], peers) = (&addresses, addresses.join(","));
    let flags =
        format!("--listen {a} --data a --group orders --group-secret {SECRET} --peers {peers}");
    let variables = [
        ("TENURE_GROUP", "orders"),
        ("TENURE_GROUP_SECRET", SECRET),
        ("TENURE_PEERS", &peers),
    ];
    let file = format!("group = 'orders'\ngroup-secret = '{SECRET}'\npeers = '{peers}'\n");
    fs::write(directory.join("c.toml"), file).unwrap();
    let _nodes = [
        serve(directory, &flags, &[]),
        serve(directory, &format!("--listen {b} --data b"), &variables),
        serve(
            directory,
            &format!("--listen {c} --data c --config c.toml"),
            &[],
        ),
    ];
    // An election may come at any time on a busy machine.
    let replies = |node: &str, command: &str, expected: &str| {
        let began = Instant::now();
        loop {
            let reply = ask(directory, &format!("-u redis://{node} {command}"));
            if reply.lines().any(|line| line.starts_with(expected)) {
                return;
            }
            assert!(began.elapsed().as_secs() < 120, "{command}: {reply}");
            thread::sleep(Duration::from_millis(50));
        }
    };
    replies(a, "SET report me", "OK");
    for node in &addresses {
        replies(node, "GET report", "me");
    }
    // The manual has scripts read these fields.
    for field in ["leader:127.", "last_entry:"] {
        replies(b, "TENURE.GROUP STATUS", field);
    }
}
