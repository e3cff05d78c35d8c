//! The state of a group as one node sees it, for operators.

use std::fmt::Write;

use super::node::ServerGroup;

/// In the form of `INFO`.
pub(crate) fn status(group: &ServerGroup) -> String {
    let status = group.status();
    let mut text = format!(
        "group:{}\r\nrole:{}\r\nleader:{}\r\nterm:{}\r\nlast_entry:{}\r\napplied_entry:{}\r\nversion:{}\r\n\
         round_trip_ms:{}\r\nsync_ms:{}\r\n",
        status.name,
        status.role,
        status.leader.unwrap_or_default(),
        status.term,
        status.last_entry,
        status.applied_entry,
        env!("CARGO_PKG_VERSION"),
        status.round_trip.as_millis(),
        status.sync_time.as_millis(),
    );
    for (number, node) in status.members.into_iter().enumerate() {
        let [voter, online] = [node.is_voter, node.is_online()].map(u8::from);
        let _ = write!(
            text,
            "node{number}:address={},voter={voter},online={online}",
            node.address
        );
        if let Some(lag) = node.lag {
            let _ = write!(text, ",lag={lag}");
        }
        if let Some(version) = node.version {
            let _ = write!(text, ",version={version}");
        }
        text.push_str("\r\n");
    }
    if let Some(obstacle) = status.waiting {
        let _ = write!(text, "waiting:{obstacle}\r\n");
    }
    text
}
