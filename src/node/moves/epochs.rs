//! Changes of shards that only rewrite gates. They touch no lease, so guards, waiters and
//! transactions go on.

use std::sync::Arc;

use crate::node::export_content::SavedHolders;
use crate::node::handler::NodeHandler;
use crate::node::holder_records::OpeningShard;
use crate::node::journal::JournalCore;
use crate::routing::{Gate, RoutedShard, ShardError, ShardMap, ShardState, Span};
use crate::types::{Epoch, Tick};

impl NodeHandler<'_> {
    pub(crate) fn open(self, span: &Span, epoch: Epoch) -> Result<(), ShardError> {
        self.routes.routing.check(span)?;
        self.change(|_| {
            self.check_opening(span, epoch)?;
            self.open_empty(span, epoch, None);
            Ok(())
        })
    }

    pub(super) fn check_opening(self, span: &Span, epoch: Epoch) -> Result<(), ShardError> {
        let map = self.routes.map();
        self.check_epoch(epoch, map.epoch_of(span))?;
        map.check_closed(span)
    }

    pub(super) fn open_empty(self, span: &Span, epoch: Epoch, journal: Option<&Arc<JournalCore>>) {
        let arrival = OpeningShard {
            span,
            journal,
            sessions: &[],
            holders: &SavedHolders::default(),
        };
        self.open_records(arrival, &|| {
            self.put(span, &[span], self.open_gate(epoch), Epoch::NONE, journal);
        });
        self.wake_awaiting(Some(span));
    }

    /// Replaces open shards by others with the same keys: one by itself, one by two, or two by one.
    pub(crate) fn reshape<const OLD: usize, const NEW: usize>(
        self,
        old: [&Span; OLD],
        new: [&Span; NEW],
        whole: &Span,
        epoch: Epoch,
    ) -> Result<(), ShardError> {
        self.replace_shards(&old, &new, whole, epoch)
    }

    #[inline(never)]
    fn replace_shards(
        self,
        old: &[&Span],
        new: &[&Span],
        whole: &Span,
        epoch: Epoch,
    ) -> Result<(), ShardError> {
        self.routes.routing.check(whole)?;
        self.change(|_| {
            let map = self.routes.map();
            for span in old {
                map.get(span, &[ShardState::Open])?;
            }
            self.check_epoch(epoch, map.epoch_of(whole))?;
            drop(map);
            let journal = self.common_journal(old)?;
            for span in old {
                self.end_if_superseded(span, epoch)?;
            }
            let journal = journal.as_ref();
            self.prepare_epoch(whole, new, epoch, journal);
            self.put(whole, new, self.open_gate(epoch), Epoch::NONE, journal);
            Ok(())
        })
    }

    /// Gives the records and the journal of `whole` these spans and a higher epoch. The gates get
    /// it afterwards, so that no delta of the old epoch has a token of the new one.
    pub(super) fn prepare_epoch(
        self,
        whole: &Span,
        spans: &[&Span],
        epoch: Epoch,
        journal: Option<&Arc<JournalCore>>,
    ) {
        match journal {
            Some(log) => self.journals().reshaped(log, whole, spans, epoch),
            None => self.reshape_records(whole, spans),
        }
    }

    pub(crate) fn reshape_records(self, whole: &Span, spans: &[&Span]) {
        self.engine
            .node_state()
            .holders
            .reshape_books(self.engine, whole, spans);
    }

    /// Gives the keys of `whole` to shards with these spans. They get the first term of the shards
    /// that were here, or none.
    pub(super) fn put(
        self,
        whole: &Span,
        spans: &[&Span],
        gate: Gate,
        exported_for: Epoch,
        journal: Option<&Arc<JournalCore>>,
    ) {
        self.change_gates(whole, |map: &mut ShardMap| {
            let old = map.take(whole);
            let mut term: Option<Tick> = None;
            let mut is_stopped = false;
            for record in &old {
                debug_assert!(
                    record.gate.epoch() < gate.epoch().max(exported_for),
                    "the epoch of each key rises"
                );
                if record.gate.state() != ShardState::Closed {
                    debug_assert_eq!(
                        exported_for,
                        Epoch::NONE,
                        "an import replaces closed shards"
                    );
                    term = Some(term.unwrap_or(Tick::ENDLESS).min(record.term()));
                    is_stopped |= record.is_stopped;
                }
            }
            is_stopped |= term.is_none();
            for &span in spans {
                let mut record = RoutedShard::new(span.clone(), gate);
                record.extend_term(term.unwrap_or(Tick::ZERO));
                record.is_stopped = is_stopped && self.engine.time.has_shard_terms();
                record.exported_for = exported_for;
                record.journal = journal.map(|log| Arc::clone(log) as _);
                map.insert(record);
            }
            self.routes.recount(map, whole, &old);
        });
    }

    pub(super) fn open_gate(self, epoch: Epoch) -> Gate {
        let lowest = self.engine.table.lowest_counter();
        Gate::open(epoch, lowest, self.routes.counter_bits)
    }

    /// Fails unless a shard can have that epoch after the `known` one.
    pub(crate) fn check_epoch(self, epoch: Epoch, known: Epoch) -> Result<(), ShardError> {
        let max = self.routes.max_epoch();
        if !(Epoch(1)..=max).contains(&epoch) {
            return Err(ShardError::BadEpoch {
                epoch: epoch.0,
                max: max.0,
            });
        }
        if epoch <= known {
            return Err(ShardError::StaleEpoch {
                epoch: epoch.0,
                known: known.0,
            });
        }
        Ok(())
    }

    /// The grants that each key of a shard with that gate can still have, at least.
    pub(crate) fn tokens_left(self, gate: Gate) -> u64 {
        gate.tokens_left(self.engine.table.highest_counter())
    }
}
