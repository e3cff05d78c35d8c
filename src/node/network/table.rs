//! Which connection gets a call.
//!
//! Each listener announces its own shards with their epochs. A call goes to the connected node that
//! claims its key with the highest epoch. So a paused or deposed owner loses its calls as soon as
//! its successor serves, and no node needs to know the shards of the others.

use std::sync::Arc;

use super::connection::FrameSender;
use super::control::ListenerNews;
use crate::routing::Span;

/// The nodes that can be called now. It never changes.
#[derive(Default)]
pub(super) struct CallTable(pub(super) Vec<CallTarget>);

#[derive(Clone)]
pub(super) struct CallTarget {
    /// The address that its listener was given.
    pub(super) name: Arc<str>,
    pub(super) news: Arc<ListenerNews>,
    /// `None` for the node itself.
    pub(super) outlet: Option<Arc<FrameSender>>,
}

impl CallTable {
    /// Takes a search for each node.
    pub(super) fn claimant(&self, position: &[u8]) -> Option<&CallTarget> {
        let claims = self.0.iter().filter_map(|target| {
            let (_, epoch) = target.news.claims.find(position)?;
            Some((target, *epoch))
        });
        Some(claims.max_by_key(|(_, epoch)| *epoch)?.0)
    }

    /// All claims, each with the index of its node.
    pub(super) fn places(&self) -> Vec<(Span, u64)> {
        let mut places = vec![];
        for (index, target) in (0..).zip(&self.0) {
            places.extend(
                target
                    .news
                    .claims
                    .iter()
                    .map(|(span, _)| (span.clone(), index)),
            );
        }
        places
    }

    pub(super) fn in_turn(&self, turn: usize) -> Option<&CallTarget> {
        self.0.get(turn.checked_rem(self.0.len())?)
    }
}
