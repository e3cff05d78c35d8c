//! A caller that waits until a key is served.

use super::pending::Reply;
use super::{ClusterError, Route, Routes, SessionId};
use crate::node::Span;

pub(super) struct Lookup {
    /// The smallest span with the key.
    pub(super) span: Span,
    pub(super) reply: Reply<Route>,
}

impl Lookup {
    /// Answers the caller if the key is served, or never will be. Returns whether the caller keeps
    /// waiting.
    pub(super) fn keeps_waiting(
        &self,
        routes: &Routes,
        max_epoch: u64,
        sessions: &[SessionId],
    ) -> bool {
        let map = routes.map();
        let answer = match map.shards.find(&self.span) {
            None => Err(ClusterError::NoSuchShard {
                span: self.span.clone(),
            }),
            Some(record) if map.is_exhausted(record, max_epoch) => Err(ClusterError::OutOfEpochs {
                span: record.span.clone(),
            }),
            Some(record) if map.is_open(record) && sessions.contains(&record.owner) => {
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
}
