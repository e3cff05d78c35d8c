//! The search for a cycle of waits across nodes. Each node finds the cycles within itself at once.
//!
//! The coordinator of each waiter searches for the cycles through it. No node keeps a graph, so no
//! failover loses one, and a node that serves needs no transport. Each step is one round trip:
//!
//! | step | asks | goes on if |
//! |---|---|---|
//! | wait | the node of the key | that acknowledges a place in its queue |
//! | *announce* | the nodes of its locks: these now lead to its wait | a lock has a waiter |
//! | *follow*, repeatedly | the nodes where its blockers wait, for their waits | they lead back |
//! | *confirm* | the leaders of all waits of that cycle | each wait and edge is the same |
//! | *break* | the node of the victim, which answers that | always: there may be a further cycle |
//!
//! A holder that is the victim itself fails at once, and tells that node in the background.
//!
//! After the first steps, a node sends all its waits. So the number of round trips grows with the
//! nodes of the cycle, and not with its length.
//!
//! # Invariants
//!
//! - **Completeness.** Each cycle is found. A holder joins its queue, *then* announces, *then*
//!   follows. Take the member whose announcement is the last to reach a lock of the cycle. That
//!   lock has its waiter by then, and the search finds all waits and announcements.
//! - **No phantoms.** A cycle was real. Each of its waits is read twice, and all first readings
//!   come before all second ones. No step waits twice under one stamp, so all existed between the
//!   two.
//! - **One victim.** A cycle has one victim. The choice depends only on what its waits had when
//!   they began. So all members that find it choose the same wait.
//! - **Moved waits.** No move and no failover hides a cycle. A waiter that joins another queue
//!   begins anew. After a [`PAUSE`] it has the feeds of all its shards watch it (`watches.rs`),
//!   *then* announces and searches again. A shard that leaves later ends its feed, and the waiter
//!   repeats all that.
//! - **Silent waiters.** No silent waiter hides a cycle. One without locks or without a coordinator
//!   makes no search, and may close a cycle all the same. That gives a new blocker to the first
//!   waiter behind it that has both. Its feed says so (`server/graph.rs`), and it searches again.
//!
//! `tests/spin/clusters/deadlock.pml` checks these.
//!
//! While cycles are frequent, a holder announces its wait along with the request, and reads the
//! *busy* nodes in the same round trip. It takes the other steps all the same.

mod graph;

use std::future::{pending, poll_fn};
use std::mem::take;
use std::task::Poll;
use std::time::Duration;

use scopeguard::guard;

use self::graph::{CycleRemedy, CycleWait, KnownWaits};
use super::Coordinator;
use super::calls::{CallArguments, ItemOutcome};
use super::delivery::CallFuture;
use super::holder::CoordinatedHolder;
use super::timers::race;
use super::watching::Stir;
use crate::engine::seam::coordination::{CoordinatedTarget, Detail, TargetPlace};
use crate::engine::ticks::nanos;
use crate::error::Cycle;
use crate::node::wire::waits::{
    Break, ClusterTime, Graph, GraphWait, SearchQuestion, SearchStep, WaitAcknowledgement,
    WaitAddress,
};
use crate::node::wire::{MOST_ITEMS, OpResult, RequestItem, RequestOp};
use crate::routing::SpanMap;
use crate::sync::{Arc, Mutex};
use crate::types::{HolderId, Key, Timestamp, Token};

/// A wait is *long* after this. Its later searches are at least so far apart.
const PAUSE: Duration = Duration::from_secs(1);
/// In the first steps of a search, a node sends all its waits if it has no more than these.
const FEW_WAITS: usize = 64;
const FIRST_STEPS: usize = 3;
/// A long wait first names so many of its locks, to find their shards.
const FIRST_WATCHED: usize = 4;
/// A node is busy for so long. A search reads so many of them at most.
const BUSY_TIME: Duration = Duration::from_secs(5);
const MOST_BUSY: usize = 8;
/// A step first looks for missing answers after this.
const FIRST_LOOK: Duration = Duration::from_millis(10);
/// A cycle has to be broken within this, and twice the time of its confirmation.
const GRACE: Duration = Duration::from_millis(20);

/// A place on each node of a recent cycle or a long chain, with its origin and the time.
pub(super) type BusyNodes = Vec<(u64, TargetPlace, Timestamp)>;

impl Coordinator {
    pub(super) fn search(&self, question: SearchQuestion) -> RequestOp {
        let sent = self.stamps.at(self.now());
        RequestOp::Search(Arc::new(SearchStep { sent, question }))
    }

    /// The outcomes of a call, at about twice the time of its first answer at the latest.
    async fn without_stragglers(&self, call: &mut CallFuture<'_>) -> Vec<ItemOutcome> {
        let start = self.now();
        let mut time = FIRST_LOOK;
        let mut had_answer = false;
        loop {
            let limit = start.saturating_add(time);
            if let Some(outcomes) = poll_fn(|context| call.poll_until(limit, context)).await {
                return outcomes;
            }
            let outcomes = call.outcomes_so_far();
            if had_answer {
                return outcomes;
            }
            had_answer = outcomes.iter().any(|outcome| outcome.result.is_ok());
            time = self
                .now()
                .saturating_duration_since(start)
                .saturating_mul(2);
        }
    }

    pub(super) fn busy_nodes(&self) -> Vec<TargetPlace> {
        let oldest = self.now().saturating_sub(BUSY_TIME);
        let mut busy = self.busy.lock();
        busy.retain(|&(.., noted)| noted >= oldest);
        busy.iter().map(|(_, place, _)| place.clone()).collect()
    }

    fn note_busy(&self, nodes: Vec<(u64, TargetPlace)>) {
        let now = self.now();
        let mut busy = self.busy.lock();
        for (node, place) in nodes {
            busy.retain(|&(own, ..)| own != node);
            busy.insert(0, (node, place, now));
            busy.truncate(MOST_BUSY);
        }
    }
}

/// What the futures of one wait tell each other. One task polls them all, so it needs no waker.
#[derive(Default)]
pub(super) struct DetectionNews {
    /// The last acknowledgement.
    pub(super) queued: Option<WaitAcknowledgement>,
    /// The holder is its victim.
    pub(super) cycle: Option<Cycle>,
}

/// The searches of one wait.
pub(super) struct Detection<'w> {
    holder: &'w CoordinatedHolder,
    awaited: &'w RequestItem,
    placeholders: Option<&'w RequestItem>,
    news: &'w Mutex<DetectionNews>,
    /// The first search leaves out a silent node, which may have no part in the cycle.
    is_hasty: bool,
    /// For one step.
    call_timeout: Duration,
    /// A step has had no answer, so a cycle may have been missed.
    is_incomplete: bool,
    /// Set once all its shards watch the holder: one of its locks for each of their nodes.
    watched_locks: Option<Vec<RequestItem>>,
}

/// Takes about so many items, from all parts of the list.
fn take_spread(items: &mut Vec<RequestItem>, count: usize) -> Vec<RequestItem> {
    let stride = items.len().div_ceil(count);
    let mut indexes = 0_usize..;
    let is_taken = |_: &mut RequestItem| indexes.next().is_some_and(|at| at.is_multiple_of(stride));
    items.extract_if(.., is_taken).collect()
}

/// The shards whose feeds these outcomes name.
fn shards_of(outcomes: &[ItemOutcome]) -> SpanMap<()> {
    let mut shards = SpanMap::default();
    for outcome in outcomes {
        if let Ok(OpResult::Graph(graph)) = &outcome.result {
            for (_, shard) in &graph.feeds {
                for piece in shards.missing(shard) {
                    shards.insert(piece, ());
                }
            }
        }
    }
    shards
}

impl<'w> Detection<'w> {
    pub(super) fn new(
        holder: &'w CoordinatedHolder,
        awaited: &'w RequestItem,
        placeholders: Option<&'w RequestItem>,
        news: &'w Mutex<DetectionNews>,
    ) -> Self {
        Self {
            holder,
            awaited,
            placeholders,
            news,
            is_hasty: true,
            call_timeout: PAUSE,
            is_incomplete: false,
            watched_locks: None,
        }
    }

    /// Ends only when the node is dropped.
    pub(super) async fn run(mut self) {
        let coordinator = &self.holder.coordinator;
        let is_early = self.news.lock().queued.is_none() && self.holder.expects_cycle();
        if is_early {
            self.announce(coordinator.busy_nodes()).await;
        }
        let mut last = self.next_queue(None).await;
        if is_early || last.needs_search && self.announce(coordinator.busy_nodes()).await {
            self.search().await;
        }
        self.is_hasty = false;
        if take(&mut self.is_incomplete) && self.announce(vec![]).await {
            self.search().await;
        }
        let holder = self.holder;
        let _long_wait = guard((), |()| holder.end_long_wait());
        loop {
            let moved = coordinator.within(PAUSE, self.next_queue(Some(last.arrived)));
            let mut stir = moved.await.map(|_| Stir::Forgotten);
            if coordinator.is_closed() {
                return;
            }
            if stir.is_none() && self.watched_locks.is_some() && !self.is_incomplete {
                let moved = async {
                    self.next_queue(Some(last.arrived)).await;
                    Stir::Forgotten
                };
                stir = Some(race(moved, poll_fn(|context| holder.poll_stir(context))).await);
            }
            last = self.news.lock().queued.unwrap_or(last);
            self.is_incomplete = false;
            if stir == Some(Stir::Forgotten) || self.watched_locks.is_none() {
                self.watch().await;
            }
            if stir != Some(Stir::NewBlockers) {
                self.announce(vec![]).await;
            }
            // Even if its locks have no waiter: a cycle may reach it through a later waiter.
            self.search().await;
        }
    }

    /// Has the feeds of all its shards watch the holder.
    async fn watch(&mut self) {
        let holder = self.holder;
        let coordinator = &holder.coordinator;
        holder.begin_long_wait();
        let mut unwatched = holder.items();
        let mut firsts = vec![];
        let mut nodes = foldhash::HashSet::default();
        let mut others: Vec<_> = (self.placeholders.into_iter())
            .map(|own| own.target.place.clone())
            .chain([self.awaited.target.place.first()])
            .collect();
        let mut is_watched = true;
        let mut count = FIRST_WATCHED;
        // Each answer names its shard, whose other locks need no item.
        while is_watched && !(unwatched.is_empty() && others.is_empty()) {
            let locks = take_spread(&mut unwatched, count);
            let places = locks.iter().map(|lock| lock.target.place.clone());
            let places = places.chain(take(&mut others));
            let items: Vec<_> = (places.map(|own| self.item_at(self.awaited.id, own))).collect();
            let op = coordinator.search(SearchQuestion::Watch);
            let outcomes = coordinator.call(op, None, &items, self.call_timeout).await;
            holder.end_placing(&items, &outcomes);
            holder.review_watch();
            self.note_failures(&outcomes);
            is_watched = outcomes.iter().all(|outcome| outcome.result.is_ok());
            let shards = shards_of(&outcomes);
            unwatched.retain(|lock| {
                let place = &lock.target.place;
                matches!(place, TargetPlace::Range(_)) || shards.find(place.start()).is_none()
            });
            let located = locks.into_iter().zip(&outcomes);
            let new = located.filter(|(_, own)| own.node.is_none_or(|node| nodes.insert(node)));
            firsts.extend(new.map(|(lock, _)| lock));
            count = count.saturating_mul(4);
        }
        self.watched_locks = is_watched.then_some(firsts);
    }

    fn note_failures(&mut self, outcomes: &[ItemOutcome]) {
        let coordinator = &self.holder.coordinator;
        if outcomes.iter().any(|outcome| outcome.result.is_err()) {
            coordinator.busy.lock().clear();
            self.is_incomplete = true;
            if !self.is_hasty {
                self.call_timeout = self
                    .call_timeout
                    .saturating_mul(2)
                    .min(coordinator.call_timeout());
            }
        }
    }

    /// The acknowledgement of another arrival than that one.
    async fn next_queue(&self, last: Option<ClusterTime>) -> WaitAcknowledgement {
        poll_fn(|_| match self.news.lock().queued {
            Some(queued) if Some(queued.arrived) != last => Poll::Ready(queued),
            _ => Poll::Pending,
        })
        .await
    }

    fn item(&self, id: HolderId, key: Key, place: TargetPlace, step: u64) -> RequestItem {
        let detail = Detail::None;
        RequestItem {
            id,
            target: CoordinatedTarget { key, place, detail },
            step,
            token: Token::NONE,
            needs_step: false,
            names_hold: false,
            is_by_token: false,
            seen: None,
            ..*self.awaited
        }
    }

    /// An item that asks for the wait of a holder.
    fn item_at(&self, id: HolderId, place: TargetPlace) -> RequestItem {
        self.item(id, self.awaited.target.key, place, 0)
    }

    fn item_of(&self, wait: &GraphWait) -> RequestItem {
        self.item(wait.id, wait.key, wait.address.place.clone(), wait.number)
    }

    /// The items for this wait and for these busy nodes, and the most waits to ask a node for.
    fn first_items(&self, mut places: Vec<TargetPlace>) -> (Vec<RequestItem>, usize) {
        let most = if places.is_empty() { 0 } else { FEW_WAITS };
        places.insert(0, self.awaited.target.place.first());
        let item = |place| self.item_at(self.awaited.id, place);
        (places.into_iter().map(item).collect(), most)
    }

    /// Takes one step. Returns the answer for each item, with the origin of its node.
    async fn ask(
        &mut self,
        question: SearchQuestion,
        items: &[RequestItem],
    ) -> Vec<(Option<u64>, Graph)> {
        let coordinator = &self.holder.coordinator;
        let is_announcement = matches!(question, SearchQuestion::Announce { .. });
        let needs_all = !is_announcement && !matches!(question, SearchQuestion::Follow { .. });
        // A lock that the holder has given up must not lead to this wait.
        let earlier = self.holder.earlier().filter(|_| is_announcement);
        let mut call = coordinator.call(
            coordinator.search(question),
            earlier,
            items,
            self.call_timeout,
        );
        let outcomes = if self.is_hasty && !needs_all {
            coordinator.without_stragglers(&mut call).await
        } else {
            call.await
        };
        self.note_failures(&outcomes);
        let now = coordinator.now();
        let graph_of = |outcome: ItemOutcome| {
            if let Ok(OpResult::Graph(graph)) = outcome.result {
                coordinator.stamps.observe(graph.read, now);
                return (outcome.node, *graph);
            }
            (None, Graph::default())
        };
        outcomes.into_iter().map(graph_of).collect()
    }

    /// Says where the holder waits. If the answers happen to show a cycle, it breaks that. Returns
    /// whether a waiter may wait for the holder.
    async fn announce(&mut self, busy: Vec<TargetPlace>) -> bool {
        let id = self.awaited.id;
        let (mut items, most) = self.first_items(busy);
        let as_granted = || self.holder.one_for_each_node();
        let locks = self.watched_locks.clone().unwrap_or_else(as_granted);
        for lock in locks.iter().chain(self.placeholders) {
            items.push(self.item_at(id, lock.target.place.clone()));
        }
        let address = WaitAddress {
            place: self.awaited.target.place.first(),
            step: self.awaited.step,
        };
        let answers = self
            .ask(SearchQuestion::Announce { address, most }, &items)
            .await;
        let mut is_awaited = self.placeholders.is_some();
        let mut known = KnownWaits::default();
        for (node, graph) in answers {
            is_awaited |= graph.is_awaited || node.is_none();
            known.add(node, graph);
        }
        if let Ok(cycle) = self.walk(&mut known) {
            self.break_cycle(&cycle).await;
        }
        is_awaited
    }

    /// A cycle through this wait, or else the items for the next step.
    fn walk(&self, known: &mut KnownWaits) -> Result<Vec<CycleWait>, Vec<RequestItem>> {
        let walk = known.walk(self.awaited.id, self.awaited.step);
        if walk.cycle.is_some() || walk.nodes.len() > 2 {
            self.holder.coordinator.note_busy(walk.nodes);
        }
        let next = walk.unknown.into_iter();
        walk.cycle
            .ok_or_else(|| next.map(|(id, place)| self.item_at(id, place)).collect())
    }

    /// Breaks all cycles through this wait.
    async fn search(&mut self) {
        let mut last = vec![];
        while let Some(cycle) = self.find_cycle().await {
            let names = cycle.iter().map(|own| (own.wait.id, own.wait.address.step));
            let names: Vec<_> = names.collect();
            self.break_cycle(&cycle).await;
            // A deposed leader may go on showing a wait that no leader confirms.
            if names == last {
                self.is_incomplete = true;
                return;
            }
            last = names;
        }
    }

    async fn find_cycle(&mut self) -> Option<Vec<CycleWait>> {
        let mut known = KnownWaits::default();
        let (mut items, mut most) = self.first_items(self.holder.coordinator.busy_nodes());
        let mut steps = 0;
        while !items.is_empty() {
            for (node, graph) in self.ask(SearchQuestion::Follow { most }, &items).await {
                known.add(node, graph);
            }
            match self.walk(&mut known) {
                Ok(cycle) => return Some(cycle),
                Err(next) => items = next,
            }
            steps += 1;
            most = if steps < FIRST_STEPS {
                FEW_WAITS
            } else {
                MOST_ITEMS
            };
        }
        None
    }

    /// Lets the node of this wait count the deadlock that it has failed with.
    fn report(&self, cycle: Cycle) {
        let coordinator = &self.holder.coordinator;
        let RequestItem {
            id, step, target, ..
        } = self.awaited;
        let order = CallArguments {
            op: coordinator.search(SearchQuestion::Report(cycle)),
            earlier: None,
            items: vec![self.item(*id, target.key, target.place.first(), *step)],
            timeout: PAUSE,
            cleans_up_since: None,
        };
        coordinator.begin_call(order, |_, _, _| ());
    }

    /// Confirms a cycle, and ends one of its waits.
    async fn break_cycle(&mut self, cycle: &[CycleWait]) {
        let coordinator = &self.holder.coordinator;
        let start = coordinator.now();
        let items: Vec<_> = graph::waiters_of(cycle)
            .map(|(wait, _)| self.item_of(wait))
            .collect();
        let answers = self.ask(SearchQuestion::Confirm, &items).await;
        let again = answers.iter().map(|(_, graph)| graph.waits.first());
        if !graph::is_unchanged(cycle, again) {
            return;
        }
        let CycleRemedy { at, next, error } = graph::remedy(cycle);
        if cycle[at].wait.id == self.awaited.id
            && let Some(error) = error
        {
            self.report(error.clone());
            self.news.lock().cycle = Some(error);
            return pending().await;
        }
        let time = coordinator.now().saturating_duration_since(start);
        let grace = nanos(time.saturating_mul(2).saturating_add(GRACE));
        let order = Break {
            step: cycle[at].wait.address.step,
            next,
            until: ClusterTime(answers[at].1.read.0.saturating_add(grace.0)),
            cycle: error,
        };
        self.ask(SearchQuestion::Break(order), &items[at..=at])
            .await;
    }
}
