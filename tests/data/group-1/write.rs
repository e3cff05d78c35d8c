//! Writes the files of this directory: the directory of a member alone in format 1, and its tokens.
//! Its log has the pieces of a snapshot, a skip, and later entries.
//!
//! ```console
//! $ cp tests/data/group-1/write.rs examples/write.rs
//! $ cargo run --features group --example write -- written
//! $ tar -czf written/member.tar.gz -C written --exclude reserve --owner 0 --group 0 member
//! ```
//!
//! A later format gets a directory and a program of its own; these files stay as they are.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs, thread};

use serde_json::json;
use tenure::Mode;
use tenure::node::group::Group;
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};

const TTL: Duration = Duration::from_hours(24);

fn main() -> Result<(), Box<dyn Error>> {
    let folder = PathBuf::from(env::args().nth(1).ok_or("name a directory")?);
    let directory = folder.join("member");
    let join = || {
        let node = Node::builder("bank", Routing::Ranges);
        let group = Group::builder(node, &directory, "127.84.69.1:14001");
        group.join(&Network::new(Security::none())).wait()
    };
    Group::found(&directory)?;
    let member = join()?;
    let node = member.node();
    let early = node.try_acquire("early", 1, TTL)?.detach();
    let shared = node.acquire("shared", 2, TTL).shared().wait()?.detach();
    let ended = node.try_acquire("ended", 3, TTL)?.detach();
    for _ in 0..150 {
        let mut transaction = node.transaction(4, TTL);
        let keys = (0..8).map(|key| (format!("{key:-<4000}"), Mode::Exclusive));
        transaction.lock_all(keys).wait()?;
        transaction.prepare()?;
        transaction.commit()?;
    }
    // The entries before the snapshot are deleted in the background.
    thread::sleep(Duration::from_secs(3));
    node.release("ended", ended)?;
    member.shutdown().wait()?;

    fs::write(directory.join("log/skip"), "")?;
    let member = join()?;
    let late = member.node().try_acquire("late", 5, TTL)?.detach();
    let last = member.node().try_acquire("last", 6, TTL)?;
    let tokens = json!({
        "held": [["early", 1, early], ["shared", 2, shared], ["late", 5, late]],
        "last": last.token(),
    });
    last.release()?;
    member.shutdown().wait()?;
    Ok(fs::write(folder.join("tokens.json"), format!("{tokens}\n"))?)
}
