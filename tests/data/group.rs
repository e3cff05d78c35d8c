//! The directory of a group's member. In real time.

use std::fs;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tenure::node::group::{Group, GroupBuilder};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};
use tenure::{FencingToken, Mode};

use crate::{json, path};

/// The one that the log has.
const ADDRESS: &str = "127.84.69.1:14001";
const TTL: Duration = Duration::from_secs(60);

fn unpack() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(path("group-1/member.tar.gz"));
    assert!(tar.current_dir(&folder).status().unwrap().success());
    folder
}

fn builder(folder: &TempDir) -> GroupBuilder {
    let node = Node::builder("bank", Routing::Ranges);
    Group::builder(node, folder.path().join("member"), ADDRESS)
}

#[test]
fn a_member_of_format_1_has_its_locks_and_tokens_and_can_be_recovered() {
    let network = Network::new(Security::none());
    let mut stored = json("group-1/tokens.json");
    let held: Vec<(String, u64, FencingToken)> =
        serde_json::from_value(stored["held"].take()).unwrap();
    let last: FencingToken = serde_json::from_value(stored["last"].take()).unwrap();

    let folder = unpack();
    // Otherwise it counts as a copy.
    fs::remove_file(folder.path().join("member/log/origin")).unwrap();
    let member = builder(&folder).join(&network).wait().unwrap();
    for (key, owner, token) in held {
        let holder = member.node().local_holder(&key).unwrap().expect(&key);
        assert_eq!((holder.owner, holder.token), (owner.into(), token));
        assert_eq!(holder.mode == Mode::Shared, key == "shared");
    }
    for key in ["ended", "last"] {
        assert!(member.node().try_acquire(key, 9, TTL).unwrap().token() > last);
    }
    member.shutdown().wait().unwrap();

    let folder = unpack();
    let recovery = builder(&folder).recover(&network, Duration::ZERO);
    recovery.wait().unwrap();
    let member = builder(&folder).join(&network).wait().unwrap();
    assert!(member.node().try_acquire("early", 9, TTL).unwrap().token() > last);
}
