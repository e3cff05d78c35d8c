//! Sets of positions, as lists of spans that are sorted and do not touch.

use crate::routing::Span;

/// See the head of this file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SpanSet(Vec<Span>);

impl SpanSet {
    /// The positions of these spans, which are of one kind and may come in any order.
    pub(super) fn of(spans: impl IntoIterator<Item = Span>) -> Self {
        let mut given: Vec<Span> = spans.into_iter().filter(|span| !span.is_empty()).collect();
        given.sort_unstable();
        let mut joined: Vec<Span> = vec![];
        for span in given {
            match joined.last_mut() {
                Some(last) if last.contains(&span) => {}
                Some(last)
                    if last.overlaps(&span)
                        || last.end() == span.start() && last.join(&span).is_some() =>
                {
                    *last = last.like(last.start(), span.end());
                }
                _ => joined.push(span),
            }
        }
        Self(joined)
    }

    pub(super) fn as_slice(&self) -> &[Span] {
        &self.0
    }

    pub(super) fn into_vec(self) -> Vec<Span> {
        self.0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The spans from the first one that ends behind the position.
    pub(super) fn behind(&self, position: &[u8]) -> &[Span] {
        let is_before = |span: &Span| !span.end().is_empty() && span.end() <= position;
        &self.0[self.0.partition_point(is_before)..]
    }

    pub(super) fn has(&self, position: &[u8]) -> bool {
        let next = self.behind(position).first();
        next.is_some_and(|span| span.has(position))
    }

    fn overlapping<'s>(&'s self, other: &'s Span) -> impl Iterator<Item = &'s Span> {
        let later = self.behind(other.start()).iter();
        later.take_while(|span| span.overlaps(other))
    }

    pub(super) fn overlaps(&self, other: &Span) -> bool {
        self.overlapping(other).next().is_some()
    }

    pub(super) fn with(&self, other: &Self) -> Self {
        Self::of(self.0.iter().chain(&other.0).cloned())
    }

    pub(super) fn without(&self, other: &Self) -> Self {
        let parts = |span: &Span| span.without_all(other.overlapping(span));
        Self(self.0.iter().flat_map(parts).collect())
    }

    pub(super) fn within(&self, other: &Self) -> Self {
        let mut parts = vec![];
        for span in &self.0 {
            parts.extend(other.overlapping(span).filter_map(|own| own.within(span)));
        }
        Self(parts)
    }

    /// As many spans as take so many bytes in a message, from that position on and then around.
    /// The first one is kept in any case.
    pub(super) fn fitting(&self, position: &[u8], mut room: usize) -> Self {
        let (earlier, later) = self.0.split_at(self.0.len() - self.behind(position).len());
        let mut kept = vec![];
        for span in later.iter().chain(earlier) {
            let size = 4 + span.start().len() + span.end().len();
            if size > room && !kept.is_empty() {
                break;
            }
            room = room.saturating_sub(size);
            kept.push(span.clone());
        }
        Self::of(kept)
    }
}
