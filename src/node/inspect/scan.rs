//! Finds the locks of a page on one node.
//!
//! No index has the order of a list, since each grant would have to pay for it. So a page reads all
//! *parts* of the node, in this order:
//!
//! | parts | have |
//! |---|---|
//! | the stripes of the records | the locks of coordinators, with their holders and names |
//! | the guards | the published locks of the node's own transactions |
//! | the classes of the table | all leases, also those without a record; the blocked keys |
//! | the spaces | all positions and ranges |
//! | the queues | all waiters |
//!
//! A lock stays in its part, so a scan finds each one that lasts throughout. One request reads a
//! *slice*: parts until it has seen some 30,000 locks. It notes only their rows, and then describes
//! the first of those. The asking node merges the slices, so this one keeps nothing between them.

use std::cell::RefCell;
use std::time::Duration;

use super::format::{size_of_item, size_of_key};
use super::found::{HotKey, KeyName, LONGEST_NAME, Lock, RowId};
use super::merged::sort_by_heat;
use super::messages::{
    Census, Findings, ITEM_BYTES, InspectionTask, ListQuestion, ListedLock, MOST_BLOCKERS,
    RowFilter, Slice,
};
use super::query::Query;
use super::spans::SpanSet;
use crate::engine::{RangePlacement, Rival};
use crate::node::Node;
use crate::node::holder_records::{HolderRecords, RecordedLock};
use crate::queue::{LockName, SessionCore, TransactionCore, TransactionPhase, Waiter};
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::types::{FencingToken, HolderId, Key, Mode, OwnerId, SlabMap, Token};

/// A slice ends after so many locks and empty parts.
const SLICE: usize = 1 << 15;
/// A scan begins anew if the table has grown by more than so many doublings.
const MOST_GROWTH: u32 = 8;

/// Where a row was found.
enum RowSource {
    Record(RecordedLock),
    Guard(Arc<TransactionCore>),
    Engine,
    Blocked,
    Queue(Arc<Waiter>),
}

/// The first rows that may be on the page.
struct Candidates<'l> {
    listing: &'l ListQuestion,
    rows: Vec<(RowId, RowSource)>,
    /// Rows behind this one were left out.
    last: Option<RowId>,
    seen: usize,
}

impl Candidates<'_> {
    fn offer(&mut self, row: RowId, owner: Option<OwnerId>, source: impl FnOnce() -> RowSource) {
        self.seen += 1;
        let ListQuestion { query, rows, last } = self.listing;
        if query.after.is_some_and(|after| row <= after)
            || self.last.or(*last).is_some_and(|last| row > last)
            || !query.admits(owner)
            || matches!(rows, RowFilter::Only(rows) if rows.binary_search(&row).is_err())
        {
            return;
        }
        self.rows.push((row, source()));
        // One part may have any number of locks.
        if self.rows.len() == 4 * SLICE {
            let (_, middle, _) = self.rows.select_nth_unstable_by_key(2 * SLICE, |own| own.0);
            let last = middle.0;
            self.rows.retain(|own| own.0 <= last);
            self.last = Some(last);
        }
    }
}

fn held(key: Key, token: Token) -> RowId {
    RowId {
        key,
        waits: false,
        number: token.0,
    }
}

fn waiting(waiter: &Waiter) -> RowId {
    RowId {
        key: waiter.key(),
        waits: true,
        number: waiter.number(),
    }
}

/// Reads one slice. Returns the next one, if there is any. `None` if the scan has to begin anew.
pub(super) fn list(
    node: &Node,
    task: &InspectionTask,
    listing: &ListQuestion,
) -> Option<(Findings, Option<Slice>)> {
    let engine = node.engine();
    let mut slice = task.slice;
    if slice.part == 0 {
        slice.bits = engine.scan().class_bits() as u8;
    }
    let bits = u32::from(slice.bits);
    if engine.scan().class_bits() > bits + MOST_GROWTH {
        return None;
    }
    let stripes = HolderRecords::PARTS as u64;
    let classes = stripes + 1;
    let spaces = classes + (1 << bits);
    let queues = spaces + 1;
    if listing.rows == RowFilter::Waiters {
        slice.part = slice.part.max(queues);
    }
    let mut found = Candidates {
        listing,
        rows: vec![],
        last: None,
        seen: 0,
    };
    let mut counter = CensusTaker::new(node, &task.spans, &listing.query);
    while slice.part <= queues && found.seen < SLICE {
        if slice.part < stripes {
            let mut locks = vec![];
            node.holders
                .each_lock(slice.part as usize, &mut |(key, token), owner, recorded| {
                    found.offer(held(key, token), Some(owner), || {
                        RowSource::Record(recorded())
                    });
                    if counter.wants(key, Some(owner)) {
                        locks.push(((key, token), recorded().name.is_some()));
                    }
                });
            // Afterwards, since the visit must take no lock.
            for (lock, has_name) in locks {
                counter.count_record(lock, has_name);
            }
        } else if slice.part < classes {
            for core in engine.transactions.guarded() {
                for (key, token) in core.locks() {
                    let source = || RowSource::Guard(Arc::clone(&core));
                    found.offer(held(key, token), Some(core.owner), source);
                }
            }
        } else if slice.part < spaces {
            let class = (slice.part - classes) as usize;
            let (leases, blocked) = engine.scan().leases_and_blocked(class, bits);
            for lease in leases.into_iter().map(|seen| seen.contents) {
                found.offer(held(lease.key, lease.token), Some(lease.owner), || {
                    RowSource::Engine
                });
                counter.count_lease((lease.key, lease.token), lease.owner);
            }
            for key in blocked {
                found.offer(held(key, Token::NONE), None, || RowSource::Blocked);
                counter.count_blocked(key);
            }
        } else if slice.part == spaces {
            engine.spaces().each_lock(&mut |(key, token), owner| {
                found.offer(held(key, token), Some(owner), || RowSource::Engine);
            });
        } else {
            for waiter in engine.waits().all() {
                let owner = waiter.request.plain.owner;
                counter.count_waiter(&waiter, owner);
                found.offer(waiting(&waiter), Some(owner), || RowSource::Queue(waiter));
            }
        }
        found.seen += 1;
        slice.part += 1;
    }
    let next = (slice.part <= queues).then_some(slice);
    let mut findings = describe_first(node, &task.spans, found);
    findings.census = counter.census;
    Some((findings, next))
}

/// Takes the [`Census`] of a slice.
struct CensusTaker<'c> {
    /// It has no prefix.
    describer: Describer<'c>,
    query: &'c Query,
    census: Census,
}

impl<'c> CensusTaker<'c> {
    fn new(node: &'c Node, spans: &'c SpanSet, query: &'c Query) -> Self {
        Self {
            describer: Describer::new(node, spans, &[]),
            query,
            census: Census::default(),
        }
    }

    /// Whether such a lock may count. It takes no lock.
    fn wants(&self, key: Key, owner: Option<OwnerId>) -> bool {
        let query = self.query;
        !query.prefix.is_empty() && query.after.is_none() && key.hides_name() && query.admits(owner)
    }

    fn is_unnamed(&self, key: &KeyName) -> bool {
        key.name.is_none() && key.range.is_none() && !key.starts_with(&self.query.prefix)
    }

    /// Whether the lock is in force in the spans, and the table has no name for it.
    fn is_unnamed_in_table(&self, lock: LockName) -> bool {
        let engine = self.describer.node.engine();
        let place = engine.spaces().placement_of_lock(lock);
        let key = self.describer.key(lock.0, None, place);
        key.is_some_and(|key| self.is_unnamed(&key)) && engine.scan().describe(lock).is_some()
    }

    fn count_record(&mut self, lock: LockName, has_name: bool) {
        if self.is_unnamed_in_table(lock) {
            self.census.told += u64::from(has_name);
            self.census.untold += u64::from(!has_name);
        }
    }

    fn count_lease(&mut self, lock: LockName, owner: OwnerId) {
        if self.wants(lock.0, Some(owner)) && self.is_unnamed_in_table(lock) {
            self.census.leases += 1;
        }
    }

    fn count_waiter(&mut self, waiter: &Arc<Waiter>, owner: OwnerId) {
        if self.wants(waiter.key(), Some(owner))
            && let Some(lock) = self.describer.waiter(waiter)
        {
            self.census.others += u64::from(self.is_unnamed(&lock.key));
        }
    }

    fn count_blocked(&mut self, key: Key) {
        if self.wants(key, None)
            && let Some(key) = self.describer.key(key, None, None)
        {
            self.census.others += u64::from(self.is_unnamed(&key));
        }
    }
}

/// Describes as many candidates as meet the conditions, and fit into the page and the reply.
fn describe_first(node: &Node, spans: &SpanSet, mut found: Candidates<'_>) -> Findings {
    let ListQuestion { query, rows, .. } = found.listing;
    let describer = Describer::new(node, spans, &query.prefix);
    // Of two candidates for a row, the record or the guard knows more.
    (found.rows).sort_unstable_by_key(|(row, source)| (*row, matches!(source, RowSource::Engine)));
    found.rows.dedup_by_key(|own| own.0);
    let mut findings = Findings {
        last: found.last,
        ..Findings::default()
    };
    let mut bytes = 0;
    for (row, source) in &found.rows {
        let lock = match source {
            RowSource::Record(recorded) => describer.holder(*row, Some(recorded), None),
            RowSource::Guard(core) => describer.holder(*row, None, Some(core)),
            RowSource::Engine => describer.holder(*row, None, None),
            RowSource::Blocked => describer.blocked(*row),
            RowSource::Queue(waiter) => describer.waiter(waiter),
        };
        let is_wanted = |lock: &Lock| {
            query.holder.is_none_or(|id| lock.holder == Some(id))
                && (*rows != RowFilter::Prepared || lock.is_prepared)
        };
        let Some(lock) = lock.filter(is_wanted) else {
            continue;
        };
        if findings.items.len() == query.limit || bytes >= ITEM_BYTES {
            findings.last = findings.items.last().map(|item| item.lock.row());
            break;
        }
        let mut blockers = vec![];
        if let (RowSource::Queue(waiter), RowFilter::Waiters) = (source, rows) {
            let key = waiter.key();
            if !waiter.request.is_in_space() && node.engine().scan().blocked_for(key).is_some() {
                blockers.push(held(key, Token::NONE));
            }
            let rivals = node
                .engine()
                .waits()
                .in_the_way_of(waiter, MOST_BLOCKERS + 1);
            blockers.extend(rivals.into_iter().map(|rival| match rival {
                Rival::Lock((key, token)) => held(key, token),
                Rival::Waiter(ahead) => waiting(&ahead),
            }));
        }
        let has_more_blockers = blockers.len() > MOST_BLOCKERS;
        blockers.truncate(MOST_BLOCKERS);
        let item = ListedLock {
            lock,
            blockers,
            has_more_blockers,
        };
        bytes += size_of_item(&item);
        findings.items.push(item);
    }
    findings
}

/// The keys in these spans that have the most waiters.
pub(super) fn hot_keys(node: &Node, spans: &SpanSet, limit: usize) -> Vec<HotKey> {
    let engine = node.engine();
    let mut by_key = SlabMap::<Key, Vec<Arc<Waiter>>>::new();
    for waiter in engine.waits().all() {
        by_key.entry(waiter.key()).or_default().push(waiter);
    }
    let now = engine.time.now();
    let mut queues: Vec<_> = by_key.into_values().collect();
    queues.sort_by_cached_key(|queue| {
        let since = queue.iter().map(|waiter| waiter.since).min();
        (std::cmp::Reverse(queue.len()), since)
    });
    let describer = Describer::new(node, spans, &[]);
    let mut hot = vec![];
    let mut bytes = 0;
    for queue in queues {
        if hot.len() == limit || bytes >= ITEM_BYTES {
            break;
        }
        // The first ones are the most likely to have left.
        let Some(lock) = queue
            .iter()
            .rev()
            .find_map(|waiter| describer.waiter(waiter))
        else {
            continue;
        };
        let ages = queue
            .iter()
            .map(|waiter| now.saturating_duration_since(waiter.since));
        bytes += size_of_key(&lock.key) + lock.node.len();
        hot.push(HotKey {
            key: lock.key,
            waiters: queue.len() as u64,
            longest_wait: ages.clone().max().unwrap_or_default(),
            total_wait: ages.fold(Duration::ZERO, Duration::saturating_add),
            node: lock.node,
        });
    }
    sort_by_heat(&mut hot);
    hot
}

/// The name of a key: its own bytes, the table's label, or the one that a coordinator has `told`.
pub(super) fn name_of(node: &Node, key: Key, told: Option<&[u8]>) -> Option<Vec<u8>> {
    let cut = |name: &[u8]| name[..name.len().min(LONGEST_NAME)].to_vec();
    let known = key.short_name().or_else(|| told.map(cut));
    let engine = node.engine();
    let known = known.or_else(|| engine.table.with_name(key, cut));
    known.or_else(|| Some(cut(&engine.node_state().names.lock().outlasting(key)?)))
}

/// Describes the locks that are in these spans, and whose names have the prefix.
struct Describer<'d> {
    node: &'d Node,
    spans: &'d SpanSet,
    prefix: &'d [u8],
    /// By owner. One may have many sessions, so these are not searched for each lease.
    arrived: RefCell<foldhash::HashMap<OwnerId, Arrived>>,
}

/// The leases that have arrived with a part of their session, and could not enter it.
type Arrived = foldhash::HashMap<LockName, Arc<SessionCore>>;

impl<'d> Describer<'d> {
    fn new(node: &'d Node, spans: &'d SpanSet, prefix: &'d [u8]) -> Self {
        Self {
            node,
            spans,
            prefix,
            arrived: RefCell::default(),
        }
    }

    fn arrived_with(&self, owner: OwnerId, lease: LockName) -> Option<Arc<SessionCore>> {
        let read = || {
            self.node
                .engine()
                .sessions()
                .arrived(owner)
                .into_iter()
                .collect()
        };
        let mut arrived = self.arrived.borrow_mut();
        arrived
            .entry(owner)
            .or_insert_with(read)
            .get(&lease)
            .cloned()
    }

    fn key(&self, key: Key, told: Option<&[u8]>, place: Option<RangePlacement>) -> Option<KeyName> {
        let mut named = KeyName {
            key,
            name: None,
            is_cut: false,
            range: None,
        };
        let routes = self.node.engine().node().routes;
        if let Some(RangePlacement { mut range, extent }) = place {
            let is_long = |bound: &Vec<u8>| bound.len() > LONGEST_NAME;
            named.is_cut = is_long(&range.start) || range.end.as_ref().is_some_and(is_long);
            range.start.truncate(LONGEST_NAME);
            range
                .end
                .iter_mut()
                .for_each(|end| end.truncate(LONGEST_NAME));
            named.range = Some(range);
            let is_here = self.spans.has(extent.start()) || self.spans.overlaps(&extent);
            return (is_here && named.starts_with(self.prefix)).then_some(named);
        }
        if let Some(name) = name_of(self.node, key, told) {
            named.set_name(self.node, name);
        }
        let is_here = || routes.at(key, None, |position| self.spans.has(position)) == Some(true);
        (named.starts_with(self.prefix) && is_here()).then_some(named)
    }

    /// `None` also if the lock is over.
    fn holder(
        &self,
        row: RowId,
        recorded: Option<&RecordedLock>,
        guard: Option<&Arc<TransactionCore>>,
    ) -> Option<Lock> {
        let engine = self.node.engine();
        let name = (row.key, Token(row.number));
        let told = recorded.and_then(|own| own.name.as_deref());
        let key = self.key(row.key, told, engine.spaces().placement_of_lock(name))?;
        let lease = engine.scan().describe(name)?;
        let recorded = recorded.filter(|_| !lease.was_transferred);
        let guard = match guard {
            // Its space knows the transaction of a range that is not published yet.
            None if recorded.is_none() && key.range.is_some() => {
                engine.transactions().publisher(lease.owner, name)
            }
            _ => guard.filter(|core| core.owner == lease.owner).cloned(),
        };
        let session = lease
            .session
            .or_else(|| self.arrived_with(lease.owner, name));
        let session = session.filter(|_| !lease.was_transferred);
        let now = engine.time.now();
        let age_here = (lease.granted).map(|time| now.saturating_duration_since(time));
        let lock = Lock {
            holder: recorded.map(|own| own.id),
            is_prepared: recorded.is_some_and(|own| own.is_prepared),
            token: Some(FencingToken::granted(name.1)),
            remaining: Some(lease.remaining),
            permits: lease.attributes.permits_in(lease.mode),
            limit: lease.set_limit,
            value: lease.attributes.value,
            age: recorded.map_or(age_here, |own| own.age(engine, age_here)),
            ..self.lock(key, row, lease.owner, lease.mode)
        };
        let session = session.map(|core| engine.sessions().future_id(&core));
        Some(self.with_holder(lock, guard.as_ref(), session))
    }

    /// `None` also if the key is free again.
    fn blocked(&self, row: RowId) -> Option<Lock> {
        let key = self.key(row.key, None, None)?;
        Some(Lock {
            remaining: Some(self.node.engine().scan().blocked_for(row.key)?),
            ..self.lock(key, row, OwnerId::default(), Mode::Exclusive)
        })
    }

    /// `None` also if the waiter has its answer.
    fn waiter(&self, waiter: &Arc<Waiter>) -> Option<Lock> {
        let _postponed = postpone();
        let engine = self.node.engine();
        let request = &waiter.request;
        let core = request.core();
        let id = core.map(|core| core.id_in(&core.state.lock()));
        let told = id.and_then(|id| self.node.holders.name_awaited_by(id, waiter));
        let place = if request.is_in_space() {
            Some(engine.spaces().placement_of_waiter(waiter)?)
        } else {
            None
        };
        let key = self.key(waiter.key(), told.as_deref(), place)?;
        let lock = Lock {
            age: Some(engine.time.now().saturating_duration_since(waiter.since)),
            permits: request.attributes().permits_in(request.mode),
            value: request.value.clone(),
            ..self.lock(key, waiting(waiter), request.plain.owner, request.mode)
        };
        let session = request
            .session
            .as_ref()
            .map(|core| engine.sessions().future_id(core));
        (!waiter.is_answered()).then(|| self.with_holder(lock, core, session))
    }

    fn lock(&self, key: KeyName, row: RowId, owner: OwnerId, mode: Mode) -> Lock {
        Lock {
            key,
            mode,
            permits: 0,
            limit: None,
            value: None,
            owner,
            token: None,
            remaining: None,
            age: None,
            holder: None,
            in_session: false,
            is_prepared: false,
            client: None,
            node: self.node.label().to_owned(),
            number: row.number,
        }
    }

    /// Each lease of a coordinator's session has an id of its own. An operator needs the session's.
    fn with_holder(
        &self,
        mut lock: Lock,
        core: Option<&Arc<TransactionCore>>,
        session: Option<HolderId>,
    ) -> Lock {
        if let Some(core) = core {
            let state = core.state.lock();
            lock.holder = Some(core.id_in(&state));
            lock.is_prepared = state.phase == TransactionPhase::Prepared;
        }
        lock.holder = session.or(lock.holder);
        lock.in_session = session.is_some();
        lock.client = lock.holder.and_then(|id| self.client_of(id));
        lock
    }

    fn client_of(&self, id: HolderId) -> Option<String> {
        let engine = self.node.engine();
        let is_own = engine.transactions().with_guard(id).is_some()
            || engine.sessions().with_future_id(id).is_some();
        if is_own {
            return Some(self.node.label().to_owned());
        }
        let names = engine.node_state().names.lock();
        Some(names.client_of(id)?.label().into_owned())
    }
}
