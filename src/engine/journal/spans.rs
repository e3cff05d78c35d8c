//! A map from spans that do not overlap.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::routing::Span;

/// By the start of each span.
#[derive(Debug)]
pub(super) struct SpanMap<T>(BTreeMap<Box<[u8]>, (Span, T)>);

impl<T> Default for SpanMap<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T> SpanMap<T> {
    pub(super) fn iter(&self) -> impl Iterator<Item = &(Span, T)> {
        self.0.values()
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.values_mut().map(|(_, value)| value)
    }

    /// The entry with that position in its span.
    pub(super) fn find(&self, position: &[u8]) -> Option<&(Span, T)> {
        let before = (Bound::Unbounded, Bound::Included(position));
        let (_, entry) = self.0.range::<[u8], _>(before).next_back()?;
        entry.0.has(position).then_some(entry)
    }

    pub(super) fn find_mut(&mut self, position: &[u8]) -> Option<(&Span, &mut T)> {
        let before = (Bound::Unbounded, Bound::Included(position));
        let (_, (span, value)) = self.0.range_mut::<[u8], _>(before).next_back()?;
        span.has(position).then_some((span, value))
    }

    /// The value of exactly that span.
    pub(super) fn get(&self, span: &Span) -> Option<&T> {
        let (own, value) = self.0.get(span.start())?;
        (own == span).then_some(value)
    }

    pub(super) fn get_mut(&mut self, span: &Span) -> Option<&mut T> {
        let (own, value) = self.0.get_mut(span.start())?;
        (own == span).then_some(value)
    }

    /// In the order of their spans.
    pub(super) fn overlapping<'m>(&'m self, span: &'m Span) -> impl Iterator<Item = &'m (Span, T)> {
        let above = (Bound::Excluded(span.start()), Bound::Unbounded);
        let later = self.0.range::<[u8], _>(above).map(|(_, entry)| entry);
        let first = self.find(span.start()).into_iter();
        first.chain(later.take_while(|(other, _)| span.has(other.start())))
    }

    pub(super) fn spans_in(&self, span: &Span) -> Vec<Span> {
        let overlapping = self.overlapping(span);
        overlapping.map(|(other, _)| other.clone()).collect()
    }

    /// Changes the value of each entry that overlaps the span.
    pub(super) fn change_in(&mut self, span: &Span, change: impl Fn(&mut T)) {
        for own in self.spans_in(span) {
            self.get_mut(&own).into_iter().for_each(&change);
        }
    }

    /// Adds an entry that overlaps no other.
    pub(super) fn insert(&mut self, span: Span, value: T) {
        self.0.insert(span.start().into(), (span, value));
    }

    /// Removes the entries that overlap the span, each as a whole.
    pub(super) fn remove(&mut self, span: &Span) -> Vec<(Span, T)> {
        let spans = self.spans_in(span).into_iter();
        let removed = spans.filter_map(|other| self.0.remove(other.start()));
        removed.collect()
    }

    /// Removes the parts of entries that lie within the span. `part` makes the value of a part of
    /// an entry.
    pub(super) fn take(&mut self, span: &Span, part: impl Fn(&T, &Span) -> T) -> Vec<(Span, T)> {
        let mut taken = self.remove(span);
        for (own, value) in &mut taken {
            for rest in own.without(span) {
                let value = part(value, &rest);
                self.insert(rest, value);
            }
            if let Some(within) = own.within(span).filter(|within| within != own) {
                *value = part(value, &within);
                *own = within;
            }
        }
        taken
    }
}

impl SpanMap<()> {
    /// Whether its spans together have all of this one.
    pub(super) fn covers(&self, span: &Span) -> bool {
        let own = self.overlapping(span).map(|(own, ())| own);
        span.without_all(own).is_empty()
    }
}
