//! The checks of an export before its import. Its bytes may come from anywhere.

use crate::checkpoint::{Saved, SavedRange};
use crate::node::export_content::{Epochs, Exported};
use crate::node::handler::NodeHandler;
use crate::queue::LockName;
use crate::routing::ShardError;
use crate::types::{Epoch, Key, Nanos, OwnerId};

impl NodeHandler<'_> {
    /// Fails if this node has the export already, or knows of something later.
    pub(super) fn check_stale(self, export: &Exported) -> Result<(), ShardError> {
        let span = &export.span;
        let Epochs { source, next } = export.epochs;
        let map = self.routes.map();
        for record in map.overlapping(span) {
            if record.is_imported && record.span == *span && record.gate.epoch() == next {
                return Err(ShardError::RepeatedExport);
            }
            let known = match record.gate.epoch() {
                later if later > source => later,
                same if same == source && record.exported_for > next => record.exported_for,
                _ => continue,
            };
            return Err(ShardError::StaleExport {
                source_epoch: source.0,
                known: known.0,
            });
        }
        map.check_closed(span)
    }

    /// Fails unless a shard of this node could have had these leases.
    pub(super) fn check_content(self, export: &Exported) -> Result<(), ShardError> {
        let Epochs { source, next } = export.epochs;
        self.routes.routing.check(&export.span)?;
        self.check_epoch(source, Epoch::NONE)?;
        self.check_epoch(next, source)?;
        let time = &self.engine.time;
        let reason = if self.has_later_token(export) {
            "a token is of a later epoch"
        } else if !self.needs_its_names(export) {
            "a key has a name that it does not need"
        } else if !self.is_within_span(export) {
            "a key is outside of the span"
        } else if !export.holders_own_their_locks() {
            "a transaction or a session has a lock that is not its own"
        } else if !export.numberings_fit() {
            "a lease has other entries than its numbers say"
        } else if time.resumed(time.now(), export.longest_lock()).is_none() {
            "a lease lasts longer than this node can count"
        } else {
            return Ok(());
        };
        Err(ShardError::malformed(reason))
    }

    fn has_later_token(self, export: &Exported) -> bool {
        let last = self.routes.last_token(export.epochs.source);
        export.content.leases.iter().any(|lease| lease.token > last)
            || export.content.ranges.iter().any(|range| range.token > last)
    }

    fn needs_its_names(self, export: &Exported) -> bool {
        for (key, name) in &export.names {
            if !self.routes.needs_name(*key) || name.is_empty() || !export.has_key(*key) {
                return false;
            }
        }
        export
            .holders
            .labels
            .iter()
            .all(|(key, _)| export.has_key(*key))
    }

    fn is_within_span(self, export: &Exported) -> bool {
        let mut ranges = export.content.ranges.iter();
        export.keys().all(|key| self.is_routed_to_span(export, key))
            && ranges.all(|range| self.engine.spaces().fits(&export.span, range))
    }

    #[inline(never)]
    fn is_routed_to_span(self, export: &Exported, key: Key) -> bool {
        let routes = self.routes;
        let at = export.names.binary_search_by_key(&key, |named| named.0);
        let name = at.ok().map(|at| &*export.names[at].1);
        // The gate goes by the name that this node has, if it has one.
        let agrees = routes.name_of(key).is_none_or(|own| Some(&*own) == name);
        let is_routed = agrees && name.is_some() == routes.needs_name(key);
        is_routed && routes.at(key, name, |position| export.span.has(position)) == Some(true)
    }
}

impl Exported {
    /// Whether the key is held, under a lock-delay, or has a limit.
    fn has_key(&self, key: Key) -> bool {
        let leases = &self.content.leases;
        leases.binary_search_by_key(&key, |lease| lease.key).is_ok()
            || self.content.delay_of(key).is_some()
            || self.content.limit_of(key).is_some()
    }

    fn lease(&self, lock: &LockName) -> Option<&Saved> {
        let leases = &self.content.leases;
        leases.get(leases.binary_search_by_key(lock, Saved::name).ok()?)
    }

    fn range(&self, lock: &LockName) -> Option<&SavedRange> {
        let ranges = &self.content.ranges;
        ranges.get(ranges.binary_search_by_key(lock, SavedRange::name).ok()?)
    }

    /// Whether a transaction of that owner may list the lock. One that is missing or was
    /// transferred is lost.
    fn may_list(&self, owner: OwnerId, lock: &LockName) -> bool {
        if let Some(lease) = self.lease(lock)
            && lease.owner != owner
            && self.transferred.binary_search(lock).is_err()
        {
            return false;
        }
        self.range(lock)
            .is_none_or(|range| range.owner == owner || range.was_transferred)
    }

    fn holders_own_their_locks(&self) -> bool {
        let mut listed = vec![];
        for saved in &self.holders.records {
            let owner = saved.id.owner();
            listed.extend(saved.locks.iter().map(|(lock, _)| (*lock, owner)));
        }
        // In this order, each search finds its path in the CPU's cache.
        listed.sort_unstable();
        let mut sessions = self.holders.sessions.iter();
        (listed.iter()).all(|(lock, owner)| self.may_list(*owner, lock))
            && sessions.all(|saved| saved.leases.iter().all(|lock| self.lease(lock).is_some()))
    }

    fn numberings_fit(&self) -> bool {
        let leases = &self.content.leases;
        self.holders.holds.iter().all(|(lease, numbering)| {
            let first = leases.partition_point(|hold| hold.name() < *lease);
            let holds = leases[first..]
                .iter()
                .take_while(|hold| hold.name() == *lease);
            numbering.fits(lease.1, holds.count())
        })
    }

    /// The most time that any of its locks has left.
    fn longest_lock(&self) -> Nanos {
        let mut longest = Nanos::ZERO;
        for lease in &self.content.leases {
            longest = longest.max(lease.remaining);
        }
        for range in &self.content.ranges {
            longest = longest.max(range.remaining);
        }
        longest
    }
}
