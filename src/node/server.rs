//! A node's side of the coordinator's protocol (`src/node/client.rs`). Each node serves such
//! requests, whether its own guards make any or not.
//!
//! | file | job |
//! |---|---|
//! | this file | the node as the host of its coordinator |
//! | `service.rs` | carries out frames, and sends the answers |
//! | `link.rs`, `outbox.rs` | the state of one coordinator's link; its replies on their way |
//! | `task.rs`, `limit.rs` | a request that waits; the limit of those that have no reply yet |
//! | `serve.rs` | takes a request to the evaluator of each shard |
//! | `grants.rs` | requests for locks |
//! | `leases.rs`, `sessions.rs` | calls for a key or a lease; those for a session |
//! | `watches.rs`, `feeds.rs` | watches of leases, holders and keys; the hints that they give |
//! | `draft.rs`, `flushes.rs` | verdicts that wait for their journals; the queue of each flush |
//! | `routes.rs` | what an answer says about the places of shards |
//! | `waiting.rs`, `waits.rs` | requests that wait; their turns, and where holders wait |
//! | `rejoin_windows.rs` | the order of waiters that come back after a move |
//! | `placeholders.rs` | the places of ranges that wait across shards |
//! | `proofs.rs` | the flushes that show waiters that this node still leads |
//! | `graph.rs` | answers to a search for deadlocks |

mod credits;
mod draft;
mod feeds;
mod flushes;
mod grants;
mod graph;
mod leases;
mod limit;
mod link;
mod outbox;
mod placeholders;
mod proofs;
mod rejoin_windows;
mod routes;
mod serve;
mod service;
mod sessions;
mod task;
mod waiting;
mod waits;
mod watches;

use std::sync::Weak;
use std::time::Duration;

use self::feeds::Feeds;
use self::flushes::Flushes;
use self::limit::PendingLimit;
pub(super) use self::link::{AnswerStream, ReturnPath};
use self::placeholders::Placeholders;
use self::proofs::Proofs;
use self::rejoin_windows::RejoinWindows;
use self::service::CoordinatorLinks;
use self::waits::Waits;
use super::Routing;
use super::client::{Coordinator, CoordinatorHost, CoordinatorIdentity, Stamps, Whereabouts};
use super::holder_records::HolderRecords;
use super::label::ClientRun;
use super::log::Directory;
use super::wire::link::{LinkMessage, OpenFrame, read};
use crate::engine::Engine;
use crate::engine::seam::coordination::TargetPlace;
use crate::queue::SessionCore;
use crate::sync::wake::catch_panic;
use crate::sync::{Arc, AtomicBool, Mutex};
use crate::types::{Nanos, Timestamp, Victim};

/// See the head of this file.
pub(super) struct NodeServer {
    engine: Weak<Engine>,
    holders: Arc<HolderRecords>,
    logs: Arc<Directory>,
    routing: Routing,
    pub(super) fingerprint: u128,
    /// The way of the answers to this node's own coordinator.
    own_stream: AnswerStream,
    links: Mutex<CoordinatorLinks>,
    flushes: Flushes,
    limit: PendingLimit,
    /// A sweep clears it, *then* reads the limit. A call adds to that, *then* sets it.
    has_sweep: AtomicBool,
    waits: Mutex<Waits>,
    placeholders: Placeholders,
    feeds: Feeds,
    rejoin_windows: RejoinWindows,
    proofs: Proofs,
    stamps: Arc<Stamps>,
}

impl NodeServer {
    /// Gives a node's engine its coordinator.
    pub(super) fn attach(
        engine: &Engine,
        holders: &Arc<HolderRecords>,
        logs: &Arc<Directory>,
        (routing, fingerprint): (Routing, u128),
        label: Option<String>,
        max_wait: Duration,
        max_pending: usize,
    ) -> Arc<Self> {
        let own = ClientRun::new(engine.origin, label.as_deref());
        engine.node_state().names.lock().set_own(own);
        let stamps = Arc::clone(&engine.node_state().stamps);
        if !engine.time.is_simulated() {
            stamps.set_to_time_of_day(engine.time.precise_now());
        }
        let weak = engine.weak_share();
        let server = Arc::new(Self {
            engine: engine.weak_share(),
            holders: Arc::clone(holders),
            logs: Arc::clone(logs),
            routing,
            fingerprint,
            own_stream: Arc::new(move |answer| {
                if let Some(engine) = weak.upgrade()
                    && let Ok(Some(LinkMessage::Answer(answer))) =
                        read(fingerprint, routing, &answer)
                    && let Some(coordinator) = engine.any_coordinator()
                {
                    coordinator.receive(&answer);
                }
            }),
            links: Mutex::default(),
            flushes: Flushes::default(),
            limit: PendingLimit::new(max_pending),
            has_sweep: AtomicBool::new(false),
            waits: Mutex::default(),
            placeholders: Placeholders::default(),
            feeds: Feeds::default(),
            rejoin_windows: RejoinWindows::default(),
            proofs: Proofs::default(),
            stamps: Arc::clone(&stamps),
        });
        let host = Box::new(Arc::clone(&server));
        let identity = CoordinatorIdentity {
            origin: engine.origin,
            fingerprint,
            label,
        };
        let victim = engine.detector.rule_for(Victim::default());
        let coordinator = Coordinator::new(
            host,
            identity,
            (engine.time.tick(), engine.node().routes.drift),
            max_wait,
            victim,
            stamps,
            engine.telemetry().clone(),
        );
        let is_first = engine.node_state().coordinator.set(coordinator).is_ok();
        debug_assert!(is_first, "a node has one coordinator");
        server
    }
}

/// Runs the job at the first tick that does not begin before that time.
fn set_alarm(engine: &Engine, at: Timestamp, job: impl FnOnce(&Engine) + Send + 'static) {
    let tick = engine.time.tick_of(at.saturating_minus(Nanos(1))) + 1;
    if tick < engine.time.last_tick() {
        engine.expiry().alarm(tick, job);
    }
}

impl Whereabouts for Arc<NodeServer> {
    fn has_shard_at(&self, position: &[u8]) -> bool {
        self.holders.generation() > 0 && self.holders.directory().find(position).is_some()
    }

    fn leader_at(&self, position: &[u8]) -> Option<u64> {
        self.logs.leader_at(position)
    }
}

impl CoordinatorHost for Arc<NodeServer> {
    fn now(&self) -> Timestamp {
        self.engine
            .upgrade()
            .map_or(Timestamp::ZERO, |engine| engine.time.precise_now())
    }

    fn set_alarm(&self, at: Timestamp) {
        if let Some(engine) = self.engine.upgrade() {
            set_alarm(&engine, at, move |engine| {
                if let Some(coordinator) = engine.any_coordinator() {
                    coordinator.fire(at);
                }
            });
        }
    }

    fn serve(&self, frame: &[u8]) {
        if let Some(engine) = self.engine.upgrade()
            && let Ok(Some(LinkMessage::Frame(frame))) = read(self.fingerprint, self.routing, frame)
        {
            let outlet = ReturnPath::Stream(Arc::clone(&self.own_stream));
            self.receive(&engine, &frame, Some(outlet));
        }
    }

    fn send(&self, place: TargetPlace, leader: Option<u64>, frame: Arc<OpenFrame>) {
        if let Some(transport) = self.engine.upgrade().and_then(|engine| engine.transport()) {
            catch_panic(|| transport.send(place, leader, frame));
        }
    }

    fn fail_session(&self, session: &Arc<SessionCore>) {
        if let Some(engine) = self.engine.upgrade() {
            engine.sessions().end(session, true);
        }
    }

    fn close(&self) {
        self.close_links();
        self.flushes.clear();
        self.proofs.clear();
        self.feeds.clear();
    }
}
