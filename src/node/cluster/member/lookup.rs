//! A caller that waits until a key is served.
//!
//! A departing shard is served until its batch is frozen (`pacing.rs`), and only its owner knows
//! when that is. Another member waits until the owner has handed over a batch. If the shard was not
//! in it, the caller gets the owner's address. So a caller neither waits for the whole spread, nor
//! asks a frozen shard over and over.

use crate::node::cluster::map::Map;
use crate::node::cluster::map::record::{MapRecord, ShardPhase};
use crate::node::cluster::pending::PendingReply;
use crate::node::cluster::{ClusterError, Route, Routes, SessionId};
use crate::node::{Node, ShardState, Span};

pub(crate) struct RouteLookup {
    /// The smallest span with the key.
    span: Span,
    pub(super) reply: PendingReply<Route>,
    /// The number of the owner's shards when the key's shard was last seen departing.
    owner_shards: Option<usize>,
}

impl RouteLookup {
    pub(crate) fn new(span: Span, reply: PendingReply<Route>) -> Self {
        Self {
            span,
            reply,
            owner_shards: None,
        }
    }

    /// Answers the caller if the key is served, or never will be. Returns whether the caller keeps
    /// waiting.
    pub(super) fn keeps_waiting(
        &mut self,
        routes: &Routes,
        node: &Node,
        sessions: &[SessionId],
    ) -> bool {
        let map = routes.map();
        let answer = match map.shards.find(&self.span) {
            None => Err(ClusterError::NoSuchShard {
                span: self.span.clone(),
            }),
            Some(record) if map.is_exhausted(record, node.last_epoch()) => {
                Err(ClusterError::OutOfEpochs {
                    span: record.span.clone(),
                })
            }
            Some(record) if self.is_open(map, record, node) && sessions.contains(&record.owner) => {
                match routes.route(record) {
                    Route { address: None, .. } => return true,
                    route => Ok(route),
                }
            }
            Some(_) => return true,
        };
        self.reply.send(answer);
        false
    }

    /// Whether the owner serves the shard, as far as this member can tell.
    fn is_open(&mut self, map: &Map, record: &MapRecord, node: &Node) -> bool {
        let earlier = self.owner_shards.take();
        if !matches!(record.phase, ShardPhase::Departing(_)) {
            return map.is_open(record);
        }
        if let Some(own) = node.shard(&record.span).info()
            && own.state != ShardState::Closed
        {
            return own.state == ShardState::Open;
        }
        let count = map.shards.count_of(record.owner);
        debug_assert!(count > 0, "the record is of another map");
        self.owner_shards = Some(count);
        earlier.is_some_and(|earlier| count < earlier)
    }
}
