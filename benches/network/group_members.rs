//! The processes of a group: this program, with [`MEMBER`] set. All options are the defaults.

use std::process::{self, Child, Command, Stdio};
use std::{env, fs, io};

use tempfile::TempDir;
use tenure::node::group::{Admin, Group};
use tenure::node::network::Client;
use tenure_test_support::servers::free_port;

use crate::members::{connect, network, next_line, node};

/// The member's address. Its arguments are the peers, and its directory is the working one.
const MEMBER: &str = "TENURE_BENCH_GROUP_MEMBER";
const NAME: &str = "bench";

/// Joins, and prints a line. It shuts down when its input ends.
pub(crate) fn run_if_child() {
    let Ok(address) = env::var(MEMBER) else {
        return;
    };
    let group = Group::builder(node(NAME), ".", address).peers(env::args().skip(1));
    let member = group.join(&network()).wait().expect("the member joins");
    println!("ready");
    io::stdin().lines().for_each(drop);
    member.shutdown().wait().expect("the member shuts down");
    process::exit(0)
}

pub(crate) struct Members {
    addresses: [String; 3],
    pub(crate) processes: Vec<Child>,
    directory: TempDir,
}

impl Members {
    pub(crate) fn start() -> Self {
        let mut members = Self {
            addresses: [(); 3].map(|()| format!("127.0.0.1:{}", free_port())),
            processes: vec![],
            directory: tempfile::tempdir().expect("a directory"),
        };
        Group::found(members.directory.path().join("0")).expect("the group is new");
        members.processes = (0..3).map(|number| members.spawn(number)).collect();
        for process in &mut members.processes {
            next_line(process);
        }
        members
    }

    fn spawn(&self, number: usize) -> Child {
        let directory = self.directory.path().join(number.to_string());
        fs::create_dir_all(&directory).expect("a directory");
        Command::new(env::current_exe().expect("this program"))
            .env(MEMBER, &self.addresses[number])
            .args(&self.addresses)
            .current_dir(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a process")
    }

    pub(crate) fn kill(&mut self, number: usize) {
        _ = self.processes[number].kill();
        _ = self.processes[number].wait();
    }

    /// Kills a member, and starts it again. It is not ready yet.
    pub(crate) fn restart(&mut self, number: usize) {
        self.kill(number);
        self.processes[number] = self.spawn(number);
    }

    /// The same with an empty directory. Returns when it has caught up, and votes.
    pub(crate) fn replace(&mut self, number: usize) {
        self.kill(number);
        fs::remove_dir_all(self.directory.path().join(number.to_string())).expect("its files");
        self.restart(number);
        next_line(&mut self.processes[number]);
    }

    pub(crate) fn leader(&self) -> usize {
        let admin = Admin::new(&network(), &self.addresses).expect("addresses");
        let leader = admin.status().wait().expect("an answer").leader;
        let number = self
            .addresses
            .iter()
            .position(|own| Some(own) == leader.as_ref());
        number.expect("a member leads")
    }

    pub(crate) fn ids(&self) -> Vec<u32> {
        self.processes.iter().map(Child::id).collect()
    }

    pub(crate) fn client(&self) -> Client {
        connect(NAME, &self.addresses[0])
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        for number in 0..self.processes.len() {
            self.kill(number);
        }
    }
}
