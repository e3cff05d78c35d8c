//! The locks of a whole cluster, from any of its nodes: holders, waiters and blockers, its clients,
//! members and shards, and calls that end a transaction, a session or a client everywhere.
//!
//! Start with [`Node::inspect`]. The manual has [a page for operators](crate::manual::inspection).

// The asking node
//   broadcast     puts one question to all nodes
//   probes        where it looks for them
//   merged        puts their findings together
//   clients       the public clients, and the choice of one
//   overview      the public members and shards
// The nodes that serve
//   serve         replies to a request
//   scan          finds the locks of a page
//   tally         counts what each client has
//   end           ends a holder or a client
// Both
//   query, found  the public arguments and results
//   messages      requests and replies
//   roster        the map of a cluster, as a member sends it
//   format        their bytes
//   spans         sets of positions
//   state         what a node keeps between messages

mod broadcast;
mod clients;
mod end;
mod format;
mod found;
mod merged;
mod messages;
mod overview;
mod probes;
mod query;
mod roster;
mod scan;
mod serve;
mod spans;
mod state;
mod tally;

use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use self::broadcast::Scope;
use self::clients::ClientChoice;
pub use self::clients::{Client, ClientName, EndedClient, ParseProcessIdError, ProcessId};
use self::format::InspectionMessage;
pub(super) use self::format::is_message;
use self::found::RowId;
pub use self::found::{
    BlockedKey, Cursor, Deadlock, Ended, HotKey, KeyName, Lock, MemberState, Page,
    ParseCursorError, ShardStatus, SilentMember, Wait,
};
use self::merged::Merged;
use self::messages::{EndSubject, IfPrepared, InspectionQuestion, ListQuestion, RowFilter, Whom};
pub use self::overview::{Member, Overview, Shard};
use self::query::MOST_ROWS;
pub use self::query::Query;
pub(super) use self::roster::{Assignment, Enrolled, Roster};
use self::spans::SpanSet;
pub(super) use self::state::Inspections;
use super::wire::frame;
use super::{Node, Routing, ShardError, Span};
use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::sync::Arc;
use crate::types::{HolderId, SharedSort, SlabMap};

/// The timeout on a node without a transport.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(10);

/// # Inspecting locks
impl Node {
    /// Returns a handle that lists and ends the locks of all nodes.
    ///
    /// It needs no option, and no shard on this node. Its messages take the way of
    /// [`forward_with`](Self::forward_with). Without that, only this node's shards answer.
    pub fn inspect(&self) -> Inspector {
        let call_timeout = self.engine().transport().map(|own| own.call_timeout);
        Inspector(Scope {
            node: self.clone(),
            spans: SpanSet::of([self.routing.whole()]),
            timeout: call_timeout.unwrap_or(LOCAL_TIMEOUT),
            shards: vec![],
            is_overdue: Arc::default(),
        })
    }

    /// Decides whether the node [keeps names](super::NodeBuilder::key_names), unless that is
    /// decided.
    pub(in crate::node) fn keep_names(&self, keeps: bool) {
        let engine = self.engine();
        let _ = engine.node_state().keeps_names.set(keeps);
        if engine.keeps_told_names() {
            engine.table.note_wish_for_names(true);
        }
    }

    /// Tells inspections where the shards are, so that they need not search. `shards` lists all
    /// that a call can reach, each with a number that is equal for those of one node. It must not
    /// own this node.
    pub(in crate::node) fn set_atlas(
        &self,
        shards: impl Fn() -> Vec<(Span, u64)> + Send + Sync + 'static,
    ) {
        let inspections = &self.engine().node_state().inspections;
        let old = inspections.atlas.lock().replace(Arc::new(shards));
        drop(old);
    }

    /// Lets inspections name the members of the node's cluster. `roster` must not own this node.
    pub(in crate::node) fn set_roster(
        &self,
        roster: impl Fn() -> Option<Roster> + Send + Sync + 'static,
    ) {
        let inspections = &self.engine().node_state().inspections;
        let old = inspections.roster.lock().replace(Arc::new(roster));
        drop(old);
    }
}

/// Takes a message of an inspection. Returns the reply to a request, which needs a `node`.
#[cold]
pub(super) fn receive(
    engine: &Engine,
    node: Option<&Node>,
    (fingerprint, routing): (u128, Routing),
    bytes: &[u8],
) -> Result<Option<Vec<u8>>, ShardError> {
    match format::read(fingerprint, routing, bytes)? {
        InspectionMessage::Request(request) => {
            let reply = serve::reply(node.ok_or(frame::UNKNOWN)?, &request);
            Ok(Some(format::write_reply(fingerprint, &reply)))
        }
        InspectionMessage::Reply(reply) => {
            if reply.id.origin == engine.origin {
                engine.node_state().inspections.deliver(reply);
            }
            Ok(None)
        }
    }
}

/// Lists and ends the locks of a cluster; made by [`Node::inspect`]. It keeps its node running.
///
/// No call fails. Each result names the shards that have not answered within the timeout. A list is
/// no snapshot: the nodes read their locks one after the other, while grants go on.
///
/// A list waits for no commit. So it works while a log is stuck, until the node's term or its
/// leadership of that log ends. A leader that does not know of its successor may answer with locks
/// that are out of date.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::node::inspect::Query;
/// use tenure::node::{Node, Routing};
///
/// let node = Node::new("bank", Routing::Hashed { slots: 16 })?;
/// node.open(0..16, 1)?;
/// let _lease = node.try_acquire("alice", 7, Duration::from_secs(30))?;
///
/// let page = node.inspect().locks(Query::new().owner(7)).wait(); // or `.await`
/// assert!(page.is_complete());
/// assert_eq!(page.items[0].key.to_string(), "alice");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
#[must_use = "an inspector does nothing by itself"]
pub struct Inspector(Scope);

/// # Lists
impl Inspector {
    /// Lists a page of the locks that are held or waited for, and of the keys that are
    /// [blocked](Page::blocked).
    ///
    /// The holders of a key come together, in the order of their tokens, and then its waiters in
    /// the order of their places. Keys come in a fixed order that has no meaning. So a lock that
    /// is held throughout is on exactly one page, also if its shard moves.
    ///
    /// For each page, each node reads all of its locks, some 30,000 in a request.
    pub fn locks(&self, query: Query) -> Inquiry<Page<Lock>> {
        self.inquire(|scope| async move {
            let (found, unanswered) = scope.broadcast(list(query, RowFilter::All)).await;
            let mut page = empty_page(&found, unanswered);
            for item in found.items.into_values() {
                match item.lock.as_blocked() {
                    Some(key) => page.blocked.push(key),
                    None => page.items.push(item.lock),
                }
            }
            page
        })
    }

    /// Lists a page of the waiters, each with its blockers. The query chooses among the waiters.
    ///
    /// It costs about as much as a page of [`locks`](Self::locks), and less if nothing waits.
    pub fn waits(&self, query: Query) -> Inquiry<Page<Wait>> {
        self.inquire(|mut scope| async move {
            let (found, mut unanswered) = scope.broadcast(list(query, RowFilter::Waiters)).await;
            let blockers = found.items.values().flat_map(|item| &item.blockers);
            let blockers = blockers.copied().collect();
            let locks = describe(&mut scope, blockers, &mut unanswered).await;
            let mut page = empty_page(&found, unanswered);
            for item in found.items.into_values() {
                let mut wait = Wait {
                    waiter: item.lock,
                    blockers: vec![],
                    has_more_blockers: item.has_more_blockers,
                    blocked_for: None,
                };
                for lock in item.blockers.iter().filter_map(|row| locks.get(row)) {
                    match lock.as_blocked() {
                        Some(key) => wait.blocked_for = Some(key.remaining),
                        None => wait.blockers.push(named_by(&wait.waiter, lock.clone())),
                    }
                }
                page.items.push(wait);
            }
            page
        })
    }

    /// Lists the keys that have the most waiters now, from the first: up to `limit`, which counts
    /// as 1 at least and 1,000 at most. There is no next page.
    pub fn hot_keys(&self, limit: usize) -> Inquiry<Page<HotKey>> {
        self.inquire(|scope| async move {
            let (found, unanswered) = scope
                .broadcast(InspectionQuestion::Hot(limit.clamp(1, MOST_ROWS)))
                .await;
            let mut page = empty_page(&found, unanswered);
            page.items = found.hot;
            page
        })
    }

    /// Lists the last 64 deadlocks, from the newest. There is no next page.
    ///
    /// Each node keeps the last 16 whose victims have waited on it, in its memory. It reports them
    /// for as long as it serves one of the shards that are asked for.
    pub fn deadlocks(&self) -> Inquiry<Page<Deadlock>> {
        self.inquire(|mut scope| async move {
            let (mut found, unanswered) = scope.broadcast(InspectionQuestion::Deadlocks).await;
            let waits = found.deadlocks.iter_mut().flat_map(|own| &mut own.waits);
            let nameless = waits.map(|(_, key)| key).filter(|key| key.key.hides_name());
            let nameless: Vec<_> = nameless.collect();
            if !nameless.is_empty() {
                let keys = nameless.iter().map(|key| key.key).take(MOST_ROWS).collect();
                scope.spans = scope.spans.without(&unanswered);
                let (named, _) = scope.broadcast(InspectionQuestion::Names(keys)).await;
                for key in nameless {
                    if let Some(name) = named.names.get(&key.key) {
                        key.set_name(&scope.node, name.clone());
                    }
                }
            }
            let mut page = empty_page(&found, unanswered);
            page.items = found.deadlocks;
            page
        })
    }

    /// Lists the members and their shards.
    ///
    /// In a [`Cluster`](super::cluster::Cluster), the members that answer also name the others, and
    /// the owners of silent shards. They remember the last 64 members that have gone within a day.
    /// Without a cluster, it lists the nodes that answer.
    pub fn overview(&self) -> Inquiry<Overview> {
        self.inquire(|scope| async move {
            let (found, unanswered) = scope.broadcast(InspectionQuestion::Shards).await;
            overview::assemble(&found, unanswered)
        })
    }

    /// Lists the clients that have a lock or a wait, or have called within an hour, in the order of
    /// their labels. There is no next page. [`Page::unnamed`] counts the locks of unknown clients.
    ///
    /// A client is a node that [coordinates](super::NodeBuilder::coordinating), as each member of a
    /// cluster does. Each node reads all of its locks for this list.
    pub fn clients(&self) -> Inquiry<Page<Client>> {
        self.inquire(|scope| find_clients(scope, Whom::Active))
    }
}

/// # Ending locks
impl Inspector {
    /// Ends the transaction, session or lease with that [id](Lock::holder) on all shards, like
    /// PostgreSQL's `pg_terminate_backend`.
    ///
    /// Its locks are freed as by [`revoke`](crate::LockManager::revoke), and its waits fail. Each
    /// shard then refuses its requests for five minutes at least. A shard with a journal confirms
    /// only when that is durable. The holder learns of it at its next call, or at once if it waits
    /// for a lock or for `lost`. It is safe to retry the call, or to make it for an unknown id.
    ///
    /// A lock-delay still applies, and the refusals last for the holder's TTL if that is longer. A
    /// transaction's calls fail with `Aborted`, and a session's with `SessionOver` or `Over`. A
    /// session's `lost` resolves only at its next heartbeat. A restart of a transaction has a new
    /// id, and goes on.
    ///
    /// A prepared transaction may be writing, so it is [spared](Ended::is_spared). Nothing is ended
    /// either while a shard does not answer, since it may be prepared there. If it prepares during
    /// this call, each node either ends it or spares it: its `prepare` fails if any has ended it.
    /// [`force_end`](Self::force_end) ends it in all these cases.
    ///
    /// A node that is asked for [some spans](Self::within) frees the locks in its other ones too.
    /// A shard that is silent or [left out](Self::except) gets the end of a transaction when it
    /// meets one that has it on the same node, after a move or a failover.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped, some shards may have ended the holder, and others not.
    pub fn end(&self, id: HolderId) -> Inquiry<Ended> {
        self.inquire(|scope| async move {
            // An end that reached only the other nodes would still meet its locks after a move.
            match reason_to_spare(&scope, id).await {
                Some(spared) => spared,
                None => end_everywhere(scope, EndSubject::Holder(id), IfPrepared::Spare).await,
            }
        })
    }

    /// Like [`end`](Self::end), but also ends a prepared transaction, and does not need an answer
    /// from all shards.
    ///
    /// **The transaction may be writing at that moment.** Only the fencing tokens protect your
    /// resource from it: the next holder of each key gets a higher one. Its `commit` fails, but its
    /// writes so far stay.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped, some shards may have ended the holder, and others not.
    pub fn force_end(&self, id: HolderId) -> Inquiry<Ended> {
        self.inquire(|scope| end_everywhere(scope, EndSubject::Holder(id), IfPrepared::End))
    }

    /// Ends all transactions, leases, sessions and waits of a [client](Self::clients) that is known
    /// to be dead, each as by [`end`](Self::end). Name it by its label, or by its [`ProcessId`].
    ///
    /// A restart has the same label, so a label ends one process at most: the only one with a lock
    /// or a wait. If the nodes know several, another must also have called later than that one.
    /// Otherwise nothing is ended, and the result [is ambiguous](EndedClient::is_ambiguous).
    ///
    /// Nothing is ended either if one of its transactions is prepared, or while a shard does not
    /// answer. [`force_end_client`](Self::force_end_client) ends it in those two cases.
    ///
    /// If the client lives after all, it has lost its locks, and can take new ones. Each node ends
    /// 8,192 holders at a time, and each such step has the whole [timeout](Self::timeout).
    ///
    /// # Cancel safety
    ///
    /// If it is dropped, some holders may have ended, and others not. It is safe to retry it.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::node::{Node, Routing};
    ///
    /// let builder = Node::builder("bank", Routing::Hashed { slots: 16 });
    /// let node = builder.label("worker-3").coordinating().build()?;
    /// node.open(0..16, 1)?;
    /// node.try_acquire("alice", 7, Duration::from_secs(600))?.detach();
    ///
    /// let result = node.inspect().end_client("worker-3").wait();
    /// assert!(result.is_complete());
    /// assert_eq!(result.ended.locks, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn end_client(&self, client: impl Into<ClientName>) -> Inquiry<EndedClient> {
        let client = client.into();
        self.inquire(|scope| end_client(scope, client, IfPrepared::Spare))
    }

    /// Like [`end_client`](Self::end_client), but also ends prepared transactions, and does not
    /// need an answer from all shards. The warning of [`force_end`](Self::force_end) applies. A
    /// label that is ambiguous still ends nothing.
    ///
    /// # Cancel safety
    ///
    /// If it is dropped, some holders may have ended, and others not. It is safe to retry it.
    pub fn force_end_client(&self, client: impl Into<ClientName>) -> Inquiry<EndedClient> {
        let client = client.into();
        self.inquire(|scope| end_client(scope, client, IfPrepared::End))
    }
}

/// # Which shards it asks, and for how long
impl Inspector {
    /// Sets how long a call waits for the shards, on the node's clock. Default: the call timeout of
    /// [`Node::forward_with`], or else 10 s.
    ///
    /// All nodes are asked at once, so silent ones cost one timeout together.
    /// [`waits`](Self::waits) and [`deadlocks`](Self::deadlocks) then ask those that have answered
    /// a second question, with a timeout of its own.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout = timeout;
        self
    }

    /// Asks only for this span. Set it if your shards leave a part of the key space out, since no
    /// node answers for that part.
    pub fn within(mut self, span: impl Into<Span>) -> Self {
        let span = span.into().within(&self.0.node.routing.whole());
        self.0.spans = self.0.spans.within(&SpanSet::of(span));
        self
    }

    /// Leaves out these spans. Pass those that have [not answered](Page::unanswered) for one page,
    /// so that the next pages don't wait for them again.
    pub fn except(mut self, spans: impl IntoIterator<Item = Span>) -> Self {
        let spans = SpanSet::of(self.of_cluster(spans));
        self.0.spans = self.0.spans.without(&spans);
        self
    }

    /// Names shards at which to look for nodes. Without a [`Cluster`](super::cluster::Cluster) or a
    /// log, a call has to guess where the shards of a silent node end, and may miss a node between
    /// them.
    ///
    /// Within 5 s, those guesses try each of 1,024 slots. Among more slots, or under
    /// [`Routing::Ranges`], a small shard between silent ones may be reported as unanswered too.
    pub fn with_shards(mut self, shards: impl IntoIterator<Item = Span>) -> Self {
        let shards = self.of_cluster(shards);
        self.0.shards.extend(shards);
        self
    }

    /// The parts of the spans that this cluster has.
    fn of_cluster(&self, spans: impl IntoIterator<Item = Span>) -> Vec<Span> {
        let whole = self.0.node.routing.whole();
        spans
            .into_iter()
            .filter_map(|span| span.within(&whole))
            .collect()
    }

    fn inquire<T, F>(&self, ask: impl FnOnce(Scope) -> F) -> Inquiry<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let scope = Scope {
            is_overdue: Arc::default(),
            ..self.0.clone()
        };
        Inquiry {
            call: Box::pin(ask(scope.clone())),
            scope,
        }
    }
}

/// A page with all but its items.
fn empty_page<T>(found: &Merged, unanswered: SpanSet) -> Page<T> {
    Page {
        items: vec![],
        blocked: vec![],
        next: found.last.map(Cursor),
        unnamed: found.census.unnamed(),
        silent_members: found.rosters.owners_of(&unanswered),
        unanswered: unanswered.into_vec(),
    }
}

/// The result of an end that must not begin, if that page shows a prepared transaction, or may
/// have missed one.
fn spared<T>(page: &Page<T>, is_prepared: bool) -> Option<Ended> {
    (is_prepared || !page.unanswered.is_empty()).then(|| Ended {
        was_prepared: is_prepared,
        is_spared: is_prepared,
        unconfirmed: page.unanswered.clone(),
        silent_members: page.silent_members.clone(),
        ..Ended::default()
    })
}

async fn reason_to_spare(scope: &Scope, id: HolderId) -> Option<Ended> {
    let mut query = Query::new().holder(id).limit(1);
    loop {
        let (found, silent) = scope
            .broadcast(list(query.clone(), RowFilter::Prepared))
            .await;
        let page = empty_page::<Lock>(&found, silent);
        if let Some(spared) = spared(&page, !found.items.is_empty()) {
            return Some(spared);
        }
        query = query.after(page.next?);
    }
}

async fn end_everywhere(mut scope: Scope, subject: EndSubject, if_prepared: IfPrepared) -> Ended {
    let mut ended = Ended::default();
    let mut unconfirmed = SpanSet::default();
    let mut has_more = true;
    while has_more && !ended.is_spared {
        let (found, silent) = scope
            .broadcast(InspectionQuestion::End(subject, if_prepared))
            .await;
        has_more = false;
        for counts in found.counts.values() {
            ended.locks = ended.locks.saturating_add(counts.locks);
            ended.waits = ended.waits.saturating_add(counts.waits);
            ended.was_prepared |= counts.was_prepared;
            has_more |= counts.has_more;
        }
        ended.is_spared = ended.was_prepared && if_prepared == IfPrepared::Spare;
        // A silent node costs one timeout, and not one for each step.
        scope.spans = scope.spans.without(&silent);
        unconfirmed = unconfirmed.with(&silent);
        if !silent.is_empty() {
            ended.silent_members = found.rosters.owners_of(&unconfirmed);
        }
    }
    ended.unconfirmed = unconfirmed.into_vec();
    ended
}

async fn find_clients(mut scope: Scope, whom: Whom) -> Page<Client> {
    let mut clients = vec![];
    let mut unanswered = SpanSet::default();
    let mut unnamed = 0;
    let mut after = None;
    loop {
        let (mut found, silent) = scope
            .broadcast(InspectionQuestion::Clients(whom.clone(), after))
            .await;
        clients.extend(
            std::mem::take(&mut found.clients)
                .into_values()
                .map(Client::new),
        );
        scope.spans = scope.spans.without(&silent);
        unanswered = unanswered.with(&silent);
        unnamed = found.census.unnamed().saturating_add(unnamed);
        if found.last_client <= after {
            clients.order_by_key(|own| (own.label.clone(), own.silence(), own.process));
            return Page {
                items: clients,
                unnamed,
                ..empty_page(&found, unanswered)
            };
        }
        after = found.last_client;
    }
}

async fn end_client(scope: Scope, name: ClientName, if_prepared: IfPrepared) -> EndedClient {
    let page = find_clients(scope.clone(), name.0.clone()).await;
    let choice = name.choose(&page.items);
    let may_write = page.items.iter().any(|own| own.prepared > 0);
    let spared = spared(&page, may_write).filter(|_| if_prepared == IfPrepared::Spare);
    let mut result = EndedClient {
        unnamed: page.unnamed,
        found: page.items,
        ..EndedClient::default()
    };
    match (choice, spared) {
        (ClientChoice::Ambiguous, _) => {
            result.is_ambiguous = true;
            result.ended.unconfirmed = page.unanswered;
            result.ended.silent_members = page.silent_members;
        }
        (_, Some(spared)) => result.ended = spared,
        // An earlier call may have freed its locks, and a failover could still bring them back.
        (ClientChoice::Idle, None) => {
            result.ended = end_everywhere(scope, EndSubject::Nothing, if_prepared).await;
        }
        (ClientChoice::Process(process), None) => {
            result.process = Some(process);
            result.ended = end_everywhere(scope, EndSubject::Client(process.0), if_prepared).await;
        }
    }
    result
}

fn list(query: Query, rows: RowFilter) -> InspectionQuestion {
    InspectionQuestion::List(ListQuestion {
        query,
        rows,
        last: None,
    })
}

/// A lock may lack its name, which a waiter for its key has told.
fn named_by(waiter: &Lock, mut blocker: Lock) -> Lock {
    if blocker.key.name.is_none() && blocker.key.key == waiter.key.key {
        blocker.key.name.clone_from(&waiter.key.name);
        blocker.key.is_cut |= waiter.key.is_cut;
    }
    blocker
}

/// Reads these rows from the spans that are not `unanswered`, and adds those that fall silent.
async fn describe(
    scope: &mut Scope,
    mut rows: BTreeSet<RowId>,
    unanswered: &mut SpanSet,
) -> SlabMap<RowId, Lock> {
    let mut locks = SlabMap::new();
    while !rows.is_empty() {
        scope.spans = scope.spans.without(unanswered);
        let some: Vec<_> = rows.iter().copied().take(MOST_ROWS).collect();
        let bounds = (some[0], some[some.len() - 1]);
        let question = list(Query::new().limit(MOST_ROWS), RowFilter::Only(some));
        let (found, silent) = scope.broadcast(question).await;
        *unanswered = unanswered.with(&silent);
        let last = found.last.unwrap_or(bounds.1).clamp(bounds.0, bounds.1);
        rows.retain(|row| *row > last);
        locks.extend(found.items.into_iter().map(|(row, item)| (row, item.lock)));
    }
    locks
}

impl fmt::Debug for Inspector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inspector")
            .field("spans", &self.0.spans.as_slice())
            .field("timeout", &self.0.timeout)
            .finish_non_exhaustive()
    }
}

/// A call of an [`Inspector`]: `.await` it on any runtime, or call [`wait`](Self::wait). It begins
/// at its first poll.
///
/// # Cancel safety
///
/// May be dropped at any time. It sends nothing more then.
#[must_use = "an inquiry does nothing until it is awaited or waited for"]
pub struct Inquiry<T> {
    call: Pin<Box<dyn Future<Output = T> + Send>>,
    scope: Scope,
}

impl<T> Inquiry<T> {
    /// Blocks the thread until the call has ended. That must not be the thread that carries its
    /// messages. On a clock that nobody moves, the timeout passes in real time.
    #[must_use]
    pub fn wait(mut self) -> T {
        let engine = self.scope.node.engine();
        loop {
            let limit = Instant::now().checked_add(self.scope.timeout);
            let limit = limit.filter(|_| !engine.time.is_real_time());
            if let Some(result) = block_on(&mut self.call, limit, Some(engine)) {
                return result;
            }
            self.scope.is_overdue.store(true, Ordering::Relaxed);
        }
    }
}

impl<T> Future for Inquiry<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.call.as_mut().poll(context)
    }
}

impl<T> fmt::Debug for Inquiry<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inquiry").finish_non_exhaustive()
    }
}
