//! The end of a range that a move may have divided since its grant.
//!
//! A request goes to the shard at the start of its range, and only the reply names the further
//! pieces. If that shard has no leader, they would stay locked until their TTL. So an end that is
//! overdue also goes to each *suspect*: a place at which another shard may have a piece. These are
//! the borders that answers have named, and the last position before each and before the end.
//!
//! The answers for suspects name further borders, so it looks again, after twice the time. Their
//! verdicts don't count: the end itself reaches each piece later, and finds it ended.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Coordinator;
use super::calls::{CallArguments, CallId, ItemOutcome};
use crate::engine::seam::coordination::TargetPlace;
use crate::node::wire::{Earlier, RequestItem, RequestOp};
use crate::routing::Span;
use crate::sync::Arc;

/// An end is overdue after this.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// An end with ranges, while it may be overdue.
struct OverdueEnd {
    call: CallId,
    op: RequestOp,
    earlier: Option<Arc<Earlier>>,
    /// Each with its index in the call.
    ranges: Vec<(usize, RequestItem)>,
    /// The suspects that have got the end, by that index and their first positions.
    asked: BTreeSet<(usize, Vec<u8>)>,
    pause: Duration,
}

/// The last position of a span, or one that hardly any border can be behind.
fn last_position(span: &Span) -> Vec<u8> {
    if let Some(slots) = span.as_slots() {
        return slots.end.saturating_sub(1).to_be_bytes().into();
    }
    match span.end().split_last() {
        Some((0, before)) => before.into(),
        Some((last, before)) => [before, &[last - 1], &[u8::MAX; 8]].concat(),
        None => [u8::MAX; 8].into(),
    }
}

/// The suspects of a range, given the ascending borders of nodes.
fn suspects(range: &TargetPlace, borders: &[Box<[u8]>]) -> Vec<Span> {
    let mut suspects = vec![];
    for (at, piece) in range.divide(borders).into_iter().enumerate() {
        suspects.extend(piece.split_at(&last_position(&piece)).map(|(_, last)| last));
        suspects.extend((at > 0).then_some(piece));
    }
    suspects
}

impl Coordinator {
    /// Like [`begin_call`](Self::begin_call), for a call that gives up locks.
    #[inline]
    pub(super) fn begin_end(
        &self,
        order: CallArguments,
        sequel: impl FnOnce(&Arc<Self>, Vec<RequestItem>, Vec<ItemOutcome>) + Send + 'static,
    ) {
        let mut ranges = vec![];
        for (index, item) in order.items.iter().enumerate() {
            if let TargetPlace::Range(_) = item.target.place {
                ranges.push((index, item.clone()));
            }
        }
        let arguments = (!ranges.is_empty()).then(|| (order.op.clone(), order.earlier.clone()));
        let call = self.begin_call(order, sequel);
        if let Some((op, earlier)) = arguments {
            self.look_again(OverdueEnd {
                call,
                op,
                earlier,
                ranges,
                asked: BTreeSet::new(),
                pause: FIRST_PAUSE,
            });
        }
    }

    #[inline(never)]
    fn look_again(&self, search: OverdueEnd) {
        let due = self.now().saturating_add(search.pause);
        self.set_timer(due, |this| this.ask_suspects(search));
    }

    fn ask_suspects(&self, mut search: OverdueEnd) {
        let Some(outcomes) = self.outcomes_so_far(search.call) else {
            return;
        };
        let known = self.known_places();
        let ends = known
            .iter()
            .flat_map(|(span, _)| [span.start(), span.end()]);
        let borders: Vec<_> = ends.map(Box::from).collect();
        let mut items = vec![];
        let ranges = search.ranges.iter();
        for (index, range) in ranges.filter(|(index, _)| outcomes[*index].result.is_err()) {
            for suspect in suspects(&range.target.place, &borders) {
                if search.asked.insert((*index, suspect.start().into())) {
                    let mut item = range.clone();
                    item.target.place = TargetPlace::Range(suspect);
                    item.seen = None;
                    items.push(item);
                }
            }
        }
        if !items.is_empty() {
            let order = CallArguments {
                op: search.op.clone(),
                earlier: search.earlier.clone(),
                items,
                timeout: self.call_timeout(),
                cleans_up_since: None,
            };
            self.begin_call(order, |_, _, _| ());
        }
        search.pause *= 2;
        if search.pause < self.call_timeout() {
            self.look_again(search);
        }
    }
}
