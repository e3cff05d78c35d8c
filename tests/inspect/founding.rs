//! `tenure cluster found`, and the README's example of a cluster after it; in real time.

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

#[cfg(feature = "cluster")]
mod readme {
    use std::env;
    use std::process::Command;

    use tenure_test_support::servers::Etcd;

    use super::tenure;

    mod program {
        include!("readme/member.rs");

        pub(super) fn run() {
            main().unwrap_or_else(|error| panic!("{error}"));
        }
    }

    const README: &str = include_str!("../../README.md");
    const IS_CHILD: &str = "TENURE_TEST_README";

    #[test]
    fn its_cluster_runs_on_etcd_after_its_founding_and_not_before() {
        if env::var_os(IS_CHILD).is_some() {
            return program::run();
        }
        let example = format!("```rust,no_run\n{}```", include_str!("readme/member.rs"));
        assert!(README.contains(&example), "copy it to readme/member.rs");

        let etcd = Etcd::start();
        let run = || {
            let test = std::thread::current().name().unwrap().to_owned();
            let mut child = Command::new(env::current_exe().unwrap());
            child.args([&test, "--exact", "--nocapture"]);
            child.env(IS_CHILD, "1").env("ETCD", etcd.endpoint());
            child.env("SECRET", format!("{:032x}", fastrand::u128(..)));
            child.env("ADDRESS", "127.0.0.1:0").output().unwrap()
        };
        let refused = String::from_utf8(run().stderr).unwrap();
        assert!(refused.contains("tenure cluster found"), "{refused}");

        let mut lines = README.lines();
        let founding = lines.find_map(|line| line.strip_prefix("$ tenure "));
        let address = etcd.endpoint().replace("http://", "");
        let founding = founding.unwrap().replace("127.0.0.1:2379", &address);
        assert!(founding.contains(&address), "{founding}");
        let founded = tenure(&founding.split(' ').collect::<Vec<_>>());
        assert!(founded.status.success(), "{founded:?}");

        let [first, second] = [run(), run()].map(|output| {
            assert!(output.status.success(), "{output:?}");
            let printed = String::from_utf8(output.stdout).unwrap();
            let (_, rest) = printed.split_once("token ").unwrap();
            rest.lines().next().unwrap().parse::<u64>().unwrap()
        });
        assert!(second > first, "I2");
    }
}
