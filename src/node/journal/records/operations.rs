//! How the records of a shard add operations to a cut.

use std::sync::Arc;

use super::{CHANGE_SIZE, Likely, NotedEnd, ShardCut, size_of_client, size_of_rest};
use crate::node::ended_transactions::{TransactionEnd, TransactionEnding, fingerprint};
use crate::node::journal::delta::operation::{DeltaOperation, Frees, OperationHead, PlainGrant};
use crate::node::label::ClientRun;
use crate::node::stored_record::HolderKind;
use crate::queue::LockName;
use crate::types::{HolderId, Key, Mode, Timestamp};

/// The most bytes of an operation, without its head and its name.
const OPERATION_SIZE: usize = 60;
const HEAD_SIZE: usize = 90;

/// About its bytes.
#[inline]
fn size_of_end(end: &TransactionEnd) -> usize {
    let mut size = CHANGE_SIZE + 16 * end.released.len();
    if let TransactionEnding::CommittedInPart(ranges) = &end.ending {
        for (_, rest) in ranges.iter() {
            size += size_of_rest(rest);
        }
    }
    size
}

/// A large end without these locks, if all are among its released ones. A small one stays whole,
/// since several shards share it.
fn without_locks(
    end: &TransactionEnd,
    locks: impl Iterator<Item = LockName>,
) -> Option<TransactionEnd> {
    if end.released.len() <= TransactionEnd::FEW_LOCKS {
        return None;
    }
    let mut rest: foldhash::HashSet<_> = end.released.iter().copied().collect();
    let known: foldhash::HashSet<_> = locks.map(fingerprint).collect();
    if !known.iter().all(|lock| rest.remove(lock)) {
        return None;
    }
    let rest = end
        .released
        .iter()
        .copied()
        .filter(|lock| rest.contains(lock));
    Some(TransactionEnd::new(
        end.id,
        end.ending.clone(),
        rest.collect(),
    ))
}

impl ShardCut<'_> {
    /// The index of a head, which the holder's operations in all shards share.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn index_of(&mut self, head: &OperationHead) -> usize {
        let output = &mut *self.output;
        let heads = &mut output.operations.heads;
        // A lease is in one shard, and mostly has one operation.
        let index = match head.kind {
            HolderKind::Lease => &mut heads.len(),
            _ => output.last_heads.entry(head.id).or_insert(heads.len()),
        };
        if heads.get(*index) != Some(head) {
            *index = heads.len();
            heads.push(head.clone());
            output.size += HEAD_SIZE;
        }
        *index
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn push(&mut self, operation: DeltaOperation) {
        self.output.size += OPERATION_SIZE;
        self.output.operations.list.push(operation);
    }

    /// Whether the delta has room for an operation on the key, and no row of it.
    #[inline]
    fn is_open_for(&self, key: Key) -> bool {
        !self.is_full() && key.space_of_lock().is_none() && self.reading.row(key).is_none()
    }

    /// Adds a lock that no image has had, if a grant can stand for it. Then the caller keeps its
    /// name.
    #[inline]
    pub(crate) fn add_grant(
        &mut self,
        head: &OperationHead,
        key: Key,
        likely: Likely<'_>,
        (step, mode): (u64, Mode),
    ) -> bool {
        let engine = self.journals.engine;
        let is_possible = !matches!(mode, Mode::Permit { .. })
            && self.is_open_for(key)
            && (likely.name.is_some() || self.journals.needs_no_name(key))
            && self.image.takes_grant(head.id, key, mode);
        if !is_possible {
            return false;
        }
        let lease = engine
            .queues()
            .plain_lease(likely.handle, key, likely.token);
        let Some(lease) =
            lease.filter(|own| own.owner == head.id.owner() && own.mode.get() == mode)
        else {
            return false;
        };
        let name = likely.name.or(likely.told).map(|name| &**name);
        self.output.size += name.map_or(0, <[u8]>::len);
        if ClientRun::position(&self.output.operations.clients, head.id).is_none() {
            self.add_client_of(head.id);
        }
        let head = self.index_of(head);
        let grant = PlainGrant {
            key,
            token: likely.token,
            deadline: engine.time.start_of(lease.deadline),
            step,
            mode,
            name: self.output.operations.names.add(name),
            is_name_told: likely.told.is_some(),
        };
        self.push(DeltaOperation::Grant { head, grant });
        true
    }

    /// Called for the first grant of each client, and so for the first one of the delta.
    #[inline(never)]
    fn add_client_of(&mut self, id: HolderId) {
        let engine = self.journals.engine;
        let operations = &mut self.output.operations;
        (operations.date).get_or_insert_with(|| engine.date_of(engine.time.now()));
        if let Some(client) = engine.node_state().names.lock().client_of(id) {
            let at = (operations.clients).partition_point(|own| own.origin < client.origin);
            operations.clients.insert(at, Arc::clone(client));
            self.output.size += size_of_client(client);
        }
    }

    /// Adds a holder's new head, and a heartbeat unless `until` is 0.
    #[inline]
    pub(crate) fn add_renewal(&mut self, head: &OperationHead, until: Timestamp) {
        let head = self.index_of(head);
        self.push(DeltaOperation::Renew { head, until });
    }

    /// Adds the end of a lease that its holder has released, if an operation can stand for it.
    pub(crate) fn add_release(
        &mut self,
        id: HolderId,
        lock: LockName,
        is_remembered: bool,
    ) -> bool {
        let is_possible = self.is_open_for(lock.0) && self.image.takes_release(id, lock);
        if is_possible {
            self.push(DeltaOperation::Release {
                id,
                lock,
                is_remembered,
            });
        }
        is_possible
    }

    /// Whether the cut has read locks in spaces.
    #[inline]
    pub(crate) fn has_read_ranges(&self) -> bool {
        !self.reading.ranges.is_empty()
    }

    /// Adds an end in place of the releases of these leases, if the image lists just these for its
    /// holder, and ranges that the cut has found over. Returns those ranges. The holder has no
    /// other change in this cut.
    ///
    /// The keys may have rows too: a lease is over for good, whenever its row was read.
    pub(crate) fn add_end_of_all(
        &mut self,
        until: Timestamp,
        end: &Arc<TransactionEnd>,
        leases: impl ExactSizeIterator<Item = LockName> + Clone,
    ) -> Option<Vec<LockName>> {
        let is_releasable = |lock @ (key, token): LockName| {
            let row = self.reading.row(key);
            self.image.can_free(end.id, lock)
                && row.is_none_or(|row| row.has_plain(token) || row.deadline(token).is_none())
        };
        if self.is_full() {
            return None;
        }
        let mut ranges = vec![];
        if self.has_read_ranges() {
            let is_over = |lock: &LockName| matches!(self.reading.ranges.get(lock), Some(None));
            ranges.extend(self.image.ranges_of(end.id).filter(is_over));
        }
        let count = leases.len() + ranges.len();
        if count == 0 || self.image.count_of(end.id) != count || !leases.clone().all(is_releasable)
        {
            return None;
        }
        self.reading.freed_ranges.extend(&ranges);
        let locks = leases.chain(ranges.iter().copied());
        let names = locks.flat_map(|lock| self.image.names_of(end.id, lock));
        let (frees, end) = match without_locks(end, names) {
            Some(rest) => (Frees::AllAsReleased, Arc::new(rest)),
            None => (Frees::All, Arc::clone(end)),
        };
        self.output.size += size_of_end(&end);
        self.push(DeltaOperation::End { frees, until, end });
        Some(ranges)
    }

    /// Takes back the grants and releases for which `takes` returns true.
    pub(crate) fn take_back(&mut self, mut takes: impl FnMut(Key, HolderId) -> bool) {
        let operations = &mut self.output.operations;
        let removed = operations
            .list
            .extract_if(self.first_operation.., |own| match own {
                DeltaOperation::Grant { head, grant } => {
                    takes(grant.key, operations.heads[*head].id)
                }
                DeltaOperation::Release { id, lock, .. } => takes(lock.0, *id),
                DeltaOperation::Renew { .. }
                | DeltaOperation::End { .. }
                | DeltaOperation::Commit { .. } => false,
            });
        self.output.size -= OPERATION_SIZE * removed.count();
    }

    /// Lets the releases count for the commits whose ends have to wait for a later delta.
    #[cold]
    pub(crate) fn remember_releases(&mut self, ends: &[NotedEnd]) {
        let mut released = None;
        for operation in &mut self.output.operations.list[self.first_operation..] {
            if let DeltaOperation::Release {
                lock,
                is_remembered,
                ..
            } = operation
            {
                let released: &mut foldhash::HashSet<_> = released
                    .get_or_insert_with(|| ends.iter().flat_map(|own| &own.end.released).collect());
                *is_remembered |= released.contains(&fingerprint(*lock));
            }
        }
    }

    /// Takes the ends that fit.
    #[inline]
    pub(crate) fn add_ends(&mut self, ends: &mut Vec<NotedEnd>) {
        let mut count = 0;
        while count < ends.len() && (count == 0 || !self.is_overfull()) {
            self.output.size += size_of_end(&ends[count].end);
            count += 1;
        }
        for NotedEnd { until, end, .. } in ends.drain(..count) {
            self.output
                .operations
                .list
                .push(match (&end.ending, &end.released[..]) {
                    (TransactionEnding::Committed, &[lock]) => DeltaOperation::Commit {
                        id: end.id,
                        lock,
                        until,
                    },
                    _ => DeltaOperation::End {
                        frees: Frees::Named,
                        until,
                        end,
                    },
                });
        }
    }
}
