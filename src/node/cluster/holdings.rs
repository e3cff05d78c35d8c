//! The shards of one session on its node: makes the node follow the map, and writes the owner's steps into a draft.
//!
//! The node changes only after the member has *read* the step in the log. Freezing is the exception, and comes before
//! the step. A frozen shard thaws only when the log has it at a later epoch with the same owner. An earlier entry that
//! hands it over, and whose outcome was unknown, can then no longer be appended: its index is taken.
//!
//! While the term has lapsed, shards are still closed and exported: the log decides whether a hand-over counts. No shard
//! opens, changes or is imported then. A node that has no term takes a jump of the epoch for a sign of another owner, and
//! would end the locks of a merged or thawed shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::map::Map;
use super::parcel::{self, Blobs};
use super::record::{Parcel, Phase, Record, bounds};
use super::shared::Shared;
use super::{ClusterError, SessionId, Store};
use crate::Timestamp;
use crate::node::{Node, ShardError, Span};

/// After so many failures in a row to store exports, their moves are called off.
const UPLOAD_TRIES: u32 = 3;

/// Then no shard is frozen for a while, which doubles with each further failure. Each try uses up two epochs.
const FIRST_REST: Duration = Duration::from_millis(250);
const DOUBLINGS: u32 = 8;

pub(super) struct Holdings {
    shared: Arc<Shared>,
    session: SessionId,
    /// The epoch of each shard that is open or frozen on the node.
    held: BTreeMap<Span, u64>,
    frozen: BTreeMap<Span, Stage>,
    /// Parcels that were read. Their shards that are still not open have lost their leases.
    received: BTreeSet<Parcel>,
    failed_uploads: u32,
    resting_until: Timestamp,
}

/// How far the move of a frozen shard has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Frozen,
    /// Its export is in the store.
    Sent(Parcel),
    /// Its export could not be stored.
    Stuck,
}

impl Holdings {
    pub(super) fn new(shared: Arc<Shared>, session: SessionId) -> Self {
        Self {
            shared,
            session,
            held: BTreeMap::new(),
            frozen: BTreeMap::new(),
            received: BTreeSet::new(),
            failed_uploads: 0,
            resting_until: Timestamp::ZERO,
        }
    }

    /// Makes the node follow the map. `is_over` tells whether no holder counts on the leases in a parcel any more.
    pub(super) fn follow(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        map: &Map,
        is_over: impl Fn(Parcel) -> bool,
    ) -> Result<(), ClusterError> {
        let result = self.close_departed(map).and_then(|()| {
            self.open_and_change(map)?;
            self.import(store, map, is_over)?;
            self.export(store, blobs, map)
        });
        match result {
            // The term has just lapsed. A later round goes on, or closes all shards.
            Ok(()) | Err(ShardError::NoAuthority) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// The shards of this session that are not `Served`.
    fn unsettled<'m>(&self, map: &'m Map) -> impl Iterator<Item = &'m Record> + use<'m> {
        let session = self.session;
        map.shards
            .unsettled()
            .filter(move |record| record.owner == session)
    }

    fn has(&self, record: &Record) -> bool {
        self.held.get(&record.span) == Some(&record.epoch)
    }

    fn hold(&mut self, span: &Span, epoch: u64) {
        self.held.insert(span.clone(), epoch);
        self.frozen.remove(span);
    }

    fn close_departed(&mut self, map: &Map) -> Result<(), ShardError> {
        // A shard that has left and is on its way back has a later epoch, and is not `Changing`.
        let stays = |span: &Span| {
            map.shards.find(span).is_some_and(|record| {
                record.owner == self.session
                    && (record.epoch == self.held[span] || record.phase == Phase::Changing)
            })
        };
        let departed: Vec<_> = self
            .frozen
            .keys()
            .filter(|span| !stays(span))
            .cloned()
            .collect();
        if !departed.is_empty() {
            self.shared.node.close_all(&departed)?;
        }
        for span in &departed {
            self.held.remove(span);
            self.frozen.remove(span);
        }
        Ok(())
    }

    fn open_and_change(&mut self, map: &Map) -> Result<(), ShardError> {
        let shared = Arc::clone(&self.shared);
        let node = &shared.node;
        for record in self.unsettled(map) {
            let (span, epoch) = (&record.span, record.epoch);
            match record.phase {
                Phase::Opening | Phase::Changing if self.has(record) => continue,
                // With some time left, so that the term outlasts the call.
                Phase::Opening | Phase::Changing if !shared.has_term_for(shared.term / 16) => break,
                Phase::Opening => node.open(span, epoch)?,
                Phase::Changing if self.frozen.contains_key(span) => node.thaw(span, epoch)?,
                Phase::Changing if self.held.contains_key(span) => node.raise_epoch(span, epoch)?,
                Phase::Changing => self.reshape(map, record)?,
                _ => continue,
            }
            self.hold(span, epoch);
        }
        Ok(())
    }

    /// Splits or merges, so that the node has that shard. Of a split, the left half comes first.
    fn reshape(&mut self, map: &Map, record: &Record) -> Result<(), ShardError> {
        let (span, epoch) = (&record.span, record.epoch);
        let next = map.shards.at(bounds(span).1).map(|next| &next.span);
        if let Some(right) = next
            && let Some(whole) = span.join(right)
            && self.held.contains_key(&whole)
        {
            self.shared.node.split(span, right, epoch)?;
            self.held.remove(&whole);
            self.hold(right, epoch);
            return Ok(());
        }
        // Spans sort by their starts. Only the left half has the same start, so it may be on either side.
        let before = self.held.range(..span).next_back();
        let near = before.into_iter().chain(self.held.range(span..).take(2));
        let halves: Vec<_> = near
            .map(|(half, _)| half.clone())
            .filter(|it| span.contains(it))
            .collect();
        // Only a foreign entry can ask for another change. The node refuses it, and the member stops.
        let [left, right] = &halves[..] else {
            return self.shared.node.raise_epoch(span, epoch);
        };
        self.shared.node.merge(left, right, epoch)?;
        self.held.remove(left);
        self.held.remove(right);
        Ok(())
    }

    fn import(
        &mut self,
        store: &dyn Store,
        map: &Map,
        is_over: impl Fn(Parcel) -> bool,
    ) -> Result<(), ShardError> {
        let mut parcels = BTreeMap::<_, Vec<_>>::new();
        for record in self.unsettled(map) {
            if let Some(parcel) = record.parcel().filter(|_| !self.has(record)) {
                parcels.entry(parcel).or_default().push(record);
            }
        }
        self.received.retain(|it| parcels.contains_key(it));
        // The term is renewed after the exports were made, so it outlasts every deadline that their holders know.
        if parcels.len() > self.received.len() && !self.shared.renew(store, self.session) {
            return Ok(());
        }
        for (parcel, records) in parcels {
            let mut exports = None;
            if !self.received.contains(&parcel) {
                exports = parcel::fetch_exports(store, parcel)
                    .map_err(|error| self.shared.report(error))
                    .ok();
            }
            for Record { span, epoch, .. } in records {
                let node = &self.shared.node;
                let export = exports.as_ref().and_then(|exports| exports.get(span));
                match export.map(|export| node.import(export, *epoch)) {
                    Some(Ok(())) => {}
                    // The parcel is read again after the next keep-alive.
                    Some(Err(ShardError::NoAuthority)) => return Ok(()),
                    _ if is_over(parcel) && self.shared.has_term_for(Duration::ZERO) => {
                        node.open(span, *epoch)?;
                    }
                    _ => continue,
                }
                self.hold(span, *epoch);
            }
            self.received.extend(exports.map(|_| parcel));
        }
        Ok(())
    }

    /// Freezes a batch of departing shards, and stores their exports: one parcel for each target.
    fn export(
        &mut self,
        store: &dyn Store,
        blobs: &mut Blobs,
        map: &Map,
    ) -> Result<(), ShardError> {
        let now = self.shared.node.precise_now();
        let mut targets = BTreeMap::<_, Vec<_>>::new();
        let room = map.batch().saturating_sub(self.frozen.len());
        let mut freezing = Vec::new();
        for record in self.unsettled(map) {
            let Phase::Departing(target) = record.phase else {
                continue;
            };
            match self.frozen.get(&record.span) {
                _ if !map.is_active(target) || !self.has(record) => continue,
                Some(Stage::Frozen) => {}
                None if freezing.len() < room && now >= self.resting_until => {
                    freezing.push(record.span.clone());
                }
                _ => continue,
            }
            targets.entry(target).or_default().push(record);
        }
        if !freezing.is_empty() {
            self.shared.node.freeze_all(&freezing)?;
            self.set_stage(&freezing, Stage::Frozen);
        }
        for records in targets.values() {
            let exports = records
                .iter()
                .map(|it| self.shared.node.export(&it.span, it.epoch + 1));
            let exports = exports.collect::<Result<Vec<_>, _>>()?;
            let stage = match blobs.send_exports(store, &exports) {
                Ok(parcel) => {
                    self.failed_uploads = 0;
                    Stage::Sent(parcel)
                }
                Err(error) => {
                    self.shared.report(error);
                    self.failed_uploads = self.failed_uploads.saturating_add(1);
                    let Some(rests) = self.failed_uploads.checked_sub(UPLOAD_TRIES) else {
                        continue;
                    };
                    let rest = FIRST_REST * (1 << rests.min(DOUBLINGS));
                    self.resting_until = self.shared.node.precise_now().saturating_add(rest);
                    Stage::Stuck
                }
            };
            self.set_stage(records.iter().map(|it| &it.span), stage);
        }
        Ok(())
    }

    fn set_stage<'s>(&mut self, spans: impl IntoIterator<Item = &'s Span>, stage: Stage) {
        self.frozen
            .extend(spans.into_iter().map(|span| (span.clone(), stage)));
    }

    /// Confirms the shards that the node serves now, and hands over or keeps those that are departing.
    pub(super) fn draft(&self, map: &mut Map) {
        let step = |record: &Record| match (record.phase, self.frozen.get(&record.span)) {
            _ if !self.has(record) => None,
            (Phase::Departing(target), stage)
                if stage == Some(&Stage::Stuck) || !map.is_active(target) =>
            {
                Some(record.advanced(self.session, 2, Phase::Changing))
            }
            (Phase::Departing(target), Some(Stage::Sent(parcel))) => {
                Some(record.advanced(target, 1, Phase::Arriving(*parcel)))
            }
            (Phase::Offered(_) | Phase::Departing(_), _) => None,
            _ => Some(record.in_phase(Phase::Served)),
        };
        let steps: Vec<_> = self.unsettled(map).filter_map(step).collect();
        map.shards.extend(steps);
    }

    /// The parcels that were stored for shards that are still frozen here.
    pub(super) fn parcels(&self) -> impl Iterator<Item = Parcel> {
        self.frozen.values().filter_map(|stage| match stage {
            Stage::Sent(parcel) => Some(*parcel),
            _ => None,
        })
    }
}

/// Closes all shards of the node, also those that the node's user has opened against the rules.
pub(super) fn close_all(node: &Node) -> Result<(), ShardError> {
    let spans: Vec<_> = node.shards().into_iter().map(|shard| shard.span).collect();
    node.close_all(&spans)
}

impl Drop for Holdings {
    fn drop(&mut self) {
        // It fails if the user changes shards at this moment, or without memory. It is repeated before the next term.
        let _ = close_all(&self.shared.node);
    }
}
