//! Changes of shards that touch their leases: freeze, thaw, export, import and close.
//!
//! # Why no export can be used twice
//!
//! An export is made for one epoch above the shard's, and opens the shard at that epoch only. A shard that was exported
//! thaws above that epoch only. So all exports for one epoch are of one freeze. And if an export is imported although
//! the move was called off, the thawed shard has the higher tokens.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::NodeHandler;
use crate::checkpoint::Content;
use crate::engine::checkpoint::{Saver, import};
use crate::engine::observe::Surveyed;
use crate::engine::queued::InSession;
use crate::routing::{Gate, NotServed, ShardError, ShardState, Span};
use crate::table::{FIRST_ENTRY, Layout, Name};
use crate::types::Key;

/// What the freeze of a shard has found. No other key of it can get a lease or a queue.
#[derive(Debug, Default)]
pub(super) struct Frozen {
    keys: Vec<Key>,
    in_sessions: Vec<(Key, InSession)>,
    /// The sweep has ended.
    has_all_keys: bool,
    /// All leases are in their queues.
    is_complete: bool,
}

/// The leases of a shard, on their way to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exported {
    pub(crate) span: Span,
    /// The epoch that the shard had, and the one that it gets.
    pub(crate) epochs: (u64, u64),
    pub(crate) content: Content,
    /// The names of the keys that need one to be routed, sorted by key.
    pub(crate) names: Vec<(Key, Arc<[u8]>)>,
    /// The leases that were transferred, sorted by key and token. If one comes back to the node of its transaction, that
    /// must still count it as lost.
    pub(crate) transferred: Vec<(Key, u64)>,
}

impl<L: Layout> NodeHandler<'_, L> {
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

    /// Closes the gate of a shard, and returns what its callers are told from now on.
    fn shut(self, span: &Span, state: ShardState) -> NotServed {
        let mut shut = None;
        self.routes.change(span, |map| {
            map.update(span, |record| {
                record.gate = record.gate.with_state(state);
                shut = Some(record.gate);
            });
        });
        shut.map_or(NotServed { state, epoch: 0 }, Gate::refusal)
    }

    pub(crate) fn freeze(self, spans: &[Span]) -> Result<(), ShardError> {
        self.change(|all| {
            let spans = self.sorted(spans, &[ShardState::Open])?;
            let shut = |span: &Span| {
                all.insert(span.clone(), Frozen::default());
                self.shut(span, ShardState::Frozen)
            };
            let refusals: Vec<_> = spans.iter().map(shut).collect();
            let mut is_complete = true;
            for ((span, keys), refusal) in spans.iter().zip(self.sweep(&spans)?).zip(refusals) {
                self.engine.spaces().freeze(span, refusal);
                let frozen = all.entry(span.clone()).or_default();
                (frozen.keys, frozen.has_all_keys) = (keys, true);
                let mut has_all = true;
                for key in self.fetching(&frozen.keys) {
                    let (in_sessions, is_frozen) =
                        self.with_key(key, |locked| locked.freeze(refusal));
                    self.wind_up_closed(&in_sessions);
                    frozen
                        .in_sessions
                        .extend(in_sessions.into_iter().map(|it| (key, it)));
                    has_all &= is_frozen;
                }
                frozen.is_complete = has_all;
                is_complete &= has_all;
            }
            is_complete.then_some(()).ok_or(ShardError::OutOfMemory)
        })
    }

    fn sweep(self, spans: &[Span]) -> Result<Vec<Vec<Key>>, ShardError> {
        if spans.is_empty() {
            return Ok(vec![]);
        }
        self.scan(spans, true)
    }

    /// Frees the other keys of each `acquire_all` that has to start again.
    fn wind_up_closed(self, in_sessions: &[InSession]) {
        for (session, _) in in_sessions.iter().filter(|it| it.0.was_closed()) {
            self.engine.sessions().close(session);
        }
    }

    pub(crate) fn thaw(self, span: &Span, epoch: u64) -> Result<(), ShardError> {
        self.routes.routing.check(span)?;
        self.change(|all| {
            let map = self.routes.map();
            let record = map.get(span, &[ShardState::Frozen])?;
            let (gate, exported_for) = (record.gate, record.exported_for);
            drop(map);
            if epoch != gate.epoch() || exported_for > 0 {
                self.check_epoch(epoch, gate.epoch().max(exported_for))?;
            }
            let frozen = all.remove(span).unwrap_or_default();
            for (key, in_session) in &frozen.in_sessions {
                self.with_key(*key, |locked| locked.thaw(in_session));
            }
            if epoch == gate.epoch() {
                let open = gate.with_state(ShardState::Open);
                self.routes
                    .change(span, |map| map.update(span, |it| it.gate = open));
            } else {
                self.put(span, [span], self.open_gate(epoch));
            }
            // The term may have been extended meanwhile.
            for key in frozen.keys {
                self.engine.authority().extend_key(key);
            }
            self.extend_spaces();
            Ok(())
        })
    }

    pub(crate) fn export(self, span: &Span, epoch: u64) -> Result<Exported, ShardError> {
        self.routes.routing.check(span)?;
        self.change(|all| {
            let source = self
                .routes
                .map()
                .get(span, &[ShardState::Frozen])?
                .gate
                .epoch();
            self.check_epoch(epoch, source)?;
            let frozen = all.get(span).filter(|it| it.is_complete);
            let keys = &frozen.ok_or(ShardError::OutOfMemory)?.keys;
            self.routes.change(span, |map| {
                map.update(span, |it| it.exported_for = it.exported_for.max(epoch));
            });
            let (mut saver, mut names) = (Saver::new(self.engine, true), vec![]);
            for &key in keys {
                // Before the leases: a name is dropped only after them.
                let name = self.routes.name_of(key);
                let before = saver.len();
                self.engine.queues().read_frozen(key, |queue| {
                    saver.add(&Surveyed::Queue(key, queue), self.engine.time.now());
                });
                names.extend(
                    name.filter(|_| saver.len() > before)
                        .map(|name| (key, name)),
                );
            }
            saver.ranges = self.engine.spaces().export(span, saver.now);
            Ok(Exported {
                span: span.clone(),
                epochs: (source, epoch),
                transferred: std::mem::take(&mut saver.transferred),
                content: saver.finish(),
                names,
            })
        })
    }

    pub(crate) fn close(self, spans: &[Span]) -> Result<(), ShardError> {
        self.change(|all| {
            let spans = self.sorted(spans, &[ShardState::Open, ShardState::Frozen])?;
            // Until its leases are gone, a shard stays frozen. So this can be repeated if the sweep fails.
            let mut unswept = vec![];
            for span in &spans {
                if !all.entry(span.clone()).or_default().has_all_keys {
                    self.shut(span, ShardState::Frozen);
                    unswept.push(span.clone());
                }
            }
            for (span, keys) in unswept.iter().zip(self.sweep(&unswept)?) {
                all.entry(span.clone()).or_default().keys = keys;
            }
            for span in &spans {
                self.drop_leases(all, span);
            }
            self.begin_trim();
            Ok(())
        })
    }

    fn drop_leases(self, all: &mut BTreeMap<Span, Frozen>, span: &Span) {
        let refusal = self.shut(span, ShardState::Closed);
        self.engine.spaces().evict(span, refusal);
        let frozen = all.remove(span).unwrap_or_default();
        for (key, (session, token)) in frozen.in_sessions {
            // Also those that have ended since the freeze: the export may have them.
            if let Some(left) = session.book.lock().leaving.get_mut(&(key, token)) {
                *left = refusal;
            }
        }
        for key in self.fetching(&frozen.keys) {
            self.evict(key, refusal);
        }
    }

    fn evict(self, key: Key, refusal: NotServed) {
        let pin = self.engine.shards().pin(key, &key);
        let (deadline, in_sessions) = self.with_key(key, |locked| locked.evict(refusal));
        self.wind_up_closed(&in_sessions);
        if pin.is_some() {
            // So that its guard is told that the lease has moved, and not that it has expired.
            self.keep_name_until(key, deadline);
        }
    }

    /// The caller has checked that the export is of this cluster.
    pub(crate) fn import(self, export: &Exported) -> Result<(), ShardError> {
        let (engine, span, content) = (self.engine, &export.span, &export.content);
        self.check_content(export)?;
        self.change(|_| {
            self.check_news(export)?;
            if engine.time.authority(engine.time.now()) == Some(Duration::ZERO) {
                return Err(ShardError::NoAuthority);
            }
            let pin = |(key, name): &(Key, Arc<[u8]>)| engine.shards().pin_slow(*key, Some(name));
            let _pins: Vec<_> = export.names.iter().map(pin).collect();
            // The leases are counted in a record of their own, which stays closed until all are there.
            let (source, epoch) = export.epochs;
            let closed = self.open_gate(source).with_state(ShardState::Closed);
            self.put(span, [span], closed);
            if self.routes.limit.is_some() {
                for lease in content.by_lease() {
                    self.routes.count_over(lease[0].key, usize::MAX);
                }
            }
            let mark =
                |&(key, token): &(Key, u64)| self.with_key(key, |it| it.mark_transferred(token));
            self.show_names(&export.names);
            if import(engine, content).is_err() || !export.transferred.iter().all(mark) {
                engine.spaces().evict(span, closed.refusal());
                for key in export.keys() {
                    self.evict(key, closed.refusal());
                }
                self.forget_names(&export.names);
                self.routes.change(span, |map| {
                    map.update(span, |it| self.routes.clear_count(it));
                });
                return Err(ShardError::OutOfMemory);
            }
            let open = self.open_gate(epoch);
            self.routes.change(span, |map| {
                map.update(span, |it| (it.gate, it.is_imported) = (open, true));
            });
            self.extend_imported(content);
            self.extend_spaces();
            Ok(())
        })
    }

    /// Extends the locks of spaces in a shard that has just opened.
    fn extend_spaces(self) {
        if self.engine.time.has_limit() {
            self.engine.spaces().extend_all();
        }
    }

    /// Gives the leases the time that the term has cut off, now or as it is extended. Their gate has to be open.
    fn extend_imported(self, content: &Content) {
        let engine = self.engine;
        for first in content
            .by_lease()
            .take_while(|_| engine.time.has_limit())
            .map(|it| &it[0])
        {
            let name = Name {
                entry: FIRST_ENTRY,
                ..engine.name(first.key, first.token)
            };
            engine
                .authority()
                .extend_lock(&name, 0, Duration::from_nanos(first.remaining));
        }
    }

    /// Fails if this node has the export already, or knows of something later.
    fn check_news(self, export: &Exported) -> Result<(), ShardError> {
        let (span, (source_epoch, epoch)) = (&export.span, export.epochs);
        let map = self.routes.map();
        for record in map.overlapping(span) {
            if record.is_imported && record.span == *span && record.gate.epoch() == epoch {
                return Err(ShardError::RepeatedExport);
            }
            let known = match record.gate.epoch() {
                later if later > source_epoch => later,
                same if same == source_epoch && record.exported_for > epoch => record.exported_for,
                _ => continue,
            };
            return Err(ShardError::StaleExport {
                source_epoch,
                known,
            });
        }
        map.check_closed(span)
    }

    /// Fails unless a shard of this node could have had these leases.
    fn check_content(self, export: &Exported) -> Result<(), ShardError> {
        let (routes, (source, epoch)) = (self.routes, export.epochs);
        routes.routing.check(&export.span)?;
        self.check_epoch(source, 0)?;
        self.check_epoch(epoch, source)?;
        let last = routes.last_token(source);
        let (leases, ranges) = (&export.content.leases, &export.content.ranges);
        if leases.iter().any(|it| it.token > last) || ranges.iter().any(|it| it.token > last) {
            return Err(ShardError::malformed("a token is of a later epoch"));
        }
        let is_named = |(key, name): &(Key, Arc<[u8]>)| {
            let is_held = export
                .content
                .leases
                .binary_search_by_key(key, |it| it.key)
                .is_ok();
            let is_kept = export
                .content
                .kept
                .binary_search_by_key(key, |it| it.key)
                .is_ok();
            routes.needs_name(*key) && !name.is_empty() && (is_held || is_kept)
        };
        if !export.names.iter().all(is_named) {
            return Err(ShardError::malformed(
                "a key has a name that it does not need",
            ));
        }
        let is_inside = |key| {
            let name = export.names.binary_search_by_key(&key, |it| it.0).ok();
            let name = name.map(|at| &*export.names[at].1);
            // The gate goes by the name that this node has, if it has one.
            let agrees = routes.name_of(key).is_none_or(|own| Some(&*own) == name);
            let is_routed = agrees && name.is_some() == routes.needs_name(key);
            is_routed && routes.at(key, name, |it| export.span.has(it)) == Some(true)
        };
        let fits = |range| self.engine.spaces().fits(&export.span, range);
        if !export.keys().all(is_inside) || !ranges.iter().all(fits) {
            return Err(ShardError::malformed("a key is outside of the span"));
        }
        let time = &self.engine.time;
        let longest = leases
            .iter()
            .map(|it| it.remaining)
            .chain(ranges.iter().map(|it| it.remaining))
            .max();
        let fits = time.resumed(time.now(), longest.unwrap_or(0)).map(drop);
        fits.ok_or_else(|| ShardError::malformed("a lease lasts longer than this node can count"))
    }
}

impl Exported {
    /// The keys that are held or kept free. One may come several times.
    fn keys(&self) -> impl Iterator<Item = Key> {
        let kept = self.content.kept.iter().map(|it| it.key);
        self.content.leases.iter().map(|it| it.key).chain(kept)
    }
}
