//! What an answer says about the places of shards.

use super::NodeServer;
use crate::engine::Engine;
use crate::engine::seam::coordination::TargetPlace;
use crate::node::wire::link::FrameHead;
use crate::node::wire::{AnnouncedRoutes, Borders, MOST_BYTES, MOST_ITEMS};
use crate::routing::Span;
use crate::types::SharedSort;

impl NodeServer {
    /// All routes if a frame was meant for another node, or has an address that is not here.
    #[inline]
    pub(super) fn routes_for(
        &self,
        engine: &Engine,
        head: &FrameHead<'_>,
    ) -> Option<Box<AnnouncedRoutes>> {
        let is_expected = head.expected.is_some_and(|own| own.node == engine.origin);
        let Some(position) = head.place.as_ref().map(TargetPlace::start) else {
            return (!is_expected).then(|| Box::new(self.all_routes(engine, &[0; 4])));
        };
        let is_here = self.holders.shard_at(position).is_some();
        if !is_here {
            self.logs.note_misrouted_call(position);
        }
        if !is_expected || !is_here {
            return Some(Box::new(self.all_routes(engine, position)));
        }
        (head.asks_leader && !self.logs.is_empty()).then(|| {
            Box::new(AnnouncedRoutes {
                serves: vec![],
                leaders: self.logs.leaders_in(&self.routing.span_at(position)),
                wants_names: engine.keeps_told_names() || engine.table.labels_all(),
            })
        })
    }

    /// Makes sure that the answer to a request for a position that is not here has all routes.
    #[cold]
    pub(super) fn add_all_routes(
        &self,
        engine: &Engine,
        position: &[u8],
        routes: &mut Option<Box<AnnouncedRoutes>>,
    ) {
        self.logs.note_misrouted_call(position);
        if routes
            .as_ref()
            .is_none_or(|routes| routes.serves.is_empty())
        {
            *routes = Some(Box::new(self.all_routes(engine, position)));
        }
    }

    #[cold]
    fn all_routes(&self, engine: &Engine, position: &[u8]) -> AnnouncedRoutes {
        let leaders = self.logs.leaders_in(&self.routing.whole());
        AnnouncedRoutes {
            serves: self.spans_from(position),
            leaders: fitting(leaders, position, |entry| &entry.0),
            wants_names: engine.keeps_told_names() || engine.table.labels_all(),
        }
    }

    /// This node's spans, from that position on.
    fn spans_from(&self, position: &[u8]) -> Vec<Span> {
        let mut spans: Vec<Span> = vec![];
        for shard in self.holders.shards_in(&self.routing.whole()) {
            if let Some(last) = spans.last_mut()
                && let Some(joined) = last.join(&shard.span)
            {
                *last = joined;
            } else {
                spans.push(shard.span.clone());
            }
        }
        fitting(spans, position, |span| span)
    }

    /// The borders of shards within a range, from the `first` on, as far as this node knows them
    /// and they fit into `room` bytes.
    pub(super) fn borders(&self, range: &Span, first: &[u8], room: &mut usize) -> Borders {
        let mut borders = vec![first.into()];
        let Some((_, rest)) = range.split_at(first).filter(|_| *room > 0) else {
            return borders.into();
        };
        let own = self.holders.shards_in(&rest);
        let logged = self.logs.leaders_in(&rest);
        let spans = own
            .iter()
            .map(|shard| &shard.span)
            .chain(logged.iter().map(|entry| &entry.0));
        let mut known: Vec<_> = spans.flat_map(|span| [span.start(), span.end()]).collect();
        known.retain(|&border| border > first && rest.has(border));
        known.order();
        known.dedup();
        for border in known.into_iter().take(MOST_ITEMS - 1) {
            *room = room.saturating_sub(border.len() + 2);
            if *room == 0 {
                break;
            }
            borders.push(border.into());
        }
        borders.into()
    }
}

/// As many entries as fit into a reply, from that position on and then around.
fn fitting<T>(mut entries: Vec<T>, position: &[u8], span_of: fn(&T) -> &Span) -> Vec<T> {
    let behind = entries.partition_point(|entry| span_of(entry).start() <= position);
    entries.rotate_left(behind.saturating_sub(1));
    let mut bytes = 0;
    let mut count = 0;
    for entry in entries.iter().take(MOST_ITEMS) {
        let span = span_of(entry);
        bytes += span.start().len() + span.end().len();
        if bytes > MOST_BYTES {
            break;
        }
        count += 1;
    }
    entries.truncate(count);
    entries
}
