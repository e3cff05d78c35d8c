//! The failure detector of a cluster's member: which other listeners it hears, and which hear it.
//!
//! A member *monitors* each listener, its own too, over a connection that carries no call. It sends
//! `Monitoring`. The listener then sends a `Heartbeat` at once and in each tick, and the monitor
//! answers each by a further `Monitoring`. So both sides know that both directions work.
//!
//! | the monitor meets | the listener is |
//! |---|---|
//! | a heartbeat | heard, or troubled if the heartbeat says so |
//! | a listener that is full | heard |
//! | [`SILENT_TICKS`] without either | silent |
//! | two failed handshakes in a row, such as by a closed port or by another process there | gone |
//!
//! 1. The monitor has a thread of its own, which never calls the node. That thread also writes the
//!    heartbeats, straight to their sockets. So a node that is busy is not taken for a dead one.
//! 2. Timeouts count ticks. So a process that was paused blames no listener for that time.
//!
//! No lock's safety depends on any of this. `cluster/map/accusations.rs` draws the conclusions.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::connection::FrameSender;
use super::control::{self, ControlFrame};
use super::error::NetworkError;
use super::handshake::Greeted;
use super::queue::QueueBudget;
use super::security::Security;
use super::threads::NetworkThreads;
use crate::node::pacing::backoff;
use crate::types::SlabMap;

const TICK: Duration = Duration::from_millis(250);
const SILENT_TICKS: u32 = 7;
/// A monitor counts for so long after its last frame. That is less than a silence, so a member that
/// was evicted for one does not take an old connection for proof that it can be called.
const FRESH_TICKS: u32 = 4;
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// See the head of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Hearing {
    /// The first handshake is under way.
    Unknown,
    Heard,
    /// It is heard, but its store does not answer.
    Troubled,
    Silent,
    Gone,
}

impl Hearing {
    pub(in crate::node) fn is_lost(self) -> bool {
        matches!(self, Self::Silent | Self::Gone)
    }
}

/// One process at an address. A restart gives its node another origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) struct Endpoint {
    pub(in crate::node) address: Arc<str>,
    pub(in crate::node) origin: u64,
}

/// The member of a [`Monitor`]. Neither call may block.
pub(in crate::node) trait Monitored: Send + Sync {
    /// Whether its heartbeats have to say that its store does not answer. Asked in each tick.
    fn is_troubled(&self) -> bool;

    /// A [`Hearing`] has changed, or a further monitor hears this member.
    fn wake(&self);
}

/// The listener's side: the monitors that are connected to it, by their origins.
#[derive(Default)]
pub(super) struct Audience {
    state: Mutex<AudienceState>,
}

#[derive(Default)]
struct AudienceState {
    monitors: SlabMap<u64, Subscriber>,
    is_troubled: bool,
    member: Option<Weak<dyn Monitored>>,
}

struct Subscriber {
    outlet: Weak<FrameSender>,
    silent_ticks: u32,
}

impl Audience {
    /// Takes a `Monitoring` frame that has come over the connection of that outlet.
    pub(super) fn note(&self, origin: u64, outlet: &Weak<FrameSender>) {
        let subscriber = Subscriber {
            outlet: outlet.clone(),
            silent_ticks: 0,
        };
        let mut state = self.state.lock();
        let before = state.monitors.insert(origin, subscriber);
        let heartbeat = control::heartbeat(state.is_troubled);
        drop(state);
        let before = before.filter(|before| before.outlet.ptr_eq(outlet));
        if before.is_none()
            && let Some(outlet) = outlet.upgrade()
        {
            _ = outlet.send(&heartbeat);
        }
        if before.is_none_or(|before| before.silent_ticks >= FRESH_TICKS) {
            self.wake_member();
        }
    }

    /// The number of connections of monitors.
    pub(super) fn len(&self) -> usize {
        let state = self.state.lock();
        let monitors = state.monitors.values();
        monitors.filter(|own| own.outlet.strong_count() > 0).count()
    }

    fn member(&self) -> Option<Arc<dyn Monitored>> {
        self.state.lock().member.as_ref()?.upgrade()
    }

    fn wake_member(&self) {
        if let Some(member) = self.member() {
            member.wake();
        }
    }

    fn send_heartbeats(&self) {
        let is_troubled = self.member().is_some_and(|member| member.is_troubled());
        let mut outlets = Vec::new();
        let mut state = self.state.lock();
        state.is_troubled = is_troubled;
        state.monitors.retain(|_, subscriber| {
            subscriber.silent_ticks = subscriber.silent_ticks.saturating_add(1);
            let outlet = subscriber.outlet.upgrade();
            outlet.map(|outlet| outlets.push(outlet)).is_some()
        });
        drop(state);
        let heartbeat = control::heartbeat(is_troubled);
        for outlet in outlets {
            _ = outlet.send(&heartbeat);
        }
    }
}

/// The side that listens for heartbeats. Dropping it ends its thread.
pub(in crate::node) struct Monitor {
    shared: Arc<MonitorState>,
    threads: Arc<NetworkThreads>,
}

struct MonitorState {
    security: Security,
    label: Arc<str>,
    origin: u64,
    audience: Arc<Audience>,
    /// By their origins. The member is not called under this lock.
    targets: Mutex<SlabMap<u64, MonitoredPeer>>,
    /// That of the listener.
    closed: CancellationToken,
}

struct MonitoredPeer {
    hearing: Hearing,
    /// Until it counts as silent.
    ticks_left: u32,
    _task: DropGuard,
}

impl Monitor {
    pub(super) fn new(
        security: &Security,
        label: &Arc<str>,
        origin: u64,
        audience: &Arc<Audience>,
        closed: &CancellationToken,
    ) -> Result<Self, NetworkError> {
        let shared = Arc::new(MonitorState {
            security: security.clone(),
            label: Arc::clone(label),
            origin,
            audience: Arc::clone(audience),
            targets: Mutex::default(),
            closed: closed.clone(),
        });
        let threads = NetworkThreads::start(1)?;
        let ticking = Arc::clone(&shared).tick();
        threads
            .handle()
            .spawn(closed.clone().run_until_cancelled_owned(ticking));
        Ok(Self { shared, threads })
    }

    pub(in crate::node) fn report_to(&self, member: Weak<dyn Monitored>) {
        self.shared.audience.state.lock().member = Some(member);
    }

    /// Monitors these endpoints from now on, and no others.
    pub(in crate::node) fn follow(&self, endpoints: &[&Endpoint]) {
        let mut targets = self.shared.targets.lock();
        targets.retain(|origin, _| endpoints.iter().any(|own| own.origin == *origin));
        for &endpoint in endpoints {
            targets.entry(endpoint.origin).or_insert_with(|| {
                let ended = self.shared.closed.child_token();
                let task = Arc::clone(&self.shared).monitor(endpoint.clone());
                self.threads
                    .handle()
                    .spawn(ended.clone().run_until_cancelled_owned(task));
                MonitoredPeer {
                    hearing: Hearing::Unknown,
                    ticks_left: SILENT_TICKS,
                    _task: ended.drop_guard(),
                }
            });
        }
    }

    pub(in crate::node) fn hearing(&self, origin: u64) -> Hearing {
        let targets = self.shared.targets.lock();
        targets
            .get(&origin)
            .map_or(Hearing::Unknown, |target| target.hearing)
    }

    /// Whether the monitor of that origin has just heard this listener.
    pub(in crate::node) fn is_heard_by(&self, origin: u64) -> bool {
        let state = self.shared.audience.state.lock();
        let subscriber = state.monitors.get(&origin);
        subscriber.is_some_and(|own| own.silent_ticks < FRESH_TICKS)
    }
}

impl MonitorState {
    async fn tick(self: Arc<Self>) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.audience.send_heartbeats();
            let mut has_changed = false;
            for target in self.targets.lock().values_mut() {
                target.ticks_left = target.ticks_left.saturating_sub(1);
                if target.ticks_left == 0 && !target.hearing.is_lost() {
                    target.hearing = Hearing::Silent;
                    has_changed = true;
                }
            }
            if has_changed {
                self.audience.wake_member();
            }
        }
    }

    fn set(&self, origin: u64, hearing: Hearing) {
        let mut targets = self.targets.lock();
        let Some(target) = targets.get_mut(&origin) else {
            return;
        };
        target.ticks_left = SILENT_TICKS;
        let has_changed = std::mem::replace(&mut target.hearing, hearing) != hearing;
        drop(targets);
        if has_changed {
            self.audience.wake_member();
        }
    }

    async fn monitor(self: Arc<Self>, endpoint: Endpoint) {
        let Endpoint { address, origin } = endpoint;
        let mut failures = 0_u32;
        for attempt in (0..=u32::MAX).cycle() {
            match Greeted::open(&self.security, &address, &self.label, attempt).await {
                Ok(greeted) if greeted.welcome.origin == origin => {
                    failures = 0;
                    self.listen(greeted).await;
                }
                Err(NetworkError::Full { .. }) => {
                    failures = failures.saturating_add(1);
                    self.set(origin, Hearing::Heard);
                }
                // A timeout is a silence, which the ticks have noticed.
                Err(NetworkError::Unreachable { cause, .. })
                    if cause.kind() == std::io::ErrorKind::TimedOut => {}
                _ => {
                    failures = failures.saturating_add(1);
                    if failures > 1 {
                        self.set(origin, Hearing::Gone);
                    }
                }
            }
            sleep(backoff(FIRST_PAUSE, failures, LONGEST_PAUSE)).await;
        }
    }

    /// Takes heartbeats until the connection ends, or the listener is closing.
    async fn listen(&self, greeted: Greeted) {
        let origin = greeted.welcome.origin;
        let mut connection = greeted.connection;
        let monitoring = control::monitoring(self.origin);
        let mut outlet = Some(connection.open(&QueueBudget::default()));
        let answer =
            |outlet: &Option<FrameSender>| _ = outlet.as_ref().map(|own| own.send(&monitoring));
        answer(&outlet);
        let reading = connection.read_all(|frames| {
            for frame in frames {
                match control::read(frame) {
                    Some(ControlFrame::Heartbeat { is_troubled }) => {
                        answer(&outlet);
                        let hearing = if is_troubled {
                            Hearing::Troubled
                        } else {
                            Hearing::Heard
                        };
                        self.set(origin, hearing);
                    }
                    Some(ControlFrame::News(news)) if news.is_closing => outlet = None,
                    _ => {}
                }
            }
        });
        _ = reading.await;
    }
}
