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
    /// Answers the caller if the key is served, or never will be. Returns whether the caller waits on.
    pub(super) fn goes_on(
        &self,
        routes: &Routes,
        max_epoch: u64,
        can_serve: impl Fn(SessionId) -> bool,
    ) -> bool {
        let map = routes.map();
        let answer = match map.shards.find(&self.span) {
            None => Err(ClusterError::NoSuchShard {
                span: self.span.clone(),
            }),
            Some(record) if map.is_spent(record, max_epoch) => Err(ClusterError::OutOfEpochs {
                span: record.span.clone(),
            }),
            Some(record) if map.is_open(record) && can_serve(record.owner) => {
                Ok(routes.route(record))
            }
            Some(_) => return true,
        };
        self.reply.send(answer);
        false
    }
}
