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
//! 1. *Each cycle is found.* A holder joins its queue, *then* announces, *then* follows. Take the
//!    member whose announcement is the last to reach a lock of the cycle. That lock has its waiter
//!    by then, and the search finds all waits and announcements.
//! 2. *A cycle was real.* Each of its waits is read twice, and all first readings come before all
//!    second ones. No step waits twice under one stamp, so all existed between the two.
//! 3. *A cycle has one victim.* The choice depends only on what its waits had when they began. So
//!    all members that find it choose the same wait.
//! 4. *No move and no failover hides a cycle.* A waiter that joins another queue begins anew. Each
//!    waiter sends its announcement again, and searches again if a node did not have it.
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

use self::graph::{Known, Member, Remedy};
use super::Coordinator;
use super::calls::Outcome;
use super::delivery::Call;
use super::holder::Holder;
use crate::engine::seam::coordination::{Detail, Place, Target};
use crate::engine::ticks::nanos;
use crate::error::Cycle;
use crate::node::wire::waits::{Break, Graph, Question, Queued, Search, Stamp, Wait, WaitAddress};
use crate::node::wire::{Found, Item, MOST_ITEMS, Op};
use crate::sync::{Arc, Mutex};
use crate::types::{HolderId, Key, Timestamp, Token};

/// Between two announcements. A node forgets one after several times as long.
const PAUSE: Duration = Duration::from_secs(1);
/// A waiter also searches after so many of these pauses: a waiter without a coordinator, or one
/// that returns to its place, may have closed a cycle.
const PAUSES_PER_SEARCH: u32 = 4;
/// In the first steps of a search, a node sends all its waits if it has no more than these.
const FEW_WAITS: usize = 64;
const FIRST_STEPS: usize = 3;
/// A node is busy for so long. A search reads so many of them at most.
const BUSY_TIME: Duration = Duration::from_secs(5);
const MOST_BUSY: usize = 8;
/// A step first looks for missing answers after this.
const FIRST_LOOK: Duration = Duration::from_millis(10);
/// A cycle has to be broken within this, and twice the time of its confirmation.
const GRACE: Duration = Duration::from_millis(20);

/// A place on each node of a recent cycle or a long chain, with its origin and the time.
pub(super) type BusyNodes = Vec<(u64, Place, Timestamp)>;

impl Coordinator {
    fn search(&self, question: Question) -> Op {
        let sent = self.stamps.at(self.now());
        Op::Search(Arc::new(Search { sent, question }))
    }

    /// The outcomes of a call, at about twice the time of its first answer at the latest.
    async fn without_stragglers(&self, call: &mut Call<'_>) -> Vec<Outcome> {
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

    pub(super) fn busy_nodes(&self) -> Vec<Place> {
        let oldest = self.now().saturating_sub(BUSY_TIME);
        let mut busy = self.busy.lock();
        busy.retain(|&(.., noted)| noted >= oldest);
        busy.iter().map(|(_, place, _)| place.clone()).collect()
    }

    fn note_busy(&self, nodes: Vec<(u64, Place)>) {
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
pub(super) struct News {
    /// The last acknowledgement.
    pub(super) queued: Option<Queued>,
    /// The holder is its victim.
    pub(super) cycle: Option<Cycle>,
    /// Set when the nodes that may wound the holder are known: a lock on each of them.
    pub(super) watched: Option<Vec<Item>>,
}

/// The searches of one wait.
pub(super) struct Detection<'w> {
    holder: &'w Holder,
    awaited: &'w Item,
    placeholders: Option<&'w Item>,
    news: &'w Mutex<News>,
    /// The first search leaves out a silent node, which may have no part in the cycle.
    is_hasty: bool,
    /// For one step.
    call_timeout: Duration,
    /// A step has had no answer, so a cycle may have been missed.
    is_incomplete: bool,
    /// The number of nodes that are watched for a wound.
    watched: usize,
}

/// The answers to an announcement.
#[derive(Default)]
struct Announced {
    is_awaited: bool,
    is_new: bool,
    /// That of each node, with its origin.
    generations: Vec<(Option<u64>, u64)>,
}

impl<'w> Detection<'w> {
    pub(super) fn new(
        holder: &'w Holder,
        awaited: &'w Item,
        placeholders: Option<&'w Item>,
        news: &'w Mutex<News>,
    ) -> Self {
        Self {
            holder,
            awaited,
            placeholders,
            news,
            is_hasty: true,
            call_timeout: PAUSE,
            is_incomplete: false,
            watched: 0,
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
        if is_early || last.needs_search && self.announce(coordinator.busy_nodes()).await.is_awaited
        {
            self.search().await;
        }
        self.is_hasty = false;
        if take(&mut self.is_incomplete) && self.announce(vec![]).await.is_awaited {
            self.search().await;
        }
        let mut generations = vec![];
        for pauses in 1.. {
            let moved = coordinator.within(PAUSE, self.next_queue(Some(last.arrived)));
            let has_moved = moved.await.is_some();
            if coordinator.is_closed() {
                return;
            }
            last = self.news.lock().queued.unwrap_or(last);
            if !last.needs_search {
                continue;
            }
            let mut is_due =
                take(&mut self.is_incomplete) || has_moved || pauses % PAUSES_PER_SEARCH == 0;
            let mut announced = self.announce(vec![]).await;
            if announced.generations != generations && self.find_locks().await {
                is_due |= announced.is_new;
                generations = announced.generations;
                announced = self.announce(vec![]).await;
            }
            if announced.is_awaited && (is_due || announced.is_new) {
                self.search().await;
            }
        }
    }

    /// Checks the holder's locks, if one of them stands for others in an announcement: their shards
    /// may no longer share its node. True if it has found them all.
    async fn find_locks(&self) -> bool {
        let has_others = {
            let state = self.holder.state.lock();
            let firsts = state.locks.one_for_each_node(self.holder.head(&state));
            firsts.len() < state.locks.iter().count()
        };
        has_others
            && self
                .holder
                .ask_all(self.call_timeout, Op::Confirm(None))
                .await
                .is_ok()
    }

    /// The acknowledgement of another arrival than that one.
    async fn next_queue(&self, last: Option<Stamp>) -> Queued {
        poll_fn(|_| match self.news.lock().queued {
            Some(queued) if Some(queued.arrived) != last => Poll::Ready(queued),
            _ => Poll::Pending,
        })
        .await
    }

    fn item(&self, id: HolderId, key: Key, place: Place, step: u64) -> Item {
        let detail = Detail::None;
        Item {
            id,
            target: Target { key, place, detail },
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
    fn item_at(&self, id: HolderId, place: Place) -> Item {
        self.item(id, self.awaited.target.key, place, 0)
    }

    fn item_of(&self, wait: &Wait) -> Item {
        self.item(wait.id, wait.key, wait.address.place.clone(), wait.number)
    }

    /// The items for this wait and for these busy nodes, and the most waits to ask a node for.
    fn first_items(&self, mut places: Vec<Place>) -> (Vec<Item>, usize) {
        let most = if places.is_empty() { 0 } else { FEW_WAITS };
        places.insert(0, self.awaited.target.place.first());
        let item = |place| self.item_at(self.awaited.id, place);
        (places.into_iter().map(item).collect(), most)
    }

    /// Takes one step. Returns the answer for each item, with the origin of its node.
    async fn ask(&mut self, question: Question, items: &[Item]) -> Vec<(Option<u64>, Graph)> {
        let coordinator = &self.holder.coordinator;
        let is_announcement = matches!(question, Question::Announce { .. });
        let needs_all = !is_announcement && !matches!(question, Question::Follow { .. });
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
        let now = coordinator.now();
        let graph_of = |outcome: Outcome| {
            if let Ok(Found::Graph(graph)) = outcome.result {
                coordinator.stamps.observe(graph.read, now);
                return (outcome.node, *graph);
            }
            (None, Graph::default())
        };
        outcomes.into_iter().map(graph_of).collect()
    }

    /// Says where the holder waits. If the answers happen to show a cycle, it breaks that.
    async fn announce(&mut self, busy: Vec<Place>) -> Announced {
        let id = self.awaited.id;
        let (mut items, most) = self.first_items(busy);
        let first_lock = items.len();
        let locks = self.holder.one_for_each_node();
        for lock in locks.iter().chain(self.placeholders) {
            items.push(self.item_at(id, lock.target.place.clone()));
        }
        let address = WaitAddress {
            place: self.awaited.target.place.first(),
            step: self.awaited.step,
        };
        let answers = self.ask(Question::Announce { address, most }, &items).await;
        let has_age = self.holder.state.lock().age().is_some();
        let own_node = answers[0].0;
        let mut announced = Announced {
            is_awaited: self.placeholders.is_some(),
            ..Announced::default()
        };
        let mut watched = vec![];
        let mut known = Known::default();
        for (at, (node, graph)) in answers.into_iter().enumerate() {
            announced.is_awaited |= graph.is_awaited || node.is_none();
            announced.is_new |= graph.is_new;
            announced.generations.push((node, graph.generation));
            if graph.wounds && has_age && at >= first_lock && node != own_node {
                watched.push(self.item_at(id, items[at].target.place.first()));
            }
            known.add(node, graph);
        }
        if announced.is_new || watched.len() != self.watched {
            self.watched = watched.len();
            self.news.lock().watched = Some(watched);
        }
        if let Ok(cycle) = self.walk(&mut known) {
            self.break_cycle(&cycle).await;
        }
        announced
    }

    /// A cycle through this wait, or else the items for the next step.
    fn walk(&self, known: &mut Known) -> Result<Vec<Member>, Vec<Item>> {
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

    async fn find_cycle(&mut self) -> Option<Vec<Member>> {
        let mut known = Known::default();
        let (mut items, mut most) = self.first_items(self.holder.coordinator.busy_nodes());
        let mut steps = 0;
        while !items.is_empty() {
            for (node, graph) in self.ask(Question::Follow { most }, &items).await {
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
        let coordinator = Arc::clone(&self.holder.coordinator);
        let Item {
            id, step, target, ..
        } = self.awaited;
        let items = [self.item(*id, target.key, target.place.first(), *step)];
        drop(self.holder.coordinator.spawn((), move || async move {
            let op = coordinator.search(Question::Report(cycle));
            coordinator.call(op, None, &items, PAUSE).await;
        }));
    }

    /// Confirms a cycle, and ends one of its waits.
    async fn break_cycle(&mut self, cycle: &[Member]) {
        let coordinator = &self.holder.coordinator;
        let start = coordinator.now();
        let items: Vec<_> = graph::waiters_of(cycle)
            .map(|(wait, _)| self.item_of(wait))
            .collect();
        let answers = self.ask(Question::Confirm, &items).await;
        let again = answers.iter().map(|(_, graph)| graph.waits.first());
        if !graph::is_unchanged(cycle, again) {
            return;
        }
        let Remedy { at, next, error } = graph::remedy(cycle);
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
            until: Stamp(answers[at].1.read.0.saturating_add(grace.0)),
            cycle: error,
        };
        self.ask(Question::Break(order), &items[at..=at]).await;
    }
}
