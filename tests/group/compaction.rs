//! The log compacts itself.

use std::fs;

use tenure::node::Node;

use crate::members::{Members, Witness};
use crate::{LONG, long_key, write_garbage};

/// The log grows by that much at least.
pub(crate) fn write_mebibytes(client: &Node, count: usize) {
    for _ in 0..2 * count {
        write_garbage(client, 512 << 10).unwrap();
    }
}

#[test]
fn a_late_member_catches_up_from_a_snapshot_and_all_restart_from_one() {
    let mut members = Members::founded(3);
    let client = members.client();
    let early = Witness::take(&client, "early");
    let missed = members.get(2).status().last_entry;
    members.crash(2);
    // They make a snapshot of several pieces.
    let lock = |number| client.try_acquire(long_key(number), 1, LONG).unwrap();
    let leases: Vec<_> = (0..20).map(lock).collect();
    // Raft keeps its last entries for slow members.
    (0..50).for_each(|_| write_garbage(&client, 1).unwrap());
    write_mebibytes(&client, 8);
    let late = Witness::take(&client, "late");
    for host in [0, 1] {
        members.await_compaction(host, missed + 10);
    }
    members.crash_all();

    members.start(&[0, 1]);
    for host in [0, 1] {
        assert!(members.get(host).status().first_entry > missed + 10);
    }
    members.start(&[2]);
    members.await_voters();
    for host in [0, 2] {
        members.elect(host);
        early.assert_kept(&client);
        late.assert_kept(&client);
    }
    members.crash_all();
    members.start(&[1, 2]);
    members.elect(2);
    for lease in leases {
        lease.release().unwrap();
    }
}

#[test]
#[ignore = "slow: `bash .ci/long group`"]
fn the_size_of_a_directory_does_not_grow_with_the_traffic() {
    let members = Members::founded(1);
    let witness = Witness::take(members.get(0).node(), "a");
    // 64 MiB. Raft keeps a fixed number of old entries, so none of these is huge.
    (0..512).for_each(|_| write_garbage(members.get(0).node(), 128 << 10).unwrap());
    let files = fs::read_dir(members.directory(0).join("log")).unwrap();
    let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));
    let size: u64 = sizes.sum();
    assert!(size < 44 << 20, "{size} bytes");
    witness.assert_kept(members.get(0).node());
}
