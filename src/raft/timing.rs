//! The timeouts of a node. Each is an option, plus as many round trips and syncs as its work takes.

use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::log::RaftLog;

/// A disk that takes longer is stuck, not slow.
const SLOWEST_SYNC: Duration = Duration::from_secs(5);
/// A limit that is being waited for is computed again at this interval.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

/// The timeouts on fast disks and links.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) election: Duration,
    pub(crate) leader: Duration,
    pub(crate) commit: Duration,
    /// Whether a leader whose connections have ended is replaced before the election timeout.
    pub(crate) elects_early: bool,
    /// How long the notice of a commit may wait for the next entry, which then carries it.
    pub(crate) notice: Duration,
}

impl Timeouts {
    /// The range of each.
    pub(crate) const RANGE: RangeInclusive<Duration> =
        Duration::from_millis(100)..=Duration::from_secs(600);
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            election: Duration::from_millis(900),
            leader: Duration::from_secs(3),
            commit: Duration::from_secs(5),
            elects_early: false,
            notice: Duration::ZERO,
        }
    }
}

/// The delays of the slowest node that is online.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerDelays {
    pub(crate) round_trip: Duration,
    pub(crate) sync: Duration,
}

#[derive(Debug)]
pub(crate) struct Timing {
    options: Timeouts,
    log: Arc<RaftLog>,
    /// `None` until a node has answered a ping.
    measured: Mutex<Option<PeerDelays>>,
    /// The time that the last TCP handshake took. It is the round trip until a ping is answered.
    handshake: Mutex<Duration>,
}

impl Timing {
    pub(crate) fn new(options: Timeouts, log: Arc<RaftLog>) -> Self {
        Self {
            options,
            log,
            measured: Mutex::default(),
            handshake: Mutex::default(),
        }
    }

    pub(crate) fn set(&self, delays: PeerDelays) {
        *self.measured.lock() = Some(delays);
    }

    pub(crate) fn note_handshake(&self, time: Duration) {
        *self.handshake.lock() = time;
    }

    /// The delays of the peers, and of this node's own disk.
    pub(crate) fn delays(&self) -> PeerDelays {
        let peers = self.measured.lock().unwrap_or_else(|| PeerDelays {
            round_trip: *self.handshake.lock(),
            sync: Duration::ZERO,
        });
        PeerDelays {
            round_trip: peers.round_trip.min(2 * self.options.election),
            sync: peers.sync.max(self.log.write_time()).min(SLOWEST_SYNC),
        }
    }

    /// The time for that many round trips and syncs.
    pub(crate) fn of(&self, round_trips: u32, syncs: u32) -> Duration {
        let delays = self.delays();
        round_trips * delays.round_trip + syncs * delays.sync
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        self.options.election / 9
    }

    /// As [`Timeouts::notice`]. On a slow link, the next entry would wait for a round trip behind a
    /// notice of its own.
    pub(crate) fn notice(&self) -> Duration {
        self.options.notice.max(self.of(1, 0) / 8)
    }

    /// The interval of pings. They carry the leader's readiness, so a long election timeout does
    /// not slow them down.
    pub(crate) fn ping(&self) -> Duration {
        (2 * self.heartbeat()).min(Duration::from_millis(200))
    }

    /// A leader that has not answered a ping, or not committed its batch, for this time is not
    /// ready.
    pub(crate) fn ready(&self) -> Duration {
        Duration::from_secs(2) + self.of(2, 3)
    }

    /// The silence of the leader after which a follower stands for election. Heartbeats go one at a
    /// time.
    pub(crate) fn election(&self) -> Duration {
        self.options.election.max(self.of(3, 0))
    }

    /// The silence after which a follower reports that it misses its leader.
    pub(crate) fn overdue(&self) -> Duration {
        2 * self.heartbeat() + self.of(1, 0)
    }

    /// As [`election`](Self::election), if the leader has probably crashed. By then the reports of
    /// the other followers have come.
    pub(crate) fn early_election(&self) -> Option<Duration> {
        let silence = self.overdue() + self.ping() + self.of(1, 0);
        self.options
            .elects_early
            .then(|| silence.min(self.election()))
    }

    /// The silence after which another node counts as offline, and a leader as lost.
    pub(crate) fn contact(&self) -> Duration {
        20 * self.heartbeat() + self.of(2, 0)
    }

    /// The timeout of a connection with its handshakes. A node in no group stores the founder
    /// meanwhile.
    pub(crate) fn connect(&self) -> Duration {
        self.contact().max(Duration::from_secs(2)) + self.of(2, 3)
    }

    /// The timeout of a call that needs no disk.
    pub(crate) fn answer(&self) -> Duration {
        10 * self.heartbeat() + self.of(3, 0)
    }

    /// The timeout of each step of a hand-over: the last batches, the election, and the first entry
    /// of the successor.
    pub(crate) fn hand_over(&self) -> Duration {
        10 * self.heartbeat() + self.of(3, 4)
    }

    /// How long a command waits for a leader.
    pub(crate) fn leader(&self) -> Duration {
        self.options.leader + self.of(8, 8)
    }

    /// As [`leader`](Self::leader), but long enough for two elections.
    pub(crate) fn failover(&self) -> Duration {
        self.options.leader.max(3 * self.options.election) + self.of(8, 8)
    }

    /// The time without a leader after which a node disconnects its clients. It is a little shorter
    /// than [`failover`](Self::failover), so that the first command that is refused finds it over.
    pub(crate) fn isolation(&self) -> Duration {
        self.failover() * 9 / 10
    }

    /// The time for another node to store `size` bytes, at half a megabit a second.
    pub(crate) fn commit(&self, size: usize) -> Duration {
        self.options.commit + self.of(4, 4) + Duration::from_micros(16 * size as u64)
    }
}

/// The output of the future, or `None` once the time from `since` is above a limit that may change.
pub(crate) async fn within<T>(
    since: Instant,
    mut limit: impl FnMut() -> Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut future = pin!(future);
    loop {
        let rest = limit().saturating_sub(since.elapsed());
        if let Ok(output) = timeout(rest.min(REVIEW_INTERVAL), &mut future).await {
            return Some(output);
        } else if rest.is_zero() {
            return None;
        }
    }
}
