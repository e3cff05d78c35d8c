//! Changes of shards: they open, close, split, merge and move.
//!
//! - *Closed*: the shard has no leases, and refuses grants and changes. `open` or `import` opens it
//!   at a higher epoch.
//! - *Open*: it serves them. `raise_epoch`, `split` and `merge` give it a higher epoch. It can be
//!   frozen or closed.
//! - *Frozen*: it grants nothing, and its leases and waiters stay. `thaw` opens it again, or it is
//!   closed.
//!
//! | file | job |
//! |---|---|
//! | this file | changes that touch leases: freeze, thaw, export, import, close |
//! | `api.rs` | the methods of `Node` |
//! | `check.rs` | refuses exports that are stale or malformed |
//! | `sessions.rs`, `transactions.rs`, `publishers.rs` | holders in exports and imports |
//! | `epochs.rs` | changes that only rewrite gates: open, split, merge |
//! | `journals.rs` | changes of shards with a journal: take over, hand over, depose |
//! | `scan.rs` | finds the keys of some shards in the table |
//!
//! A freeze closes the gate, and sweeps the table. After that no grant succeeds, and it knows the
//! keys of the shard (`table/sweep.rs`). An export marks the shard as exported, and reads those
//! keys. From then on, no other change of a lease counts here (`engine/lease/holder.rs`).
//!
//! One thread at a time changes shards, under a lock that comes before all others. No operation on
//! a lease takes it. Wakers run after it is free again (I10).
//!
//! # Why no export can be used twice
//!
//! An export is made for one epoch above the shard's, and opens the shard at that epoch only. A
//! shard that was exported thaws above that epoch only. So all exports for one epoch are of one
//! freeze. And if an export is imported although the move was called off, the thawed shard has the
//! higher tokens.

mod api;
mod check;
mod epochs;
mod journals;
mod publishers;
mod scan;
mod sessions;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use self::publishers::Publishers;
pub(crate) use self::scan::ShardCounts;
use super::ended_transactions::ShardEnds;
use super::export_content::{Epochs, Exported, SavedHolders};
use super::handler::NodeHandler;
use super::holder_records::{ExportReason, Leaving, OpeningShard};
use super::journal::JournalCore;
use crate::engine::checkpoint::{Saver, import_keys, import_ranges};
use crate::engine::observe::Scanned;
use crate::routing::{Gate, NotServed, ShardError, ShardMap, ShardState, Span};
use crate::sync::wake::postpone;
use crate::sync::{Mutex, Ordering};
use crate::types::{Epoch, Key, Loss, SharedSort, SlabMap, Tick};

/// The keys that the freeze of a shard has found. No other key of it can get a lease or a queue.
#[derive(Debug, Default)]
struct Frozen {
    keys: Vec<Key>,
    /// For how long the lease of each exported key with a name may last.
    lasting: Vec<(Key, Duration)>,
    /// Shared with the shards that have frozen with it, if there are any.
    publishers: Option<Arc<Publishers>>,
    /// The sweep has ended.
    has_all_keys: bool,
}

/// Its lock is held for every change of shards.
#[derive(Debug, Default)]
pub(super) struct Moves(Mutex<MovesState>);

#[derive(Debug, Default)]
struct MovesState {
    frozen: SlabMap<Span, Frozen>,
    /// Changes that have begun and not ended. One that has panicked may have left leases in a
    /// closed shard.
    unfinished: u64,
}

impl NodeHandler<'_> {
    /// Runs a change of shards; see the head of this file.
    fn change<R>(self, change: impl FnOnce(&mut SlabMap<Span, Frozen>) -> R) -> R {
        let _postponed = postpone();
        let mut state = self.engine.node_state().moves.0.lock();
        state.unfinished += 1;
        let result = change(&mut state.frozen);
        state.unfinished -= 1;
        self.settle(&state);
        result
    }

    /// Tells the routes if all leases are in shards whose gates are open (`routing/settled.rs`).
    fn settle(self, state: &MovesState) {
        let has_plain_gates =
            !self.engine.table.has_journals() && !self.engine.time.has_shard_terms();
        if has_plain_gates && state.frozen.is_empty() && state.unfinished == 0 {
            self.routes.settle();
        }
    }

    /// Changes the states of the shards in a span, during a change of shards.
    fn change_gates(self, span: &Span, change: impl FnOnce(&mut ShardMap)) {
        let telemetry = self.engine.telemetry();
        (self.routes).change(span, |map| telemetry.changing_gates(map, span, change));
    }

    /// The spans in their order, each once, if all are shards in one of these states.
    fn sorted(self, spans: &[Span], states: &[ShardState]) -> Result<Vec<Span>, ShardError> {
        let map = self.routes.map();
        for span in spans {
            self.routes.routing.check(span)?;
            map.get(span, states)?;
        }
        let mut spans = spans.to_vec();
        spans.sort_unstable();
        spans.dedup();
        Ok(spans)
    }

    /// Closes the gate of a shard, and returns the refusal that its callers get from now on.
    fn shut(self, span: &Span, state: ShardState) -> NotServed {
        let mut shut = None;
        self.change_gates(span, |map| {
            map.update(span, |record| {
                if state == ShardState::Closed {
                    debug_assert_eq!(record.gate.state(), ShardState::Frozen, "it freezes first");
                    record.journal = None;
                }
                record.gate = record.gate.with_state(state);
                shut = Some(record.gate);
            });
        });
        debug_assert!(shut.is_some(), "the span is a shard");
        shut.map_or(NotServed { state, epoch: 0 }, Gate::refusal)
    }

    pub(crate) fn freeze(self, spans: &[Span]) -> Result<(), ShardError> {
        self.change(|all| {
            let spans = self.sorted(spans, &[ShardState::Open])?;
            let publishers = (spans.len() > 1).then(Arc::default);
            for span in &spans {
                let frozen = Frozen {
                    publishers: publishers.clone(),
                    ..Frozen::default()
                };
                let earlier = all.insert(span.clone(), frozen);
                debug_assert!(earlier.is_none(), "an open shard has no frozen keys");
                self.shut(span, ShardState::Frozen);
            }
            self.find_keys(all, &spans)
        })
    }

    /// Stops the grants of these frozen shards, and notes their keys.
    fn find_keys(self, all: &mut SlabMap<Span, Frozen>, spans: &[Span]) -> Result<(), ShardError> {
        if spans.is_empty() {
            return Ok(());
        }
        debug_assert!(spans.is_sorted(), "the scan searches them");
        for (span, mut keys) in spans.iter().zip(self.scan(spans, true)?) {
            keys.shrink_to_fit();
            let frozen = all.entry(span.clone()).or_default();
            debug_assert!(!frozen.has_all_keys, "a freeze sweeps once");
            frozen.keys = keys;
            frozen.has_all_keys = true;
        }
        Ok(())
    }

    pub(crate) fn thaw(self, span: &Span, epoch: Epoch) -> Result<(), ShardError> {
        self.routes.routing.check(span)?;
        self.change(|all| {
            let map = self.routes.map();
            let record = map.get(span, &[ShardState::Frozen])?;
            let gate = record.gate;
            let exported_for = record.exported_for;
            let journal = JournalCore::of(record);
            drop(map);
            // A shard may keep its epoch only if it was not exported. Otherwise another node may
            // import it, and this one has to have the higher tokens.
            if epoch != gate.epoch() || exported_for > Epoch::NONE {
                self.check_epoch(epoch, gate.epoch().max(exported_for))?;
            }
            let frozen = all.remove(span).unwrap_or_default();
            let holders = &self.engine.node_state().holders;
            if epoch == gate.epoch() {
                debug_assert_eq!(exported_for, Epoch::NONE, "it thaws above its exports");
                let open = gate.with_state(ShardState::Open);
                holders.thaw(span, &|| {
                    self.change_gates(span, |map| map.update(span, |record| record.gate = open));
                });
            } else {
                let journal = journal.as_ref();
                self.prepare_epoch(span, &[span], epoch, journal);
                holders.thaw(span, &|| {
                    self.put(span, &[span], self.open_gate(epoch), Epoch::NONE, journal);
                });
            }
            #[expect(
                clippy::redundant_closure_for_method_calls,
                reason = "the path has one lifetime only"
            )]
            for key in self.fetching(&frozen.keys) {
                self.with_key(key, |locked| locked.thaw());
            }
            self.engine.spaces().serve_in(Some(span));
            self.wake_awaiting(Some(span));
            Ok(())
        })
    }

    pub(crate) fn export(self, span: &Span, epoch: Epoch) -> Result<Exported, ShardError> {
        let mut export = self.read_frozen(span, epoch)?;
        for saved in &mut export.holders.records {
            saved.settle_upgrades();
        }
        Ok(export)
    }

    /// Marks a frozen shard as exported for that epoch, and reads it.
    pub(super) fn read_frozen(self, span: &Span, epoch: Epoch) -> Result<Exported, ShardError> {
        self.routes.routing.check(span)?;
        self.change(|all| {
            let source = self
                .routes
                .map()
                .get(span, &[ShardState::Frozen])?
                .gate
                .epoch();
            self.check_epoch(epoch, source)?;
            let frozen = all.get_mut(span).filter(|frozen| frozen.has_all_keys);
            let frozen = frozen.ok_or(ShardError::OutOfMemory)?;
            let epochs = Epochs {
                source,
                next: epoch,
            };
            Ok(self.seal_and_read(span, epochs, frozen, ExportReason::Planned))
        })
    }

    fn seal_and_read(
        self,
        span: &Span,
        epochs: Epochs,
        frozen: &mut Frozen,
        departure: ExportReason,
    ) -> Exported {
        debug_assert!(frozen.has_all_keys, "the sweep has stopped all grants");
        debug_assert!(
            epochs.source < epochs.next,
            "an export is for a higher epoch"
        );
        // Not in `seal`: this locks the journal's state, which comes before the holders' `ranges`.
        let journal = self
            .routes
            .map()
            .find(span.start())
            .and_then(JournalCore::of);
        frozen.lasting = journal.map_or(vec![], |log| self.journals().keep_names(&log, span));
        let seal = || {
            let shards = &self.engine.shards;
            shards.has_exported.store(true, Ordering::SeqCst);
            self.routes.change(span, |map| {
                map.update(span, |record| {
                    debug_assert_eq!(record.gate.state(), ShardState::Frozen, "it freezes first");
                    record.exported_for = record.exported_for.max(epochs.next);
                });
            });
        };
        let holders = &self.engine.node_state().holders;
        let leaving = holders.export_book(self.engine, span, departure, &seal);
        self.routes.await_calls();
        self.read(span, epochs, frozen, leaving)
    }

    /// Reads a shard that is marked as exported.
    fn read(self, span: &Span, epochs: Epochs, frozen: &mut Frozen, leaving: Leaving) -> Exported {
        let engine = self.engine;
        debug_assert!(
            frozen.keys.is_sorted_by(|one, next| one < next),
            "the lists of an export are sorted by key"
        );
        let time = &engine.time;
        let mut saver = Saver::new(engine, true);
        let mut names = vec![];
        let mut sessions = SlabMap::new();
        let mut labels = vec![];
        for key in self.fetching(&frozen.keys) {
            // Before the leases: a name is dropped only after them.
            let name = self.routes.name_of(key);
            let before = saver.len();
            let mut last = Tick::ZERO;
            let label = if name.is_none() {
                engine.table.shown_name(key)
            } else {
                None
            };
            let _pin = engine.shards().pin(key, &key);
            self.with_key(key, |locked| {
                locked.export(|part, seen| {
                    match part {
                        Scanned::Lease(lease) => last = last.max(lease.deadline),
                        Scanned::Queue(_, queue) => {
                            for holder in queue.holders.iter() {
                                last = last.max(holder.may_last_until());
                                if let Some(session) = &holder.session {
                                    sessions.insert(session.id, Arc::clone(session));
                                }
                            }
                        }
                    }
                    saver.add(part, seen);
                });
            });
            if saver.len() == before {
                continue;
            }
            if let Some(name) = name {
                let lasting = time.until(last.min(time.last_tick()), saver.now);
                engine.keep_name(key, lasting);
                frozen.lasting.push((key, lasting));
                names.push((key, name));
            } else if let Some(label) = label {
                labels.push((key, label.as_bytes().into()));
            } else if let Some(name) = engine.node_state().names.lock().outlasting(key) {
                labels.push((key, name));
            }
        }
        saver.ranges = engine.spaces().export(span, saver.now);
        let transferred = std::mem::take(&mut saver.transferred);
        let holds = std::mem::take(&mut saver.numberings);
        let content = saver.finish();
        let mut records = leaving.records;
        records.extend((engine.transactions()).export(&content, frozen.publishers.as_deref()));
        // A guard that is being detached may be in both lists. Its record counts.
        records.order_by_key(|saved| saved.id);
        records.dedup_by_key(|saved| saved.id);
        Exported {
            span: span.clone(),
            epochs,
            names,
            transferred,
            holders: SavedHolders {
                labels,
                records,
                sessions: engine.sessions().export(
                    &leaving.sessions,
                    &content,
                    sessions.into_values(),
                ),
                ends: ShardEnds::default(),
                homes: SlabMap::new(),
                holds,
            },
            content,
        }
    }

    pub(crate) fn close(self, spans: &[Span]) -> Result<(), ShardError> {
        self.change(|all| self.close_within(all, spans))
    }

    /// Closes shards that are open or frozen. Called during a change of shards.
    fn close_within(
        self,
        all: &mut SlabMap<Span, Frozen>,
        spans: &[Span],
    ) -> Result<(), ShardError> {
        let spans = self.sorted(spans, &[ShardState::Open, ShardState::Frozen])?;
        // Until its leases are gone, a shard stays frozen. So this can be retried if the sweep
        // fails.
        let mut unswept = vec![];
        for span in &spans {
            if !all.entry(span.clone()).or_default().has_all_keys {
                self.shut(span, ShardState::Frozen);
                unswept.push(span.clone());
            }
        }
        self.find_keys(all, &unswept)?;
        for span in &spans {
            self.drop_leases(all, span);
        }
        self.engine.expiry().begin_trim();
        Ok(())
    }

    fn drop_leases(self, all: &mut SlabMap<Span, Frozen>, span: &Span) {
        let map = self.routes.map();
        let record = map.find(span.start());
        let journal = record.and_then(JournalCore::of);
        let unexported = record
            .filter(|record| record.exported_for == Epoch::NONE)
            .map(|record| record.gate.epoch());
        drop(map);
        // Its locks may live on in the journal. So their holders are treated as after a move.
        if journal.is_some()
            && let Some(source) = unexported
            && let Some(frozen) = all.get_mut(span)
        {
            let epochs = Epochs {
                source,
                next: source + 1,
            };
            self.seal_and_read(span, epochs, frozen, ExportReason::Deposed);
        }
        let refusal = self.shut(span, ShardState::Closed);
        if let Some(log) = &journal {
            log.end_lead(span);
        }
        // A call that has found the shard open must still find its lease.
        self.routes.await_calls();
        let is_exported = self
            .routes
            .map()
            .find(span.start())
            .is_some_and(|record| record.exported_for > Epoch::NONE);
        debug_assert!(
            is_exported || journal.is_none(),
            "the locks of a journal are not revoked"
        );
        let loss = if is_exported {
            Loss::Moved
        } else {
            Loss::Revoked
        };
        let frozen = all.remove(span).unwrap_or_default();
        debug_assert!(frozen.has_all_keys, "no lease stays in a closed shard");
        for &(key, lasting) in &frozen.lasting {
            self.engine.keep_name(key, lasting);
        }
        self.engine.spaces().evict(span, refusal, loss);
        for key in self.fetching(&frozen.keys) {
            self.evict(key, loss);
        }
        self.engine
            .node_state()
            .holders
            .close_book(self.engine, span);
        // A coordinator's wait begins, *then* checks that its records are not closed.
        if let Some(log) = &journal {
            log.fail_waits_in(span, refusal);
        }
    }

    fn evict(self, key: Key, loss: Loss) {
        let _pin = self.engine.shards().pin(key, &key);
        for session in self.with_key(key, |locked| locked.evict(loss)) {
            // An unfinished `acquire_all` starts again, and frees its other keys.
            if session.close_gathering() {
                self.engine.sessions().close(&session);
            }
        }
    }

    /// The caller has checked that the export is of this cluster.
    pub(crate) fn import(self, export: &Exported) -> Result<(), ShardError> {
        self.check_content(export)?;
        self.change(|_| {
            self.check_stale(export)?;
            self.put_export(export, None)
        })
    }

    /// Opens a closed span with the content of an export, during a change of shards.
    pub(super) fn put_export(
        self,
        export: &Exported,
        journal: Option<&Arc<JournalCore>>,
    ) -> Result<(), ShardError> {
        let engine = self.engine;
        let span = &export.span;
        let content = &export.content;
        if engine.time.authority(engine.time.now()) == Some(Duration::ZERO) {
            return Err(ShardError::NoAuthority);
        }
        engine.transactions().yield_to_records(export);
        let mut pins = vec![];
        // A takeover has pinned them.
        if journal.is_none() {
            for (key, name) in &export.names {
                pins.push(engine.table.pin(*key, Some(name)));
            }
        }
        for (key, label) in &export.holders.labels {
            let pin = engine.table.pin(*key, Some(label));
            if pin.is_none() {
                engine
                    .node_state()
                    .names
                    .lock()
                    .note_outlasting(*key, label);
            }
            pins.push(pin);
        }
        // The leases are counted in a record of their own, which stays closed until all are there.
        // Until then it counts as exported, so that a guard of a lease that is coming back does not
        // take it for lost.
        engine.shards.has_exported.store(true, Ordering::SeqCst);
        let Epochs { source, next } = export.epochs;
        debug_assert!(source < next, "the content was checked");
        let closed = self.open_gate(source).with_state(ShardState::Closed);
        self.put(span, &[span], closed, next, None);
        if self.routes.limit.is_some() {
            for lease in content.by_lease() {
                self.routes.count_over(lease[0].key, usize::MAX);
            }
        }
        // An import is whole or nothing: an open shard that lacks a lease would grant its key
        // again.
        if !self.add_leases(export) {
            engine.spaces().evict(span, closed.refusal(), Loss::Moved);
            for key in export.keys() {
                self.evict(key, Loss::Moved);
            }
            self.routes.change(span, |map| {
                map.update(span, |record| self.routes.clear_count(record));
            });
            return Err(ShardError::OutOfMemory);
        }
        self.open_imported(export, journal);
        Ok(())
    }

    /// Adds the leases of an export behind a closed gate. False if memory has run out.
    fn add_leases(self, export: &Exported) -> bool {
        let engine = self.engine;
        let mut added = import_keys(engine, &export.content);
        if added.is_ok() && !export.content.ranges.is_empty() {
            // A piece joins the others of its range here. A request that has just checked those
            // would release it with them, before its record has arrived.
            let holders = &engine.node_state().holders;
            holders.hold_ranges(&mut || added = import_ranges(engine, &export.content));
        }
        if added.is_err() {
            return false;
        }
        for &(key, token) in &export.transferred {
            if !self.with_key(key, |locked| locked.mark_transferred(token)) {
                return false;
            }
        }
        for ((key, token), numbering) in &export.holders.holds {
            if !self.with_key(*key, |locked| locked.number_holds(*token, numbering)) {
                return false;
            }
        }
        true
    }

    /// Gives the leases of an export their transactions and sessions, and opens the gate.
    fn open_imported(self, export: &Exported, journal: Option<&Arc<JournalCore>>) {
        let engine = self.engine;
        let span = &export.span;
        let sessions = engine.sessions();
        let mut joined = vec![];
        for saved in &export.holders.sessions {
            if let Some(core) = sessions.import(saved, span, journal.is_some()) {
                joined.push((saved, core));
            }
        }
        // Any of these leases may be a transaction's on another node, which relies on the count
        // from now on.
        engine.interventions.begin_counting();
        let open = self.open_gate(export.epochs.next);
        let ids: Vec<_> = joined.iter().map(|(saved, _)| saved.id).collect();
        let arrival = OpeningShard {
            span,
            journal,
            sessions: &ids,
            holders: &export.holders,
        };
        self.open_records(arrival, &|| {
            self.change_gates(span, |map| {
                map.update(span, |record| {
                    debug_assert!(
                        record.gate.state() == ShardState::Closed
                            && record.exported_for == export.epochs.next,
                        "the gate is closed until all leases are there"
                    );
                    record.gate = open;
                    record.is_imported = true;
                    record.exported_for = Epoch::NONE;
                    record.journal = journal.map(|log| Arc::clone(log) as _);
                });
            });
        });
        for (saved, core) in joined {
            sessions.settle_import(saved, &core);
        }
        self.wake_awaiting(Some(span));
    }

    fn open_records(self, arrival: OpeningShard<'_>, open_gate: &dyn Fn()) {
        self.engine
            .node_state()
            .holders
            .open_shard(self.engine, arrival, open_gate);
    }
}
