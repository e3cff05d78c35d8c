//! The replies in which a server names other nodes.

use redis_protocol::resp2::types::OwnedFrame as Frame;

use super::options::Endpoint;

/// Unlike `CLUSTER SLOTS`, it lists the nodes during an election too, and marks the node that
/// replies.
pub(super) const REQUEST: &[&[u8]] = &[b"CLUSTER", b"NODES"];
/// Part of a single server's error reply to [`REQUEST`].
pub(super) const SINGLE_SERVER: &str = "cluster support disabled";

/// A node of a group or cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) endpoint: Endpoint,
    /// It is the node that has replied. The client may know it by another address.
    pub(crate) is_connected: bool,
    /// It is in a group, and not the leader.
    pub(crate) is_follower: bool,
    /// The first and last hash slot of each range that it serves.
    pub(crate) slots: Vec<(usize, usize)>,
}

/// Reads the reply to [`REQUEST`]. An error reply names no node.
pub(super) fn parse(reply: &Frame) -> Vec<Node> {
    let Frame::BulkString(lines) = reply else {
        return vec![];
    };
    let lines = String::from_utf8_lossy(lines);
    lines.lines().filter_map(parse_line).collect()
}

/// `ID HOST:PORT@PORT FLAGS`, five more words, and ranges of slots.
fn parse_line(line: &str) -> Option<Node> {
    let mut words = line.split(' ').skip(1);
    let address = words.next()?.split('@').next()?;
    let flags = words.next()?;
    let range = |word: &str| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        Some((first.parse().ok()?, last.parse().ok()?))
    };
    Some(Node {
        endpoint: Endpoint::announced(address)?,
        is_connected: flags.contains("myself"),
        is_follower: flags.contains("slave"),
        slots: words.skip(5).filter_map(range).collect(),
    })
}

/// The node to which an error reply redirects.
pub(super) fn redirect(error: &str) -> Option<Endpoint> {
    match error.split(' ').collect::<Vec<_>>()[..] {
        ["MOVED" | "ASK", _slot, address] => Endpoint::announced(address),
        _ => None,
    }
}
