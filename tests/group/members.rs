//! Members in the test's process, each with an address and a directory.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tenure::FencingToken;
use tenure::node::Node;
use tenure::node::group::{Admin, Group, GroupBuilder, GroupError, Role};
use tenure::node::network::{Client, Network, Pending};
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::{LONG, await_voters, free_address, holder, network, node};

/// No test has more hosts.
const HOSTS: usize = 6;

pub(crate) struct Members {
    running: [Option<Group>; HOSTS],
    pub(crate) addresses: [String; HOSTS],
    /// The hosts that are given as peers.
    pub(crate) peers: Vec<usize>,
    pub(crate) network: Network,
    folder: TempDir,
}

impl Members {
    /// None of them runs yet.
    pub(crate) fn new(count: usize) -> Self {
        Self {
            running: Default::default(),
            addresses: std::array::from_fn(|_| free_address()),
            peers: (0..count).collect(),
            network: network().patience(TIMEOUT).connect_timeout(TIMEOUT),
            folder: tempfile::tempdir().unwrap(),
        }
    }

    pub(crate) fn founded(count: usize) -> Self {
        Self::new(count).found()
    }

    pub(crate) fn found(mut self) -> Self {
        Group::found(self.directory(0)).unwrap();
        self.start_all();
        self
    }

    pub(crate) fn directory(&self, host: usize) -> PathBuf {
        self.folder.path().join(host.to_string())
    }

    fn peer_addresses(&self) -> Vec<String> {
        let address = |host: &usize| self.addresses[*host].clone();
        self.peers.iter().map(address).collect()
    }

    pub(crate) fn builder(&self, host: usize) -> GroupBuilder {
        let builder = Group::builder(node(), self.directory(host), &self.addresses[host]);
        builder.peers(self.peer_addresses())
    }

    pub(crate) fn join(&self, host: usize) -> Pending<Group, GroupError> {
        self.builder(host).join(&self.network)
    }

    #[track_caller]
    pub(crate) fn keep(&mut self, host: usize, joining: Pending<Group, GroupError>) {
        self.running[host] = Some(joining.wait().unwrap());
    }

    #[track_caller]
    pub(crate) fn start(&mut self, hosts: &[usize]) {
        let joining: Vec<_> = hosts.iter().map(|host| self.join(*host)).collect();
        for (host, joining) in hosts.iter().zip(joining) {
            self.keep(*host, joining);
        }
    }

    #[track_caller]
    pub(crate) fn start_all(&mut self) {
        self.start(&self.peers.clone());
        self.await_voters();
    }

    #[track_caller]
    pub(crate) fn await_voters(&self) {
        await_voters(&self.admin(), &self.peer_addresses());
    }

    pub(crate) fn get(&self, host: usize) -> &Group {
        self.running[host].as_ref().expect("it runs")
    }

    /// Returns when the directory is free.
    pub(crate) fn crash(&mut self, host: usize) {
        let stopped = self.get(host).stopped();
        self.running[host] = None;
        stopped.wait().unwrap();
    }

    pub(crate) fn crash_all(&mut self) {
        let running = std::mem::take(&mut self.running).into_iter().flatten();
        let stopped: Vec<_> = running.map(|member| member.stopped()).collect();
        for one in stopped {
            one.wait().unwrap();
        }
    }

    /// Returns that host.
    pub(crate) fn crash_leader(&mut self) -> usize {
        let leader = self.leader();
        self.crash(leader);
        leader
    }

    pub(crate) fn wipe(&self, host: usize) {
        fs::remove_dir_all(self.directory(host)).unwrap();
    }

    pub(crate) fn back_up(&self, host: usize) {
        copy(&self.directory(host), &self.backup(host));
    }

    pub(crate) fn restore(&self, host: usize) {
        self.wipe(host);
        copy(&self.backup(host), &self.directory(host));
    }

    fn backup(&self, host: usize) -> PathBuf {
        self.directory(host).with_extension("backup")
    }

    #[track_caller]
    pub(crate) fn leader(&self) -> usize {
        let leads = |member: &Group| member.status().role == Role::Leader;
        let mut leader = None;
        eventually("a leader", || {
            leader = (self.running.iter()).position(|member| member.as_ref().is_some_and(leads));
            leader.is_some()
        });
        leader.unwrap()
    }

    #[track_caller]
    pub(crate) fn elect(&self, host: usize) {
        let admin = self.admin();
        eventually("the hand-over", || {
            self.leader() == host || admin.hand_over(Some(&self.addresses[host])).wait().is_ok()
        });
    }

    /// A member compacts its log some time after the entries that have made it long.
    #[track_caller]
    pub(crate) fn await_compaction(&self, host: usize, beyond: u64) {
        eventually("a compaction", || {
            self.get(host).status().first_entry > beyond
        });
    }

    pub(crate) fn admin(&self) -> Admin {
        Admin::new(&self.network, self.peer_addresses()).unwrap()
    }

    pub(crate) fn client(&self) -> Client {
        let connecting = self.network.connect(node(), self.peer_addresses());
        connecting.wait().unwrap()
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

/// A key that stays held, and one that was released.
pub(crate) struct Witness {
    name: String,
    held: FencingToken,
    pub(crate) released: FencingToken,
}

impl Witness {
    #[track_caller]
    pub(crate) fn take(client: &Node, name: &str) -> Self {
        let held = client.try_acquire(name, 1, LONG).unwrap().detach();
        Self {
            name: name.to_owned(),
            held,
            released: lock_once(client, &format!("{name}, released")),
        }
    }

    /// Asserts that the lock is there, and that tokens still rise.
    #[track_caller]
    pub(crate) fn assert_kept(&self, client: &Node) {
        let holder = holder(client, &self.name);
        assert_eq!(holder.map(|holder| holder.token), Some(self.held));
        assert!(client.try_acquire(&self.name, 2, LONG).is_err());
        assert!(lock_once(client, &format!("{}, released", self.name)) > self.released);
    }

    /// Asserts that the key is free, and gets a higher token.
    #[track_caller]
    pub(crate) fn assert_ended(&self, client: &Node) {
        assert!(lock_once(client, &self.name) > self.held.max(self.released));
    }
}

#[track_caller]
pub(crate) fn lock_once(client: &Node, key: &str) -> FencingToken {
    // A crash may have lost the last release, which is not synced before its answer.
    if let Some(holder) = holder(client, key) {
        assert_eq!(holder.owner, 3.into(), "{key} is held");
        client.revoke(key).unwrap();
    }
    let lease = client.try_acquire(key, 3, LONG).unwrap();
    let token = lease.token();
    lease.release().unwrap();
    token
}

/// The errors of members that join together, and get no leader in a time that suffices for one.
#[track_caller]
pub(crate) fn refusals(members: &Members, hosts: &[usize]) -> Vec<GroupError> {
    let join = |host: &usize| {
        let builder = members.builder(*host).join_timeout(crate::SHORT);
        builder.join(&members.network)
    };
    let joining: Vec<_> = hosts.iter().map(join).collect();
    let errors = joining.into_iter().map(|one| one.wait().unwrap_err());
    errors.collect()
}
