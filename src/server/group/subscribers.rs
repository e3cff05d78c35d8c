//! Counts the subscribers at the other nodes.
//!
//! A client is subscribed at its node before it gets the reply. So of two clients that subscribe
//! and then count, at least one sees the other, whichever node leads. Some libraries build their
//! lock on that.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::node::ServerGroup;
use crate::raft::wire::{decode, encode};
use crate::server::keyspace::{SubscriberCounts, SubscriberQuery};

/// How long `PUBLISH` skips the count of a node that has failed to answer. That node still gets the
/// messages.
const SILENCE: Duration = Duration::from_secs(5);

/// A node that does not answer counts as one without subscribers.
pub(crate) async fn subscribers(
    group: &ServerGroup,
    query: SubscriberQuery,
) -> Vec<(Vec<u8>, usize)> {
    let may_skip = matches!(query, SubscriberQuery::Receivers(..));
    let is_silent = |node: &u64| {
        group
            .silent
            .lock()
            .get(node)
            .is_some_and(|since| since.elapsed() < SILENCE)
    };
    let nodes = group.addresses().into_iter().map(|(node, _)| node);
    let others = nodes.filter(|node| *node != group.node && !(may_skip && is_silent(node)));
    let answers = others.map(async |node| {
        let ask = async {
            loop {
                let answer = group.ask(node, encode(&query)).await;
                // A lock may rest on the count, so a connection that was only reset must not hide a
                // subscriber.
                let is_away = group.contacts.offline_for(node) > group.timing.contact();
                if answer.is_ok() || may_skip || is_away {
                    return answer
                        .ok()
                        .and_then(|bytes| decode::<SubscriberCounts>(&bytes).ok());
                }
            }
        };
        let counts = timeout(group.timing.contact(), ask).await.ok().flatten();
        if counts.is_none() {
            group.silent.lock().insert(node, Instant::now());
        }
        counts.unwrap_or_default()
    });
    let answers: Vec<_> = answers.collect();
    join_all(answers).await.into_iter().flatten().collect()
}
