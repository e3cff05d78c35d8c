//! The shards that a node knows, by span.
//!
//! Spans never overlap. A closed shard keeps its record, so that an older epoch is refused for
//! every part of it. A shard that opens later replaces the parts that it covers.

use std::any::Any;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use foldhash::fast::RandomState;

use super::{Gate, ShardError, ShardState, Span};
use crate::sync::{AtomicU64, Mutex, MutexGuard, Ordering};
use crate::types::{Epoch, Key, Tick};

/// One shard.
#[derive(Debug)]
pub(crate) struct RoutedShard {
    pub(crate) span: Span,
    pub(crate) gate: Gate,
    /// The highest epoch for which it was exported; 0 if it was not.
    pub(crate) exported_for: Epoch,
    /// It got its epoch by an import.
    pub(crate) is_imported: bool,
    pub(crate) quota: Quota,
    /// The tick at which its own term ends, if shards have terms.
    term: AtomicU64,
    /// That term has lapsed, and its gate refuses grants.
    pub(crate) is_stopped: bool,
    /// Its journal, while it is open or frozen. The engine knows the type.
    pub(crate) journal: Option<Arc<dyn Any + Send + Sync>>,
}

impl RoutedShard {
    pub(crate) fn new(span: Span, gate: Gate) -> Self {
        Self {
            span,
            gate,
            exported_for: Epoch::NONE,
            is_imported: false,
            quota: Quota::default(),
            term: AtomicU64::new(0),
            is_stopped: false,
            journal: None,
        }
    }

    pub(crate) fn term(&self) -> Tick {
        Tick(self.term.load(Ordering::SeqCst))
    }

    /// Makes its term end at that tick or later, and returns the old end.
    pub(crate) fn extend_term(&self, end: Tick) -> Tick {
        Tick(self.term.fetch_max(end.0, Ordering::SeqCst))
    }

    /// Its gate as grants see it.
    pub(super) fn grant_gate(&self) -> Gate {
        if self.is_stopped {
            self.gate.stopped()
        } else if self.journal.is_some() {
            self.gate.journaled()
        } else {
            self.gate
        }
    }

    /// The part of this closed shard that lies between these bounds.
    #[inline(never)]
    fn part(&self, start: &[u8], end: &[u8]) -> Self {
        Self {
            span: self.span.like(start, end),
            quota: Quota::default(),
            term: AtomicU64::new(0),
            journal: None,
            ..*self
        }
    }
}

/// Bytes, in their order. Their first eight come first as a number, which decides most comparisons
/// without a call.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OrderedBytes<'b>(u64, Cow<'b, [u8]>);

impl<'b> OrderedBytes<'b> {
    fn new(bytes: impl Into<Cow<'b, [u8]>>) -> Self {
        let bytes = bytes.into();
        let first = (0..8).map(|at| bytes.get(at).copied().unwrap_or(0));
        Self(
            first.fold(0, |prefix, byte| prefix << 8 | u64::from(byte)),
            bytes,
        )
    }
}

/// The records by the start of their spans.
#[derive(Debug, Default)]
pub(crate) struct ShardMap(BTreeMap<OrderedBytes<'static>, RoutedShard>);

impl ShardMap {
    /// To be searched with borrowed bytes.
    fn records(&self) -> &BTreeMap<OrderedBytes<'_>, RoutedShard> {
        &self.0
    }

    /// The record with that position in its span.
    pub(crate) fn find<'m>(&'m self, position: &'m [u8]) -> Option<&'m RoutedShard> {
        let (_, record) = self
            .records()
            .range(..=OrderedBytes::new(position))
            .next_back()?;
        record.span.has(position).then_some(record)
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// In the order of their spans.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &RoutedShard> {
        self.0.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut RoutedShard> {
        self.0.values_mut()
    }

    /// In the order of their spans.
    pub(crate) fn overlapping<'m>(
        &'m self,
        span: &'m Span,
    ) -> impl Iterator<Item = &'m RoutedShard> {
        let first = self.find(span.start());
        // Most spans are within one shard, and need no second search.
        let is_all = first.is_some_and(|first| first.span.contains(span));
        let later = (!is_all).then(|| {
            let start = Bound::Excluded(OrderedBytes::new(span.start()));
            self.records().range((start, Bound::Unbounded))
        });
        let later = later.into_iter().flatten().map(|(_, record)| record);
        let later = later.take_while(|record| span.has(record.span.start()));
        first.into_iter().chain(later)
    }

    /// The shard with exactly that span, if it is in one of these states.
    pub(crate) fn get(
        &self,
        span: &Span,
        states: &[ShardState],
    ) -> Result<&RoutedShard, ShardError> {
        let gate = match self
            .0
            .get(&key_of(span))
            .filter(|record| record.span == *span)
        {
            Some(record) if states.contains(&record.gate.state()) => return Ok(record),
            Some(record) => record.gate,
            None => {
                self.check_closed(span)?;
                self.find(span.start())
                    .map_or(Gate::UNKNOWN, |record| record.gate)
            }
        };
        Err(ShardError::NotInState {
            span: span.clone(),
            state: gate.state(),
            epoch: gate.epoch().0,
        })
    }

    /// Changes the record that [`get`](Self::get) has found.
    pub(crate) fn update(&mut self, span: &Span, change: impl FnOnce(&mut RoutedShard)) {
        if let Some(record) = self.0.get_mut(&key_of(span)) {
            change(record);
        }
    }

    /// Fails if a part of the span is open or frozen.
    #[inline(never)]
    pub(crate) fn check_closed(&self, span: &Span) -> Result<(), ShardError> {
        let mut records = self.overlapping(span);
        match records.find(|record| record.gate.state() != ShardState::Closed) {
            Some(other) => Err(ShardError::Overlaps {
                span: span.clone(),
                other: other.span.clone(),
                epoch: other.gate.epoch().0,
            }),
            None => Ok(()),
        }
    }

    /// The highest epoch that a part of the span has had here; 0 if there was none.
    #[inline(never)]
    pub(crate) fn epoch_of(&self, span: &Span) -> Epoch {
        let epochs = self.overlapping(span).map(|record| record.gate.epoch());
        epochs.max().unwrap_or(Epoch::NONE)
    }

    /// Removes what lies within the span, and returns the records that it has touched. Their other
    /// parts stay.
    pub(crate) fn take(&mut self, span: &Span) -> Vec<RoutedShard> {
        let mut starts = vec![];
        for record in self.overlapping(span) {
            starts.push(key_of(&record.span));
        }
        let mut old = Vec::with_capacity(starts.len());
        for start in &starts {
            if let Some(record) = self.0.remove(start) {
                old.push(record);
            }
        }
        debug_assert_eq!(old.len(), starts.len(), "a record is kept by its start");
        for record in &old {
            if record.span.start() < span.start() {
                self.insert(record.part(record.span.start(), span.start()));
            }
            // An empty end means that the span has no upper bound, so nothing is left behind it.
            if !span.end().is_empty() && record.span.has(span.end()) {
                self.insert(record.part(span.end(), record.span.end()));
            }
        }
        old
    }

    /// Adds a record that overlaps no other.
    #[inline(never)]
    pub(crate) fn insert(&mut self, record: RoutedShard) {
        self.0.insert(key_of(&record.span), record);
    }
}

#[inline(never)]
fn key_of(span: &Span) -> OrderedBytes<'static> {
    OrderedBytes::new(span.start().to_vec())
}

/// The count of the leases of one shard (`quota.rs`).
#[derive(Debug, Default)]
pub(crate) struct Quota(OnceLock<Box<Mutex<QuotaCounts>>>);

impl Quota {
    /// Only a shard with a limit takes the memory.
    pub(super) fn lock(&self) -> MutexGuard<'_, QuotaCounts> {
        self.0.get_or_init(Box::default).lock()
    }
}

#[derive(Debug, Default)]
pub(super) struct QuotaCounts {
    /// Leases, and the allowances that are not used.
    pub(super) taken: usize,
    /// The slots that have an allowance.
    pub(super) lent: Vec<u32>,
    /// With the pin of the key's name, by which its shard is found again.
    pub(super) by_key: LeasesPerKey<Key, Option<Arc<dyn Any + Send + Sync>>>,
    pub(super) by_bytes: LeasesPerKey<Box<[u8]>, ()>,
}

/// For each key, the number of its leases, and a value that lasts as long as they do.
pub(super) type LeasesPerKey<K, V> = HashMap<K, (usize, V), RandomState>;
