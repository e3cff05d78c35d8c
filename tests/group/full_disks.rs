//! Members on small volumes. It needs root, or user namespaces.

use std::path::Path;
use std::process::Command;
use std::{env, fs, thread};

use tenure::node::Node;
use tenure::node::group::GroupError;
use tenure::{AcquireError, Lease};
use tenure_test_support::timeout::eventually;

use crate::members::{Members, Witness};
use crate::{LONG, long_key};

/// Runs the current test again in a process whose mounts no other one sees.
fn with_own_mounts(body: impl FnOnce()) {
    const INSIDE: &str = "TENURE_TEST_OWN_MOUNTS";
    if env::var_os(INSIDE).is_some() {
        return body();
    }
    // The test's own directories stay behind, since they have mount points.
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount"]);
    command.arg(env::current_exe().unwrap());
    command.args(["--exact", thread::current().name().unwrap()]);
    command.arg("--include-ignored");
    command.env(INSIDE, "1").env("TMPDIR", folder.path());
    let output = command.output().expect("unshare is there");
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(out.contains("ok. 1 passed"), "{out}{errors}");
}

fn mount(path: &Path, options: &str) {
    fs::create_dir_all(path).unwrap();
    let mut command = Command::new("mount");
    command.args([
        "--options-mode",
        "ignore",
        "-t",
        "tmpfs",
        "-o",
        options,
        "tmpfs",
    ]);
    assert!(command.arg(path).status().unwrap().success());
}

fn on_volumes(mebibytes: &[u64]) -> Members {
    let members = Members::new(mebibytes.len());
    for (host, size) in mebibytes.iter().enumerate() {
        mount(&members.directory(host), &format!("size={size}m"));
    }
    members.found()
}

fn lock_until_full(client: &Node) -> Vec<Lease<'_>> {
    let mut leases = vec![];
    loop {
        match client.try_acquire(long_key(leases.len()), 1, LONG) {
            Ok(lease) => leases.push(lease),
            Err(AcquireError::DiskFull) => return leases,
            Err(error) => panic!("after {} locks: {error}", leases.len()),
        }
    }
}

#[track_caller]
fn await_notice(members: &Members) {
    eventually("the check's notice", || {
        matches!(members.get(0).check(), Err(GroupError::DiskFull))
    });
}

#[track_caller]
fn await_room(members: &Members, client: &Node) {
    eventually("room", || client.try_acquire("new", 1, LONG).is_ok());
    for host in &members.peers {
        eventually("its check", || members.get(*host).check().is_ok());
    }
}

#[test]
fn full_disks_refuse_new_locks_and_have_room_again_when_the_old_ones_are_released() {
    with_own_mounts(|| {
        for count in [1, 3] {
            let mut members = on_volumes(&vec![20; count]);
            let client = members.client();
            let witness = Witness::take(&client, "a");
            let leases = lock_until_full(&client);
            assert!(leases.len() > 20, "{}", leases.len());
            await_notice(&members);
            for lease in &leases {
                lease.renew(LONG).unwrap();
            }
            members.crash_all();
            members.start_all();
            for lease in leases {
                lease.release().unwrap();
            }
            await_room(&members, &client);
            witness.assert_kept(&client);
        }
    });
}

#[test]
fn a_disk_that_another_program_has_filled_loses_nothing() {
    with_own_mounts(|| {
        let members = on_volumes(&[24]);
        let (client, own) = (members.client(), members.get(0).node());
        let witness = Witness::take(&client, "a");
        let ballast = members.directory(0).join("ballast");
        fs::write(&ballast, vec![1; 24 << 20]).unwrap_err();
        let leases = lock_until_full(own);
        for lease in leases.iter().cycle().take(300) {
            lease.renew(LONG).unwrap();
        }
        fs::remove_file(ballast).unwrap();
        await_room(&members, &client);
        witness.assert_kept(&client);
        for one in leases {
            one.release().unwrap();
        }
    });
}

#[test]
#[ignore = "slow: `bash .ci/long group`"]
fn one_full_disk_of_three_stops_nothing_and_its_member_catches_up_when_it_has_room() {
    with_own_mounts(|| {
        let mut members = on_volumes(&[16, 200, 200]);
        members.elect(0);
        let client = members.client();
        let mut leases = vec![];
        // They are more than the small disk holds.
        for number in 0..300 {
            eventually("a grant", || {
                match client.try_acquire(long_key(number), 1, LONG) {
                    Ok(lease) => leases.push(lease),
                    // Its member may refuse a few before it has handed over.
                    Err(error) => assert_eq!(error, AcquireError::DiskFull),
                }
                leases.len() > number
            });
        }
        await_notice(&members);
        mount(&members.directory(0), "remount,size=200m");
        await_room(&members, &client);
        members.crash(1);
        members.elect(0);
        for one in leases {
            one.release().unwrap();
        }
    });
}
