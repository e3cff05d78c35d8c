//! The part of the set-up that needs the feature `node`.

use std::time::Duration;

use tenure::node::{Export, Node, Routing, Span};
use tenure::{Builder, LockManager};

use super::{COORDINATED, less_drift};

/// The manager of a coordinating node. It has three shards, so that one `advance` serves all.
/// No other node has a clock.
pub(super) fn coordinating(locks: Builder) -> LockManager {
    let node = Node::builder("tests", Routing::Hashed { slots: 3 }).locks(locks);
    let node = node
        .coordinating()
        .clock_drift(0.0)
        .build()
        .expect("a node has these options");
    for slot in 0..3 {
        node.open(slot..slot + 1, 1).unwrap();
    }
    println!("{COORDINATED}");
    LockManager::clone(&node)
}

/// Moves a shard by way of its bytes.
pub fn move_shard(from: &Node, to: &Node, span: impl Into<Span>, epoch: u64) {
    let span = &span.into();
    from.freeze(span).unwrap();
    let export = from.export(span, epoch).unwrap();
    let read = Export::from_bytes(&export.to_bytes()).unwrap();
    assert_eq!(read, export);
    to.import(&read, epoch).unwrap();
    from.close(span).unwrap();
}

/// The deadline that this node promises now for that time on another node's clock.
pub fn promised(node: &Node, time: Duration) -> tenure::Timestamp {
    node.now().saturating_add(less_drift(time))
}
