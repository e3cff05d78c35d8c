//! The *feeds* of a coordinator: one request that waits for each shard in which it watches
//! anything (`server/feeds.rs`). So no message depends on the number of watches.
//!
//! A call that places a watch names the feed of its shard, and the holder becomes a *member* of
//! that. A feed brings only *hints*. The holder then asks again, and that verdict is durable.
//!
//! | a feed | event | then |
//! |---|---|---|
//! | is unknown | a verdict names it | its request is sent |
//! | waits | hints | their holders are reviewed, and the next request is sent |
//! | waits | an error | the request is sent again after a pause |
//! | waits | its node does not know it | it is gone, and its members place their watches anew |
//! | has no members | [`LINGER`] has passed | it is gone, and its request is cancelled |
//!
//! A hint may overtake the verdict that names its feed. So it finds its holder among all that are
//! watched.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry;
use std::time::Duration;

use super::Coordinator;
use super::calls::{CallArguments, CallId, ItemOutcome};
use super::upkeep::LONGEST_PAUSE;
use crate::engine::seam::coordination::{CoordinatedTarget, Detail, TargetPlace};
use crate::node::wire::leases::LeaseOp;
use crate::node::wire::{OpResult, RequestOp};
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::table::BY_TOKEN;
use crate::types::{Key, Timestamp, Token};

const LINGER: Duration = Duration::from_secs(5);
/// The least time between two feeds of a holder. Two nodes may both claim a shard for a while.
const SHORTEST_LIFE: Duration = Duration::from_millis(100);

/// By their numbers.
#[derive(Default)]
pub(super) struct FeedSubscriptions(foldhash::HashMap<u64, FeedSubscription>);

struct FeedSubscription {
    /// The numbers of their ids.
    members: BTreeSet<u64>,
    opened: Timestamp,
    /// Names its last request.
    turn: u64,
    call: Option<CallId>,
    has_timer: bool,
}

/// What the next request of a feed says.
pub(super) struct Listening {
    feed: u64,
    place: TargetPlace,
    /// The number of the hints that have come.
    seen: u64,
    turn: u64,
}

impl FeedSubscriptions {
    /// Adds a member. Returns the first request of a new feed.
    pub(super) fn join(
        &mut self,
        (feed, place): (u64, &TargetPlace),
        member: u64,
        now: Timestamp,
    ) -> Option<Listening> {
        let entry = self.0.entry(feed);
        let is_new = matches!(entry, Entry::Vacant(_));
        let known = entry.or_insert_with(|| FeedSubscription {
            members: BTreeSet::new(),
            opened: now,
            turn: 0,
            call: None,
            has_timer: false,
        });
        known.members.insert(member);
        is_new.then(|| Listening {
            feed,
            place: place.clone(),
            seen: 0,
            turn: 0,
        })
    }

    /// Takes a member out. True if the caller has to call [`Coordinator::close_feed_later`].
    pub(super) fn leave(&mut self, feed: u64, member: u64) -> bool {
        self.0.get_mut(&feed).is_some_and(|feed| {
            feed.members.remove(&member);
            feed.members.is_empty() && !std::mem::replace(&mut feed.has_timer, true)
        })
    }

    /// The feed of a request, unless a later one has followed that.
    fn of(&mut self, listening: &Listening) -> Option<&mut FeedSubscription> {
        let feed = self.0.get_mut(&listening.feed);
        feed.filter(|feed| feed.turn == listening.turn)
    }

    fn remove(&mut self, feed: u64) -> Option<FeedSubscription> {
        let removed = self.0.remove(&feed);
        shrink(&mut self.0);
        removed
    }
}

impl Coordinator {
    /// Sends the next request of a feed.
    pub(super) fn listen(self: &Arc<Self>, mut listening: Listening) {
        let turn = self.next_number();
        match self.watches.lock().feeds.of(&listening) {
            Some(feed) => feed.turn = turn,
            None => return,
        }
        listening.turn = turn;
        let Listening { feed, seen, .. } = listening;
        let target = CoordinatedTarget {
            key: Key::from_raw(0),
            place: listening.place.clone(),
            detail: Detail::None,
        };
        let order = CallArguments {
            op: RequestOp::Lease(LeaseOp::AwaitNews { feed, seen }),
            earlier: None,
            items: vec![self.item_of(target, Token::NONE, BY_TOKEN)],
            timeout: Duration::MAX,
            cleans_up_since: None,
        };
        let call = self.begin_call(order, |this, _, outcomes| {
            this.take_news(listening, &outcomes);
        });
        let mut watches = self.watches.lock();
        if let Some(feed) = (watches.feeds.0.get_mut(&feed)).filter(|feed| feed.turn == turn) {
            feed.call = Some(call);
        } else {
            drop(watches);
            self.cancel_call(call);
        }
    }

    fn take_news(self: &Arc<Self>, mut listening: Listening, outcomes: &[ItemOutcome]) {
        match outcomes.first().map(|outcome| &outcome.result) {
            Some(Ok(OpResult::News(news))) => {
                listening.seen = news.seen;
                self.listen(listening);
                self.take_hints(&news.hints);
            }
            Some(Ok(_)) => {
                let gone = self.watches.lock().feeds.remove(listening.feed);
                if let Some(feed) = gone {
                    let at = feed.opened.saturating_add(SHORTEST_LIFE);
                    self.watch_anew(listening.feed, &feed.members, at);
                }
            }
            _ if self.is_closed() => {}
            _ => {
                let at = self.now().saturating_add(LONGEST_PAUSE);
                self.set_timer(at, |this| this.listen(listening));
            }
        }
    }

    /// Closes a feed after a while, unless it has members again.
    pub(super) fn close_feed_later(self: &Arc<Self>, number: u64) {
        self.set_timer(self.now().saturating_add(LINGER), move |this| {
            let mut watches = this.watches.lock();
            let Some(feed) = watches.feeds.0.get_mut(&number) else {
                return;
            };
            feed.has_timer = false;
            if feed.members.is_empty() {
                let call = watches.feeds.remove(number).and_then(|feed| feed.call);
                drop(watches);
                if let Some(call) = call {
                    this.cancel_call(call);
                }
            }
        });
    }
}
