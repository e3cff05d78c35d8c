//! Ends a transaction, a session or a whole client on one node, for an operator.
//!
//! An id does not say which of the two it names, and a node may know neither yet. So each shard
//! gets the end of both, as if their coordinator had sent it. Moves and journals then carry these
//! ends like any others, and they refuse later requests.
//!
//! A client may have millions of holders. So each of them gets its end only in the shards that have
//! its records, and one request ends only some thousands.

use std::time::Duration;

use super::messages::{EndCounts, EndProgress, EndSubject, IfPrepared, SPAN_BYTES};
use super::spans::SpanSet;
use super::state::{JournalShards, OperatorEnd};
use crate::engine::Engine;
use crate::engine::seam::GuardOp;
use crate::node::Node;
use crate::node::holder_records::{Busy, RecordShard};
use crate::node::label::ClientRun;
use crate::queue::{SessionCore, TransactionPhase};
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::types::{HolderId, SharedSort, SlabMap};

/// A shard refuses the requests of the holder for so long at least.
const MEMORY: Duration = Duration::from_secs(300);
/// The most holders of a client that one request ends.
const MOST_HOLDERS: usize = 1 << 13;

/// Ends the subject in these shards, and begins the flushes of their journals.
pub(super) fn carry_out(
    node: &Node,
    subject: EndSubject,
    if_prepared: IfPrepared,
    spans: &SpanSet,
    mut shards: Vec<Arc<RecordShard>>,
) -> OperatorEnd {
    let engine = node.engine();
    let mut counts = EndCounts::default();
    let spares_prepared = if_prepared == IfPrepared::Spare;
    match subject {
        EndSubject::Holder(id) => {
            end_transaction(node, id, spares_prepared, &shards, &mut counts);
            if spares_prepared && counts.was_prepared {
                let groups = vec![JournalShards {
                    shards,
                    flush: None,
                }];
                let spans = spans.clone();
                return OperatorEnd {
                    counts,
                    spans,
                    groups,
                };
            }
            node.server.withdraw_placeholders(engine, id);
            let has_session_ended = end_session(engine, id, &shards, &mut counts);
            end_guarded_session(engine, id, &mut counts);
            // Afterwards: a shard that still serves was not exported without the ends.
            shards.retain(|shard| has_session_ended && shard.has_ended(id));
        }
        EndSubject::Client(origin) => {
            let client = ClientRun::new(origin, None);
            end_client(node, &client, spares_prepared, &mut shards, &mut counts);
        }
        EndSubject::Nothing => {}
    }

    let mut by_journal = SlabMap::<_, Vec<_>>::new();
    for shard in shards {
        let serial = shard.logged().map(|(log, _)| log.serial);
        by_journal.entry(serial).or_default().push(shard);
    }
    let with_flush = |shards: Vec<Arc<RecordShard>>| {
        let journal = engine.journals().zip(shards[0].logged());
        let spans = shards.iter().map(|shard| &shard.span);
        let flush = journal.map(|(journals, (log, _))| journals.flush_shards(log, spans, true));
        JournalShards { shards, flush }
    };
    OperatorEnd {
        counts,
        spans: spans.clone(),
        groups: by_journal.into_values().map(with_flush).collect(),
    }
}

/// Says which spans have the end for good.
pub(super) fn progress(end: &OperatorEnd) -> EndProgress {
    let mut confirmed = vec![];
    let mut is_pending = false;
    for JournalShards { shards, flush } in &end.groups {
        match flush.as_ref().map(|flush| flush.now()) {
            None => confirmed.extend(shards),
            Some(None) => is_pending = true,
            // The flush has to be one of the lead that has got the end.
            Some(Some(Ok(_))) => confirmed.extend(shards.iter().filter(|shard| !shard.has_left())),
            Some(Some(Err(_))) => {}
        }
    }
    let confirmed = SpanSet::of(confirmed.into_iter().map(|shard| shard.span.clone()));
    EndProgress {
        counts: end.counts,
        confirmed: confirmed.within(&end.spans).fitting(&[], 2 * SPAN_BYTES),
        is_pending,
    }
}

/// Ends holders of a client. Only the shards that have all of these ends stay in the list.
fn end_client(
    node: &Node,
    client: &ClientRun,
    spares_prepared: bool,
    shards: &mut Vec<Arc<RecordShard>>,
    counts: &mut EndCounts,
) {
    let engine = node.engine();
    let mut holders = vec![];
    shards.retain(|shard| {
        shard
            .holders_of(client)
            .map(|own| holders.extend(own))
            .is_some()
    });
    holders.retain(|holder| match *holder {
        Busy::Session(id) => {
            (engine.sessions.with_id(id)).is_some_and(|own| !own.is_closed_for_good())
        }
        Busy::Waiter(_) | Busy::Holder(_) => true,
    });
    counts.has_more = holders.len() > MOST_HOLDERS;
    if counts.has_more {
        holders.select_nth_unstable(MOST_HOLDERS);
        holders.truncate(MOST_HOLDERS);
    }
    holders.order();
    holders.dedup();
    let mut ended = foldhash::HashSet::default();
    for holder in holders {
        match holder {
            Busy::Waiter(id) | Busy::Holder(id) => {
                let was_prepared = std::mem::take(&mut counts.was_prepared);
                end_transaction(node, id, spares_prepared, &[], counts);
                if !(spares_prepared && counts.was_prepared) {
                    node.server.withdraw_placeholders(engine, id);
                    ended.insert(id);
                }
                counts.was_prepared |= was_prepared;
            }
            Busy::Session(id) => {
                if !end_session(engine, id, &[], counts) {
                    shards.clear();
                }
            }
        }
    }
    // A shard that was exported meanwhile still has these records.
    let was_missed =
        |holder: &Busy| matches!(holder, Busy::Waiter(id) | Busy::Holder(id) if ended.contains(id));
    shards.retain(|shard| {
        (shard.holders_of(client)).is_some_and(|left| !left.iter().any(was_missed))
    });
}

fn count_session(engine: &Engine, core: &SessionCore, counts: &mut EndCounts) {
    let _postponed = postpone();
    let book = core.book.lock();
    let mut leases = book.all_leases();
    let waiters = book.waiters.clone();
    drop(book);
    leases.order();
    leases.dedup();
    // It still lists those that have left with their shards.
    leases.retain(|&(key, token)| {
        engine
            .leases()
            .owned_until(&engine.name(key, token))
            .is_some()
    });
    counts.locks += leases.len() as u64;
    let waiters = waiters.iter().filter_map(std::sync::Weak::upgrade);
    counts.waits += waiters.filter(|waiter| !waiter.is_answered()).count() as u64;
}

/// Ends the node's part of a session with that id. False if the node can't open one.
fn end_session(
    engine: &Engine,
    id: HolderId,
    shards: &[Arc<RecordShard>],
    counts: &mut EndCounts,
) -> bool {
    let sessions = engine.sessions();
    let tick = engine.time.current_tick();
    let Ok(core) = sessions.part_of(id, engine.time.nearest_ttl(MEMORY), tick) else {
        return false;
    };
    if !core.is_over(tick) {
        count_session(engine, &core, counts);
    }
    // First: a request that finds the part over, but not closed, would open it anew.
    let mut book = core.book.lock();
    book.closed_late = Some(tick);
    book.asked_ttl = book.asked_ttl.max(MEMORY);
    drop(book);
    for shard in shards {
        sessions.record_in(&core, &shard.span);
    }
    sessions.end(&core, true);
    sessions.note(&core);
    let leases = engine.leases();
    leases.apply_to_arrived(&core, GuardOp::Close { unclean: true });
    true
}

/// Ends the transaction with that id, by its guard on this node or by its records. Each decides
/// against a `prepare` under the lock that the `prepare` takes.
fn end_transaction(
    node: &Node,
    id: HolderId,
    spares_prepared: bool,
    shards: &[Arc<RecordShard>],
    counts: &mut EndCounts,
) {
    let engine = node.engine();
    let transactions = engine.transactions();
    if let Some(core) = transactions.with_guard(id) {
        let has_waited = core.waiter().is_some();
        let state = core.state.lock();
        let (locks, phase) = (state.locks.len(), state.phase);
        drop(state);
        if transactions.abort_unless(&core, None, spares_prepared) {
            counts.locks += locks as u64;
            counts.waits += u64::from(has_waited);
            counts.was_prepared |= phase == TransactionPhase::Prepared;
        } else if core.state.lock().phase == TransactionPhase::Prepared {
            counts.was_prepared = true;
            return;
        }
    }
    let evicted = node
        .holders
        .evict(engine, id, MEMORY, spares_prepared, shards);
    counts.locks += evicted.locks;
    counts.waits += u64::from(evicted.has_waited);
    counts.was_prepared |= evicted.was_prepared;
}

/// Ends the session with that id, if its guard is on this node and has no coordinator.
fn end_guarded_session(engine: &Engine, id: HolderId, counts: &mut EndCounts) {
    if let Some(core) = engine.sessions().with_future_id(id)
        && engine.sessions().future_id(&core) == id
        && !core.is_over(engine.time.current_tick())
    {
        count_session(engine, &core, counts);
        // An error says that it has expired, which is as good.
        let _ = engine.leases().end_session(&core, true);
    }
}
