//! Calls of a lease's holder that the table can't decide alone: on a node, and under a term.
//!
//! | the key's shard | a guard or a transaction | a call by token |
//! |---|---|---|
//! | open | served | served |
//! | frozen | served: the export will have the change | refused |
//! | exported (frozen or closed) | changes only the copy, for a thaw, and fails | refused |
//! | closed without an export | the lease is over | refused |
//!
//! An export marks its shard, *then* reads the leases. A holder changes its lease, *then* reads the
//! mark. Both are sequentially consistent, so the change is in the export, or the holder finds the
//! mark and fails.
//!
//! A release by the word of its grant reads no mark. The freeze has changed that word, so such a
//! release came before it.

use super::LeaseHandler;
use crate::table::{FIRST_HOLD, GrantId, Handle, Layout, LeaseMiss};
use crate::types::{Key, Timestamp, Token};

/// Why a holder's release has not found its lease in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReleaseFailure {
    Ended(LeaseMiss),
    /// It is released, but its term had lapsed.
    Lapsed,
    /// Only its next node can release it.
    Exported,
}

impl<L: Layout> LeaseHandler<'_, L> {
    /// Whether the key's term is valid at that reading, and its shard is not exported.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_sure(self, key: Key, now: Timestamp) -> bool {
        let engine = self.engine;
        (engine.time.vouches_for_all(now) || !engine.terms().has_lapsed(key))
            && !engine.shards().is_exported(key)
    }

    /// Called after a holder has ended a lease in the table. False if an export may have read it
    /// just before: then the release counts as failed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::engine) fn released_in_table(self, key: Key) -> bool {
        !self.engine.shards().is_exported(key)
    }

    /// Runs a holder's `release`, which changes nothing if it fails.
    pub(crate) fn release_here(
        self,
        key: Key,
        release: impl Fn() -> Result<(), LeaseMiss>,
    ) -> Result<(), ReleaseFailure> {
        let engine = self.engine;
        let shards = engine.shards();
        loop {
            let before = shards.generation();
            if shards.is_exported(key) {
                // The copy ends, since the holder can't try again after a thaw.
                let _ = release();
                return Err(ReleaseFailure::Exported);
            }
            let has_lapsed = engine.terms().has_lapsed(key);
            match release() {
                Ok(()) if has_lapsed => return Err(ReleaseFailure::Lapsed),
                Err(_) if shards.generation() != before => {}
                released => return released.map_err(ReleaseFailure::Ended),
            }
        }
    }

    /// The release of a guard that is not [sure](Self::is_sure) of its lease.
    #[cold]
    #[inline(never)]
    pub(super) fn release_in_doubt(
        self,
        handle: Handle,
        key: Key,
        token: Token,
        dropped: bool,
    ) -> Result<(), ReleaseFailure> {
        let _pin = self.engine.shards().pin(key, &key);
        self.release_here(key, || {
            self.release_slow(handle, key, token, self.engine.time.now(), dropped)
        })
    }

    /// See [`RecordHost::release_hold`](crate::engine::seam::RecordHost::release_hold).
    #[inline]
    pub(crate) fn release_counted(self, name: &GrantId) -> bool {
        let records = self.engine.records();
        records.is_some_and(|records| records.release_hold(self.engine, (name.key, name.token)))
    }

    /// Leaves one hold of a lease for its holder on another node. After an `unclean` end, its
    /// lock-delay begins.
    pub(crate) fn release_remote(self, name: &GrantId, unclean: bool) -> Result<(), LeaseMiss> {
        let _intervention = self.intervene(name);
        if unclean {
            self.engine.queues().fail_hold(name);
        }
        self.release_by_key(name, self.engine.time.now())
    }

    /// Leaves the holds of a session that has ended on another node.
    pub(crate) fn release_session_holds(
        self,
        name: &GrantId,
        unclean: bool,
    ) -> Result<(), LeaseMiss> {
        if self.owned_until(name).is_none() {
            return Err(LeaseMiss::Expired);
        }
        let holds = self
            .engine
            .queues()
            .read_holder(name, |holder| Some(holder.session_holds()));
        for hold in holds.unwrap_or_else(|| vec![FIRST_HOLD]) {
            // An error says that it has ended before.
            let _ = self.release_remote(&GrantId { hold, ..*name }, unclean);
        }
        // An export that has just begun refuses the release of a hold.
        if self.engine.shards().is_exported(name.key) {
            return Err(LeaseMiss::Expired);
        }
        Ok(())
    }
}
