//! The processes of members, each with a disk and links that can fail.

use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::process::{self, Child, Command, Stdio};
use std::{env, thread};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tenure::node::group::{Admin, Group};
use tenure_test_support::proxy::Proxy;
use tenure_test_support::timeout::eventually;

use super::disk::Disk;
use crate::{free_address, network, node};

/// The member's address, the one that it binds, its peers, and its directory.
const MEMBER: &str = "TENURE_TEST_MEMBER";
/// Three members and a spare.
pub(super) const HOSTS: usize = 4;
/// The side of a link from which the clients and the operator come.
pub(super) const CALLERS: usize = HOSTS;

pub(super) fn run_if_member() {
    let Ok(member) = env::var(MEMBER) else { return };
    let [address, bound, peers, directory] = member.splitn(4, ' ').collect::<Vec<_>>()[..] else {
        panic!("{MEMBER} has four parts");
    };
    thread::spawn(|| {
        _ = io::stdin().read_line(&mut String::new());
        process::exit(0)
    });
    let group = Group::builder(node(), directory, address).peers(peers.split(','));
    let joined = group.join(&network().bind(bound.parse().unwrap())).wait();
    let member = joined.unwrap();
    println!("\n{MEMBER}");
    panic!("{address} has stopped: {:?}", member.stopped().wait());
}

pub(super) struct Host {
    pub(super) address: String,
    pub(super) disk: Disk,
    bound: String,
    /// The links to this host: from each host, and from the [`CALLERS`].
    links: Vec<Proxy>,
    child: Option<Child>,
    has_joined: bool,
}

/// The last byte of the address that `links.c` makes that side connect to.
fn side(from: usize) -> usize {
    if from == CALLERS { 1 } else { from + 2 }
}

impl Host {
    fn new(folder: PathBuf) -> Self {
        let (address, bound) = (free_address(), free_address());
        let link = |from| {
            let proxy = Proxy::at(&address.replace(".1:", &format!(".{}:", side(from))));
            proxy.lead_to(bound.parse().unwrap());
            proxy
        };
        Self {
            links: (0..=HOSTS).map(link).collect(),
            disk: Disk::new(folder),
            address,
            bound,
            child: None,
            has_joined: false,
        }
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.child.as_ref().unwrap()), signal).unwrap();
    }

    #[track_caller]
    pub(super) fn kill(&mut self) {
        self.signal(Signal::KILL);
        let status = self.child.take().unwrap().wait().unwrap();
        assert_eq!(status.code(), None, "{} has exited", self.address);
    }

    /// For a member that was removed. It may have noticed that, and exited.
    pub(super) fn discard(&mut self) {
        if let Some(mut child) = self.child.take() {
            _ = child.kill();
            _ = child.wait();
        }
        self.disk.wipe();
    }

    fn await_join(&mut self) {
        if !std::mem::replace(&mut self.has_joined, true) {
            let output = self.child.as_mut().unwrap().stdout.as_mut().unwrap();
            let mut lines = BufReader::new(output).lines();
            let has_joined = lines.any(|line| line.unwrap() == MEMBER);
            assert!(has_joined, "{} has not joined", self.address);
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.discard();
    }
}

pub(super) struct Hosts {
    pub(super) all: Vec<Host>,
    /// The hosts that are in the group.
    pub(super) members: Vec<usize>,
    pub(super) admin: Admin,
    folder: TempDir,
}

impl Hosts {
    /// A group on the first three.
    pub(super) fn found() -> Self {
        // The usual temporary directory may forbid libraries.
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut compiler = Command::new("cc");
        compiler.current_dir(env!("CARGO_MANIFEST_DIR"));
        compiler.args(["-O2", "-shared", "-fPIC", "-o"]);
        compiler.arg(folder.path().join("faults.so"));
        compiler.arg("tests/lock_server_faults/shim/shim.c");
        compiler.arg("tests/group/chaos/links.c");
        assert!(compiler.status().unwrap().success());
        let all = (0..HOSTS).map(|host| Host::new(folder.path().join(host.to_string())));
        let all: Vec<_> = all.collect();
        Group::found(all[0].disk.data()).unwrap();
        let mut hosts = Self {
            admin: Admin::new(&network(), all.iter().map(|host| &host.address)).unwrap(),
            all,
            members: vec![0, 1, 2],
            folder,
        };
        hosts.heal();
        hosts
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        let address = |host: &usize| self.all[*host].address.clone();
        self.members.iter().map(address).collect()
    }

    pub(super) fn start(&mut self, number: usize) {
        let peers = self.addresses().join(",");
        let host = &mut self.all[number];
        let data = host.disk.data();
        let member = format!("{} {} {peers} {}", host.address, host.bound, data.display());
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args([thread::current().name().unwrap(), "--exact", "--nocapture"])
            .env(MEMBER, member)
            .env("LD_PRELOAD", self.folder.path().join("faults.so"))
            .env("TENURE_TEST_SIDE", side(number).to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        host.disk.attach(&mut command);
        assert!(host.child.replace(command.spawn().unwrap()).is_none());
        host.has_joined = false;
    }

    /// The connections that one side has made to a host pass nothing on.
    pub(super) fn cut(&self, from: usize, to: usize) {
        self.all[to].links[from].set_cut_off(true);
    }

    /// All that a host sends is lost, and it still hears the requests of the others.
    pub(super) fn mute(&self, host: usize) {
        for other in (0..HOSTS).filter(|other| *other != host) {
            self.cut(host, other);
            self.all[host].links[other].hold_answers(true);
        }
    }

    /// Mends all links, starts all members, and waits until they vote.
    pub(super) fn heal(&mut self) {
        for link in self.all.iter().flat_map(|host| &host.links) {
            link.set_cut_off(false);
            link.hold_answers(false);
        }
        for number in self.members.clone() {
            if self.all[number].child.is_none() {
                self.start(number);
            }
        }
        for number in &self.members {
            self.all[*number].await_join();
        }
        crate::await_voters(&self.admin, &self.addresses());
    }

    pub(super) fn leader(&self) -> usize {
        let mut found = None;
        eventually("a leader", || {
            let leader = self.admin.status().wait().unwrap().leader;
            found = (0..HOSTS).find(|host| Some(&self.all[*host].address) == leader.as_ref());
            found.is_some()
        });
        found.unwrap()
    }
}
