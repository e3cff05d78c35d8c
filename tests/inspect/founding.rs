//! `tenure cluster found`, and the README's example of a group with its founding; in real time.

use std::process::{Command, Output};

use tenure::node::cluster::File;
use tenure_test_support::stores::{done, member};

fn tenure(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tenure"));
    command.args(arguments).output().unwrap()
}

#[track_caller]
fn assert_fails(output: &Output, reason: &str) {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains(reason), "{errors}");
}

#[test]
fn the_command_founds_a_cluster_in_a_directory_once() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    let found = || tenure(&["cluster", "found", "test", "--directory", path]);
    assert!(found().status.success());
    assert_fails(&found(), "has a cluster already");
    done(member(File::new(path), "a").join());
}

mod readme {
    use std::io::{BufRead, BufReader};
    use std::net::TcpListener;
    use std::path::Path;
    use std::process::{Child, Command, Stdio};
    use std::{env, thread};

    mod program {
        include!("readme/member.rs");

        pub(super) fn run() {
            main().unwrap_or_else(|error| panic!("{error}"));
        }
    }

    const README: &str = include_str!("../../README.md");
    const IS_CHILD: &str = "TENURE_TEST_README";

    /// Dropping it kills the process.
    struct Member(Child);

    impl Member {
        /// Its directory is `locks-1` for the first of the peers, as in the README.
        fn command(home: &Path, secret: &str, peers: &[String], number: usize) -> Command {
            let mut command = Command::new(env::current_exe().unwrap());
            command.args([thread::current().name().unwrap(), "--exact", "--nocapture"]);
            command.current_dir(home).stdout(Stdio::piped());
            command.env(IS_CHILD, "1").env("SECRET", secret);
            command.env("DATA", format!("locks-{}", number + 1));
            command.env("ADDRESS", &peers[number]);
            command.env("PEERS", peers.join(","));
            command
        }

        fn token(&mut self) -> u64 {
            let mut lines = BufReader::new(self.0.stdout.as_mut().unwrap()).lines();
            let token = lines.find_map(|line| line.unwrap().split_once("token ")?.1.parse().ok());
            token.expect("the member has ended without a lock")
        }
    }

    impl Drop for Member {
        fn drop(&mut self) {
            _ = self.0.kill();
            _ = self.0.wait();
        }
    }

    #[test]
    fn its_three_members_lock_after_the_founding_and_none_does_before() {
        if env::var_os(IS_CHILD).is_some() {
            return program::run();
        }
        let example = format!("```rust,no_run\n{}```", include_str!("readme/member.rs"));
        assert!(README.contains(&example), "copy it to readme/member.rs");

        let secret = format!("{:032x}", fastrand::u128(..));
        let ports = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let peers = ports.map(|port| port.local_addr().unwrap().to_string());

        let home = tempfile::tempdir().unwrap();
        let alone = Member::command(home.path(), &secret, &peers[..1], 0).output();
        let refused = String::from_utf8(alone.unwrap().stderr).unwrap();
        assert!(refused.contains("an empty file `found`"), "{refused}");

        let home = tempfile::tempdir().unwrap();
        let mut commands = README.lines().filter_map(|line| line.strip_prefix("$ "));
        let founding = commands.find(|line| line.contains("/found")).unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", founding]).current_dir(home.path());
        assert!(shell.status().unwrap().success());

        let start = |number| Member::command(home.path(), &secret, &peers, number).spawn();
        let mut members = [0, 1, 2].map(|number| Member(start(number).unwrap()));
        let [a, b, c] = members.each_mut().map(Member::token);
        assert!(a != b && b != c && a != c, "I2: {a}, {b}, {c}");
    }
}
