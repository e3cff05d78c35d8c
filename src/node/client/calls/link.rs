//! A coordinator's end of its link to one node.

use std::collections::{BTreeSet, VecDeque};
use std::ops::{Index, IndexMut};
use std::sync::Weak;

use slab::Slab;
use smallvec::SmallVec;

use crate::engine::seam::coordination::TargetPlace;
use crate::engine::ticks::nanos;
use crate::node::client::NEVER;
use crate::node::pacing::RoundTrip;
use crate::node::wire::RequestName;
use crate::node::wire::link::{Allowance, Expected, LinkNumber, OpenFrame};
use crate::types::{Nanos, Timestamp};

/// The lane of requests whose node is not known, and that of the coordinator's own node.
pub(super) const UNKNOWN: LinkNumber = LinkNumber(0);
pub(super) const OWN: LinkNumber = LinkNumber(1);

/// The bounds of the time after which an answer is overdue.
pub(super) const SHORTEST_TIMEOUT: Nanos = Nanos(250_000_000);
const LONGEST_TIMEOUT: Nanos = Nanos(3_000_000_000);

/// The credits of a link before its first answer.
const FIRST_CREDITS: usize = 256;
/// With more links, the idle ones are forgotten. Each restart gives a node a new origin.
const MANY: usize = 1 << 10;

/// How long a request stays on its node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestStay {
    /// Until its journal has committed.
    Prompt,
    /// In a queue, where it is in the way of others.
    Wait,
    /// Until an event.
    Watch,
}

/// A frame that no node has acknowledged yet.
pub(super) struct SentFrame {
    pub(super) number: u64,
    pub(super) sent: Timestamp,
    pub(super) timeout: Nanos,
    pub(super) requests: SmallVec<RequestName, 2>,
    pub(super) cancelled: Vec<RequestName>,
}

/// The last frame of a link, while further requests may join it.
pub(super) struct Joinable {
    pub(super) frame: Weak<OpenFrame>,
    pub(super) number: u64,
    pub(super) leader: Option<u64>,
    pub(super) size: Size,
}

/// The items or summaries of some requests, and no less than their bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) items: usize,
    pub(super) bytes: usize,
}

/// See the head of this file.
#[derive(Default)]
pub(super) struct NodeLink {
    /// The origin of its node.
    pub(super) node: Option<u64>,
    /// The slots of its requests, by their [`RequestStay`].
    pub(super) members: [Vec<u32>; 3],
    /// Those that are unsent. Some entries may be stale.
    pub(super) urgent: VecDeque<RequestName>,
    pub(super) new_work: VecDeque<RequestName>,
    pub(super) cancelled: Vec<RequestName>,
    pub(super) frames: VecDeque<SentFrame>,
    pub(super) joinable: Option<Joinable>,
    /// It is in the list of those that may have a frame to send.
    is_ready: bool,
    pub(super) admission: LinkCredits,
    /// A place of the node, for a frame without requests.
    pub(super) place: Option<TargetPlace>,
    pub(super) inbox: ParcelInbox,
    pub(super) pace: LinkTimes,
    pub(super) search: SuccessorSearch,
}

/// The credits of a link (`admission.rs`).
pub(super) struct LinkCredits {
    /// That of the last answer.
    pub(super) allowance: Allowance,
    pub(super) used_credits: usize,
    /// When the last credit was taken.
    pub(super) admitted: Timestamp,
    /// The end of the node's last silence.
    pub(super) answers_since: Timestamp,
    pub(super) overloaded_until: Timestamp,
}

impl Default for LinkCredits {
    fn default() -> Self {
        Self {
            allowance: Allowance {
                credits: FIRST_CREDITS,
                ..Allowance::default()
            },
            used_credits: 0,
            admitted: Timestamp::ZERO,
            answers_since: Timestamp::ZERO,
            overloaded_until: Timestamp::ZERO,
        }
    }
}

/// The parcels that have come.
#[derive(Default)]
pub(super) struct ParcelInbox {
    pub(super) incarnation: u64,
    /// All below this one,
    received: u64,
    /// and these.
    beyond: BTreeSet<u64>,
    /// The node has sent so many.
    sent: u64,
    /// The next frame asks for the missing ones.
    pub(super) wants_copies: bool,
}

/// The times of a link.
#[derive(Default)]
pub(super) struct LinkTimes {
    round_trip: RoundTrip,
    /// That of the round trip, which each frame reads.
    pub(super) measured_timeout: Nanos,
    /// When the last answer has come.
    pub(super) heard: Timestamp,
    /// The newest frame that the node has got.
    pub(super) newest_frame: u64,
    /// The number and the time of the last frame for the node.
    pub(super) last_frame: u64,
    pub(super) last_sent: Timestamp,
    pub(super) last_request: Timestamp,
    /// When the first frame since the last answer was sent.
    pub(super) asked: Option<Timestamp>,
    /// The node needs a frame at once, for its next answer.
    pub(super) needs_frame: bool,
    /// Or then, unless another one goes before.
    pub(super) outlet_at: Option<Timestamp>,
    /// A frame has to go then, also without requests.
    pub(super) frame_at: Option<Timestamp>,
    /// The first frame that was sent again since the last answer, with its time.
    pub(super) overdue_frame: Option<(u64, Timestamp)>,
    /// When `silence.rs` has to look at the link next.
    pub(super) due: Option<Timestamp>,
}

/// The search for a node that has taken over from this one.
#[derive(Default)]
pub(super) struct SuccessorSearch {
    /// Counts its frames, to vary their addresses.
    pub(super) turn: u32,
    /// The probes since the node has last been in order, and the time of the last one.
    pub(super) probes: u32,
    pub(super) probed: Timestamp,
    /// When a frame was last sent again for a silence.
    pub(super) resent: Timestamp,
    /// The next routes of another node may take requests from this link.
    pub(super) awaits_routes: bool,
    /// An answer has named a new leader, to which the next probe goes.
    pub(super) follows: bool,
    /// The waits that the node has called doubtful.
    pub(super) doubtful: Vec<RequestName>,
}

impl ParcelInbox {
    /// Notes which parcels the node keeps.
    pub(super) fn note_kept(&mut self, kept: &std::ops::Range<u64>) {
        self.sent = self.sent.max(kept.end);
        if kept.start > self.received {
            self.received = kept.start;
            self.beyond = self.beyond.split_off(&kept.start);
            self.close_up();
        }
    }

    /// False if that parcel has come before.
    #[inline]
    pub(super) fn note(&mut self, parcel: u64) -> bool {
        if parcel != self.received {
            return parcel > self.received && self.beyond.insert(parcel);
        }
        self.received += 1;
        self.close_up();
        true
    }

    #[inline]
    fn close_up(&mut self) {
        while self.beyond.first() == Some(&self.received) {
            self.beyond.pop_first();
            self.received += 1;
        }
    }

    /// Whether a parcel has come after a later one.
    #[inline]
    pub(super) fn is_overtaken(&self, parcel: u64) -> bool {
        self.received > parcel + 1 || self.beyond.last() > Some(&parcel)
    }

    pub(super) fn has_gap(&self) -> bool {
        self.received < self.sent
    }
}

impl LinkTimes {
    #[inline]
    pub(super) fn note_round_trip(&mut self, time: Nanos) {
        self.round_trip
            .note(time.min(LONGEST_TIMEOUT).to_duration());
        self.measured_timeout = nanos(self.round_trip.timeout()).min(LONGEST_TIMEOUT);
    }

    /// For so long, no frame has had an answer.
    #[inline]
    pub(super) fn silence(&self, now: Timestamp) -> Nanos {
        now.nanos_since(self.asked.unwrap_or(now))
    }

    pub(super) fn timeout(&self) -> Nanos {
        self.measured_timeout.max(SHORTEST_TIMEOUT)
    }
}

impl NodeLink {
    fn new(node: Option<u64>) -> Self {
        Self {
            node,
            ..Self::default()
        }
    }

    pub(super) fn expected(&self) -> Option<Expected> {
        self.node.map(|node| Expected {
            node,
            incarnation: self.inbox.incarnation,
            received: self.inbox.received,
        })
    }

    pub(super) fn of_kind(&self, kind: RequestStay) -> &[u32] {
        &self.members[kind as usize]
    }

    pub(super) fn has_requests(&self) -> bool {
        self.members.iter().any(|members| !members.is_empty())
    }

    pub(super) fn has_waits(&self) -> bool {
        !self.of_kind(RequestStay::Wait).is_empty() || !self.of_kind(RequestStay::Watch).is_empty()
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.urgent.is_empty() || !self.new_work.is_empty()
    }

    pub(super) fn requests(&self) -> Vec<u32> {
        self.members.concat()
    }

    /// Whether a frame was sent again for a silence that has not ended since.
    pub(super) fn is_silent(&self) -> bool {
        self.search.resent > self.pace.heard
    }
}

/// All links. Their order is that of their first use, which is the same in each run.
pub(super) struct NodeLinks {
    all: Slab<NodeLink>,
    lanes: foldhash::HashMap<u64, LinkNumber>,
    /// Those that may have a frame to send.
    pub(super) ready: SmallVec<LinkNumber, 4>,
    /// No link is due before this.
    pub(super) due: Timestamp,
}

impl NodeLinks {
    pub(super) fn new(origin: u64) -> Self {
        let mut links = Self {
            all: Slab::new(),
            lanes: foldhash::HashMap::default(),
            ready: SmallVec::new(),
            due: NEVER,
        };
        links.all.insert(NodeLink::new(None));
        let own = links.lane_of(origin);
        debug_assert_eq!(own, OWN, "a slab fills its slots in their order");
        links
    }

    /// The lane for the node with that origin.
    #[inline]
    pub(super) fn lane_of(&mut self, node: u64) -> LinkNumber {
        let all = &mut self.all;
        let new = || LinkNumber(all.insert(NodeLink::new(Some(node))) as u32);
        *self.lanes.entry(node).or_insert_with(new)
    }

    /// `None` for a lane that an answer has named, and that is gone.
    pub(super) fn get_mut(&mut self, lane: LinkNumber) -> Option<&mut NodeLink> {
        self.all.get_mut(lane.0 as usize)
    }

    pub(super) fn lanes(&self) -> Vec<LinkNumber> {
        self.all
            .iter()
            .map(|(at, _)| LinkNumber(at as u32))
            .collect()
    }

    pub(super) fn remote_requests(&self) -> Vec<u32> {
        let remote = self.all.iter().filter(|&(at, _)| at != OWN.0 as usize);
        remote.flat_map(|(_, link)| link.requests()).collect()
    }

    #[inline]
    pub(super) fn mark_ready(&mut self, lane: LinkNumber) {
        if !std::mem::replace(&mut self[lane].is_ready, true) {
            self.ready.push(lane);
        }
    }

    /// Takes the next link off the list of those that are ready.
    #[inline]
    pub(super) fn pop_ready(
        &mut self,
        is_chosen: impl Fn(LinkNumber) -> bool,
    ) -> Option<LinkNumber> {
        let at = self.ready.iter().position(|&lane| is_chosen(lane))?;
        let lane = self.ready.remove(at);
        self[lane].is_ready = false;
        Some(lane)
    }

    /// Makes sure that the link is looked at by then.
    #[inline]
    pub(super) fn look_at(&mut self, lane: LinkNumber, time: Timestamp) {
        let due = &mut self[lane].pace.due;
        *due = Some(due.map_or(time, |due| due.min(time)));
        self.due = self.due.min(time);
    }

    /// Makes sure that a frame goes by then.
    pub(super) fn send_by(&mut self, lane: LinkNumber, time: Timestamp) {
        let at = &mut self[lane].pace.frame_at;
        *at = Some(at.map_or(time, |at| at.min(time)));
        self.look_at(lane, time);
    }

    pub(super) fn forget_idle(&mut self) {
        if self.all.len() > MANY {
            self.all.retain(|at, link| {
                at <= OWN.0 as usize
                    || link.has_requests()
                    || link.is_ready
                    || link.pace.due.is_some()
            });
            let all = &self.all;
            self.lanes.retain(|_, lane| all.contains(lane.0 as usize));
        }
    }
}

impl Index<LinkNumber> for NodeLinks {
    type Output = NodeLink;

    #[inline]
    fn index(&self, lane: LinkNumber) -> &NodeLink {
        &self.all[lane.0 as usize]
    }
}

impl IndexMut<LinkNumber> for NodeLinks {
    #[inline]
    fn index_mut(&mut self, lane: LinkNumber) -> &mut NodeLink {
        &mut self.all[lane.0 as usize]
    }
}
