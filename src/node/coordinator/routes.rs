//! Which spans share a node, as far as replies have said. It only decides which items travel
//! together: the courier finds the node, and a wrong entry costs one more request.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::routing::Span;

/// With more entries, all are forgotten.
const CAPACITY: usize = 1 << 17;

/// Each span with a name of its node, by its start.
#[derive(Default)]
pub(super) struct Routes(BTreeMap<Vec<u8>, (Span, u64)>);

impl Routes {
    fn find(&self, position: &[u8]) -> Option<&(Span, u64)> {
        let mut before = self
            .0
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(position)));
        Some(before.next_back()?.1).filter(|(span, _)| span.has(position))
    }

    pub(super) fn node_at(&self, position: &[u8]) -> Option<u64> {
        Some(self.find(position)?.1)
    }

    /// Notes that the node does not serve the position.
    pub(super) fn forget(&mut self, position: &[u8], node: u64) {
        if let Some((span, _)) = self.find(position).filter(|entry| entry.1 == node).cloned() {
            self.0.remove(span.start());
        }
    }

    pub(super) fn learn(&mut self, span: &Span, node: u64) {
        if self
            .find(span.start())
            .is_some_and(|known| known.1 == node && known.0.contains(span))
        {
            return;
        }
        if self.0.len() >= CAPACITY {
            self.0.clear();
        }
        let later = self
            .0
            .range::<[u8], _>((Bound::Excluded(span.start()), Bound::Unbounded));
        let mut replaced = vec![];
        if let Some(first) = self.find(span.start()) {
            replaced.push(first.clone());
        }
        for (_, inside) in later.take_while(|(start, _)| span.has(start)) {
            replaced.push(inside.clone());
        }
        for (old, other) in replaced {
            self.0.remove(old.start());
            for rest in old.without(span) {
                self.0.insert(rest.start().to_vec(), (rest, other));
            }
        }
        self.0.insert(span.start().to_vec(), (span.clone(), node));
    }
}
