//! The subscribers of this node, and the messages that they have yet to be sent.
//!
//! A message goes into the [`ClientInbox`] of each subscriber, with the tickets of the command that
//! has published it. So no subscriber is notified of a release that a crash could still undo. A
//! group logs its messages instead, and each node delivers them when it applies their batch: a
//! subscription does not depend on the leader.
//!
//! The mutex of the channels is taken after that of the shards, and before that of an inbox. A
//! connection registers its waker before it reads `has_messages` with `Acquire`. A sender stores
//! `has_messages` with `Release` before it wakes. So either the connection sees the message, or it
//! is woken.
//!
//! A sender adds what it has allocated to `ServerStats::client_memory`, where a message counts once
//! for all its subscribers. The connection takes that out again, and charges its own account with
//! each message that it leaves in the inbox.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::recent::RecentMessages;
use super::ticket::Tickets;
use crate::server::budget;
use crate::server::glob::GlobBudget;
use crate::server::refusals::RefusingLimit;
use crate::server::table::ChannelMessage;

/// A subscriber that is further behind is disconnected.
const MAX_INBOX: usize = 32 << 20;
/// The bytes of names in the answer to a query.
const MAX_NAMES: usize = 32 << 20;

/// The three kinds of subscriptions have separate namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChannelKind {
    Channels,
    Patterns,
    ShardChannels,
}

/// A query about the subscribers of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SubscriberQuery {
    /// The subscribers of each of these names.
    Named(ChannelKind, Vec<Vec<u8>>),
    /// The subscribers of each name that matches a pattern.
    Matching(ChannelKind, Vec<u8>),
    /// The subscribers that get a message of this channel, also by their patterns.
    Receivers(ChannelKind, Vec<u8>),
}

/// The answer: numbers of subscribers, by name.
pub(crate) type SubscriberCounts = BTreeMap<Vec<u8>, usize>;

/// A message for one subscriber.
#[derive(Debug)]
pub(crate) struct ChannelDelivery {
    pub(crate) message: Arc<ChannelMessage>,
    /// The pattern that has matched, if the subscription is one.
    pub(crate) pattern: Option<Arc<[u8]>>,
    pub(crate) tickets: Tickets,
}

impl ChannelDelivery {
    /// The memory that it keeps alive, beside its slot in a queue.
    fn size(&self) -> usize {
        self.message.size() + self.subscription().1.len()
    }

    /// The subscription that it is for.
    pub(crate) fn subscription(&self) -> (ChannelKind, &[u8]) {
        match &self.pattern {
            Some(pattern) => (ChannelKind::Patterns, pattern),
            None => (ChannelKind::of(&self.message), &self.message.channel),
        }
    }
}

impl ChannelKind {
    pub(crate) fn of(message: &ChannelMessage) -> Self {
        if message.is_sharded {
            Self::ShardChannels
        } else {
            Self::Channels
        }
    }
}

/// The messages and the close signal that other tasks send to a connection.
#[derive(Debug, Default)]
pub(crate) struct ClientInbox {
    queue: Mutex<DeliveryQueue>,
    budget: Option<Arc<budget::MemoryBudget>>,
    has_messages: AtomicBool,
    is_closed: AtomicBool,
    must_disconnect: AtomicBool,
    /// The limit at which it was closed, and why. The connection reports it when it ends.
    pub(crate) refusal: OnceLock<(RefusingLimit, String)>,
    waker: AtomicWaker,
}

#[derive(Debug, Default)]
struct DeliveryQueue {
    deliveries: VecDeque<ChannelDelivery>,
    /// The sum of their sizes.
    size: usize,
    /// The bytes that senders have added to the statistics since the connection has last charged
    /// its account.
    unseen: usize,
}

impl DeliveryQueue {
    fn memory(&self) -> usize {
        self.size + self.deliveries.capacity() * size_of::<ChannelDelivery>()
    }
}

impl ClientInbox {
    pub(crate) fn new(budget: Arc<budget::MemoryBudget>) -> Self {
        Self {
            budget: Some(budget),
            ..Self::default()
        }
    }

    /// `is_first` if no other inbox has the message. False if this one does not take it.
    fn push(&self, delivery: ChannelDelivery, is_first: bool) -> bool {
        let queue = &mut *self.queue.lock();
        if self.is_closed() {
            return false;
        }
        let size = delivery.size();
        let capacity = queue.deliveries.capacity();
        queue.size += size;
        queue.deliveries.push_back(delivery);
        let slots = (queue.deliveries.capacity() - capacity) * size_of::<ChannelDelivery>();
        let unseen = queue.unseen + slots + if is_first { size } else { 0 };
        self.set_unseen(queue, unseen);
        if queue.memory() > MAX_INBOX {
            let why = "closed a subscriber that does not read its messages";
            self.refuse(RefusingLimit::Reply, why);
        } else if let Some(budget) = &self.budget
            && budget.is_overdrawn()
            && unseen > budget.fair_share()
        {
            // One script can fill all inboxes before any of their connections runs.
            budget.drop_client(self, queue.memory());
        } else {
            self.has_messages.store(true, Ordering::Release);
            self.waker.wake();
            return true;
        }
        self.empty(queue);
        false
    }

    fn set_unseen(&self, queue: &mut DeliveryQueue, bytes: usize) {
        if let Some(budget) = &self.budget {
            budget.stats.client_memory.update(&mut queue.unseen, bytes);
        }
    }

    fn empty(&self, queue: &mut DeliveryQueue) -> VecDeque<ChannelDelivery> {
        self.has_messages.store(false, Ordering::Relaxed);
        self.set_unseen(queue, 0);
        std::mem::take(queue).deliveries
    }

    pub(crate) fn refuse(&self, limit: RefusingLimit, why: impl Into<String>) {
        let _ = self.refusal.set((limit, why.into()));
        self.close();
    }

    /// Closes the connection at once.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Asks the connection to close, when no reply is lost by that.
    pub(crate) fn request_disconnect(&self) {
        self.must_disconnect.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Whether a disconnect was requested since the last call.
    pub(crate) fn take_disconnect_request(&self) -> bool {
        self.must_disconnect.load(Ordering::Acquire)
            && self.must_disconnect.swap(false, Ordering::Acquire)
    }

    pub(crate) fn register(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// All messages.
    pub(crate) fn take(&self) -> Vec<ChannelDelivery> {
        if !self.has_messages.load(Ordering::Acquire) {
            return vec![];
        }
        self.empty(&mut self.queue.lock()).into()
    }

    /// The oldest message.
    pub(crate) fn pop(&self) -> Option<ChannelDelivery> {
        if !self.has_messages.load(Ordering::Acquire) {
            return None;
        }
        let queue = &mut *self.queue.lock();
        let delivery = queue.deliveries.pop_front()?;
        queue.size -= delivery.size();
        if queue.deliveries.is_empty() {
            self.empty(queue);
        }
        Some(delivery)
    }

    /// Closes it, and frees its messages. It takes none afterwards.
    pub(crate) fn discard(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.empty(&mut self.queue.lock());
    }

    /// The memory of its messages. The connection has to charge its account with it.
    pub(crate) fn take_charge(&self) -> usize {
        if !self.has_messages.load(Ordering::Acquire) {
            return 0;
        }
        let queue = &mut *self.queue.lock();
        self.set_unseen(queue, 0);
        queue.memory()
    }
}

impl budget::Closable for ClientInbox {
    fn is_closed(&self) -> bool {
        self.is_closed()
    }

    fn refuse(&self, limit: RefusingLimit, why: String) {
        self.refuse(limit, why);
    }
}

/// The subscribers of each name, by their client IDs.
type SubscribersByName = HashMap<Arc<[u8]>, BTreeMap<u64, Arc<ClientInbox>>>;

#[derive(Debug, Default)]
pub(crate) struct Channels {
    spaces: Mutex<[SubscribersByName; 3]>,
    /// Taken after `spaces`.
    recent: Mutex<RecentMessages>,
}

impl Channels {
    pub(crate) fn subscribe(
        &self,
        space: ChannelKind,
        name: &[u8],
        client: u64,
        inbox: &Arc<ClientInbox>,
    ) {
        let names = &mut self.spaces.lock()[space as usize];
        names
            .entry(name.into())
            .or_default()
            .insert(client, Arc::clone(inbox));
        if space == ChannelKind::Patterns {
            return;
        }
        let recent = self.recent.lock();
        for message in recent.missed(space == ChannelKind::ShardChannels, name, Instant::now()) {
            let delivery = ChannelDelivery {
                message: Arc::new(message.clone()),
                pattern: None,
                tickets: Tickets::new(),
            };
            inbox.push(delivery, true);
        }
    }

    /// Records that subscribers may come here, and have got no messages for the time `silence`.
    pub(crate) fn expect_resubscriptions(&self, silence: Duration) {
        self.recent.lock().open_gap(silence, Instant::now());
    }

    pub(crate) fn unsubscribe(&self, space: ChannelKind, name: &[u8], client: u64) {
        let names = &mut self.spaces.lock()[space as usize];
        if let Some(subscribers) = names.get_mut(name) {
            subscribers.remove(&client);
            if subscribers.is_empty() {
                names.remove(name);
            }
        }
    }

    /// The number of names with subscribers in each space.
    pub(crate) fn sizes(&self) -> [usize; 3] {
        self.spaces.lock().each_ref().map(SubscribersByName::len)
    }

    pub(crate) fn deliver(&self, message: ChannelMessage, tickets: &Tickets) {
        let spaces = self.spaces.lock();
        let message = Arc::new(message);
        let mut is_stored = false;
        let receivers = receivers(&spaces, ChannelKind::of(&message), &message.channel);
        for (pattern, inbox) in receivers.filter(|(_, inbox)| !inbox.is_closed()) {
            let delivery = ChannelDelivery {
                message: Arc::clone(&message),
                pattern: pattern.cloned(),
                tickets: tickets.clone(),
            };
            is_stored |= inbox.push(delivery, !is_stored);
        }
    }

    /// Disconnects all subscribers. So they learn that they have missed messages.
    pub(crate) fn close_all(&self) {
        self.for_each_subscriber(ClientInbox::close);
    }

    pub(crate) fn disconnect_all(&self) {
        self.for_each_subscriber(ClientInbox::request_disconnect);
    }

    fn for_each_subscriber(&self, act: fn(&ClientInbox)) {
        let spaces = self.spaces.lock();
        let names = spaces.iter().flat_map(SubscribersByName::values);
        names
            .flat_map(BTreeMap::values)
            .for_each(|inbox| act(inbox));
    }

    /// Delivers the messages of a committed batch.
    pub(crate) fn deliver_batch(&self, batch: &[u8]) {
        for message in ChannelMessage::all_of(batch) {
            // In this order, a client that subscribes between the two steps does not miss it.
            if message.is_of_script {
                self.recent.lock().add(message.clone(), Instant::now());
            }
            self.deliver(message, &Tickets::new());
        }
    }

    pub(crate) fn receivers(&self, space: ChannelKind, channel: &[u8]) -> usize {
        receivers(&self.spaces.lock(), space, channel).count()
    }

    /// Fails if the query's pattern takes too long to match, or matches too much.
    pub(crate) fn answer(
        &self,
        query: &SubscriberQuery,
    ) -> Result<SubscriberCounts, RefusingLimit> {
        match query {
            SubscriberQuery::Named(space, names) => {
                let known = &self.spaces.lock()[*space as usize];
                let counts = names
                    .iter()
                    .filter_map(|name| Some((name.clone(), known.get(&name[..])?.len())));
                Ok(counts.collect())
            }
            SubscriberQuery::Matching(space, pattern) => {
                let mut counts = SubscriberCounts::new();
                let mut budget = GlobBudget::new();
                let mut room = MAX_NAMES;
                for (name, subscribers) in &self.spaces.lock()[*space as usize] {
                    if budget
                        .matches(pattern, name)
                        .ok_or(RefusingLimit::Pattern)?
                    {
                        room = room.checked_sub(name.len()).ok_or(RefusingLimit::Reply)?;
                        counts.insert(name.to_vec(), subscribers.len());
                    }
                }
                Ok(counts)
            }
            SubscriberQuery::Receivers(space, channel) => {
                Ok([(vec![], self.receivers(*space, channel))].into())
            }
        }
    }
}

/// The inboxes that get a message of the channel, each with the pattern that has matched, if any.
/// The subscribers of a pattern that takes too long to match are disconnected, since they may miss
/// the message.
fn receivers<'s>(
    spaces: &'s [SubscribersByName; 3],
    space: ChannelKind,
    channel: &'s [u8],
) -> impl Iterator<Item = (Option<&'s Arc<[u8]>>, &'s Arc<ClientInbox>)> {
    let named = spaces[space as usize]
        .get(channel)
        .map(|subscribers| (None, subscribers));
    let patterns =
        (space == ChannelKind::Channels).then(|| &spaces[ChannelKind::Patterns as usize]);
    let mut budget = GlobBudget::new();
    let matching = patterns
        .into_iter()
        .flatten()
        .filter(move |(pattern, subscribers)| {
            budget.matches(pattern, channel).unwrap_or_else(|| {
                for inbox in subscribers.values().filter(|inbox| !inbox.is_closed()) {
                    inbox.refuse(
                        RefusingLimit::Pattern,
                        "closed a subscriber whose pattern takes too long to match",
                    );
                }
                false
            })
        });
    let all = named
        .into_iter()
        .chain(matching.map(|(pattern, subscribers)| (Some(pattern), subscribers)));
    all.flat_map(|(pattern, subscribers)| subscribers.values().map(move |inbox| (pattern, inbox)))
}
