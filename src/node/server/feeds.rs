//! A *feed* has all watches of one coordinator in one shard, and the *hints* that they have given.
//! One request waits for those (`client/feeds.rs`). Nothing of it is logged.
//!
//! | a watch of | gives a hint when |
//! |---|---|
//! | a lease | the engine sets its signal |
//! | a guard's lease | also, another coordinator renews it or sets its TTL, by its token |
//! | a transaction | it is wounded or ended on this node |
//! | a long wait | a sweep finds that it has other blockers (`graph.rs`) |
//!
//! A hint is kept until a later request says that it has arrived. A feed ends when its shard
//! leaves, splits, merges or loses its term, or when no request has waited for [`IDLE`]. Its number
//! is never used again. So its coordinator finds out, and places all its watches anew.
//!
//! Only the lock of a signal is taken inside that of a feed.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::mem::take;
use std::sync::Weak;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use scopeguard::guard;

use super::NodeServer;
use super::serve::{ServedRequest, done};
use crate::engine::Engine;
use crate::node::holder_records::{RecordShard, ShardPiece};
use crate::node::wire::leases::{FeedHint, FeedNews, HintEvent};
use crate::node::wire::waits::WaitAcknowledgement;
use crate::node::wire::{MOST_ITEMS, OpResult, ShardVerdict};
use crate::queue::EndSignal;
use crate::sync::shrink::shrink;
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Mutex};
use crate::table::FIRST_HOLD;
use crate::types::{HolderId, Key, Loss, SharedSort, Timestamp, Token};

const IDLE: Duration = Duration::from_secs(10);
/// Between two looks at the blockers of a long wait.
const LOOK_PAUSE: Duration = Duration::from_secs(2);

/// A lease, and the number of one of its holds.
pub(super) type HoldName = (Key, Token, u64);

#[derive(Default)]
pub(super) struct Feeds(Mutex<FeedRegistry>);

#[derive(Default)]
struct FeedRegistry {
    /// By the address of the shard and the origin of the coordinator.
    all: BTreeMap<(usize, u64), Arc<Feed>>,
    count: u64,
}

/// See the head of this file.
pub(super) struct Feed {
    pub(super) number: u64,
    shard: Arc<RecordShard>,
    state: Mutex<FeedState>,
}

#[derive(Default)]
struct FeedState {
    hints: VecDeque<FeedHint>,
    /// The number of the hints before those.
    seen: u64,
    /// The requests that wait. A late copy may wait beside the present one.
    listeners: BTreeMap<u64, Option<Waker>>,
    /// When it began, or when the last request has left.
    heard: Timestamp,
    is_over: bool,
    /// Each with the number of its holder.
    leases: foldhash::HashMap<HoldName, (u64, Arc<EndSignal>)>,
    /// The digest of each one's blockers, and when that was made.
    waits: BTreeMap<HolderId, (u64, Timestamp)>,
}

/// The waker of a watch.
struct Alert {
    feed: Weak<Feed>,
    holder: u64,
    /// `None` for a transaction.
    lease: Option<HoldName>,
}

impl Wake for Alert {
    fn wake(self: Arc<Self>) {
        let Some(feed) = self.feed.upgrade() else {
            return;
        };
        let event = match &self.lease {
            Some(lease) => feed.take_loss(lease).map(HintEvent::Ended),
            None => Some(HintEvent::Aborted),
        };
        if let Some(event) = event {
            feed.hint(self.holder, event);
        }
    }
}

impl FeedState {
    fn wakers(&mut self) -> Vec<Waker> {
        let listeners = self.listeners.values_mut();
        listeners.filter_map(Option::take).collect()
    }
}

impl Feed {
    fn alert(self: &Arc<Self>, id: HolderId, lease: Option<HoldName>) -> Waker {
        let feed = Arc::downgrade(self);
        let holder = id.number();
        Waker::from(Arc::new(Alert {
            feed,
            holder,
            lease,
        }))
    }

    /// The waker for the abort of a transaction.
    pub(super) fn alert_of(self: &Arc<Self>, id: HolderId) -> Waker {
        self.alert(id, None)
    }

    /// Gives a hint when the signal is set. If it is set already, returns its loss instead.
    pub(super) fn watch_lease(
        self: &Arc<Self>,
        id: HolderId,
        lease: HoldName,
        signal: &Arc<EndSignal>,
    ) -> Option<Loss> {
        let watch = (id.number(), Arc::clone(signal));
        self.state.lock().leases.insert(lease, watch);
        let alert = self.alert(id, Some(lease));
        let polled = signal.poll(&Context::from_waker(&alert));
        polled.is_ready().then(|| self.take_loss(&lease))?
    }

    /// Ends the watch of a lease, if its signal is set. That may be a later one than the caller's.
    fn take_loss(&self, lease: &HoldName) -> Option<Loss> {
        let leases = &mut self.state.lock().leases;
        let loss = leases.get(lease)?.1.get()?;
        leases.remove(lease);
        shrink(leases);
        Some(match loss {
            // These say nothing about the lease. Its shard has left, and may thaw.
            Loss::Moved | Loss::Closed | Loss::Unwatched => Loss::Revoked,
            loss => loss,
        })
    }

    /// Gives a hint when the blockers of a wait no longer have that digest.
    pub(super) fn watch_wait(&self, id: HolderId, digest: u64, now: Timestamp) {
        self.state.lock().waits.insert(id, (digest, now));
    }

    fn hint(&self, holder: u64, event: HintEvent) {
        let mut state = self.state.lock();
        state.hints.push_back(FeedHint { holder, event });
        let wakers = state.wakers();
        drop(state);
        wake_all(wakers);
    }

    /// Adds a request, whose sender has got so many hints. Returns its number.
    fn listen(&self, seen: u64) -> u64 {
        let mut state = self.state.lock();
        while state.seen < seen && state.hints.pop_front().is_some() {
            state.seen += 1;
        }
        if state.hints.is_empty() {
            state.hints = VecDeque::new();
        }
        let last = state.listeners.last_key_value();
        let number = last.map_or(0, |(last, _)| last + 1);
        state.listeners.insert(number, None);
        number
    }

    /// The next hints. `None` once the feed is over.
    fn poll(&self, listener: u64, context: &Context<'_>) -> Poll<Option<FeedNews>> {
        let waker = context.waker().clone();
        let mut state = self.state.lock();
        if state.is_over {
            return Poll::Ready(None);
        }
        if state.hints.is_empty() {
            let before = state.listeners.insert(listener, Some(waker));
            drop(state);
            drop(before);
            return Poll::Pending;
        }
        let hints: Vec<_> = state.hints.iter().take(MOST_ITEMS).copied().collect();
        let seen = state.seen + hints.len() as u64;
        Poll::Ready(Some(FeedNews { seen, hints }))
    }

    fn leave(&self, listener: u64, now: Timestamp) {
        let mut state = self.state.lock();
        state.heard = now;
        let waker = state.listeners.remove(&listener);
        drop(state);
        drop(waker);
    }

    fn is_idle(&self, now: Timestamp) -> bool {
        let state = self.state.lock();
        state.listeners.is_empty() && state.heard.saturating_add(IDLE) <= now
    }
}

fn name_of(origin: u64, shard: &Arc<RecordShard>) -> (usize, u64) {
    (Arc::as_ptr(shard).addr(), origin)
}

impl Feeds {
    fn end(&self, origin: u64, feed: &Arc<Feed>) {
        let name = name_of(origin, &feed.shard);
        let mut registry = self.0.lock();
        if (registry.all.get(&name)).is_some_and(|own| Arc::ptr_eq(own, feed)) {
            registry.all.remove(&name);
        }
        drop(registry);
        let mut state = feed.state.lock();
        state.is_over = true;
        let wakers = state.wakers();
        drop(state);
        wake_all(wakers);
    }

    /// The node was dropped.
    pub(super) fn clear(&self) {
        let all = take(&mut self.0.lock().all);
        drop(all);
    }
}

impl NodeServer {
    /// Ends the feeds that are over, and looks at the long waits. Returns whether any feed is left.
    pub(super) fn sweep_feeds(&self, engine: &Engine) -> bool {
        let now = engine.time.now();
        let registry = self.feeds.0.lock();
        let all = (registry.all.iter()).map(|(&(_, origin), feed)| (origin, Arc::clone(feed)));
        let mut all: Vec<_> = all.collect();
        drop(registry);
        // Origins and addresses are not the same in each run.
        all.order_by_key(|(_, feed)| feed.number);
        for (origin, feed) in &all {
            if feed.shard.is_gone() || feed.is_idle(now) {
                self.feeds.end(*origin, feed);
            } else {
                self.look_at_waits(engine, feed, now);
            }
        }
        !self.feeds.0.lock().all.is_empty()
    }

    fn look_at_waits(&self, engine: &Engine, feed: &Feed, now: Timestamp) {
        let mut due = feed.state.lock().waits.clone();
        due.retain(|_, (_, looked)| looked.saturating_add(LOOK_PAUSE) <= now);
        for (id, before) in due {
            let digest = self.digest_of_blockers(engine, id);
            let mut state = feed.state.lock();
            // A later wait of that holder may be watched by now.
            if state.waits.get(&id) != Some(&before) {
                continue;
            }
            match digest {
                Some(digest) => state.waits.insert(id, (digest, now)),
                None => state.waits.remove(&id),
            };
            drop(state);
            if digest.is_some_and(|digest| digest != 0 && digest != before.0) {
                feed.hint(id.number(), HintEvent::NewBlockers);
            }
        }
    }
}

impl ServedRequest<'_> {
    /// The feed of the request's coordinator in the shard of that piece.
    pub(super) fn feed_of(&self, piece: &ShardPiece<'_>) -> Arc<Feed> {
        let mut registry = self.server.feeds.0.lock();
        let FeedRegistry { all, count } = &mut *registry;
        let name = name_of(self.request.id.origin, &piece.shard);
        let feed = Arc::clone(all.entry(name).or_insert_with(|| {
            *count += 1;
            Arc::new(Feed {
                number: (self.engine.origin >> 1) + *count,
                shard: Arc::clone(&piece.shard),
                state: Mutex::new(FeedState {
                    heard: self.arrived,
                    ..FeedState::default()
                }),
            })
        }));
        drop(registry);
        self.server.sweep_later(self.engine);
        feed
    }

    /// Tells the watched guard of a lease that this request has moved its deadline. The request's
    /// own coordinator knows that.
    pub(super) fn hint_deadline(&self, piece: &ShardPiece<'_>) {
        let lease = (piece.item.target.key, piece.item.token, FIRST_HOLD);
        let of_shard = name_of(0, &piece.shard)..=name_of(u64::MAX, &piece.shard);
        let registry = self.server.feeds.0.lock();
        let others =
            (registry.all.range(of_shard)).filter(|(name, _)| name.1 != self.request.id.origin);
        let mut feeds: Vec<_> = others.map(|(_, feed)| Arc::clone(feed)).collect();
        drop(registry);
        feeds.order_by_key(|feed| feed.number);
        for feed in feeds {
            let holder = feed.state.lock().leases.get(&lease).map(|watch| watch.0);
            if let Some(holder) = holder {
                feed.hint(holder, HintEvent::NewDeadline);
            }
        }
    }

    /// Waits for the hints of a feed after the first `seen`.
    pub(super) async fn await_news(&mut self, piece: &ShardPiece<'_>, number: u64, seen: u64) {
        let (server, engine) = (self.server, self.engine);
        let origin = self.request.id.origin;
        let name = name_of(origin, &piece.shard);
        let feed = server.feeds.0.lock().all.get(&name).cloned();
        let mut news = None;
        if let Some(feed) = feed.filter(|feed| feed.number == number) {
            let listener = guard(feed.listen(seen), |own| feed.leave(own, engine.time.now()));
            let mut is_acknowledged = false;
            news = poll_fn(|context| {
                let news = feed.poll(*listener, context);
                if news.is_pending() && !std::mem::replace(&mut is_acknowledged, true) {
                    server.acknowledge(engine, self.request, WaitAcknowledgement::default());
                }
                news
            })
            .await;
            // The end of a term sets all signals, although the leases may live on another node.
            if self.horizon(piece).is_none() {
                server.feeds.end(origin, &feed);
                return self.add(piece, ShardVerdict::Later, false);
            }
        }
        let found = news.map_or(OpResult::Nothing, |news| OpResult::News(Box::new(news)));
        self.add(piece, done(Ok(found)), false);
    }
}
