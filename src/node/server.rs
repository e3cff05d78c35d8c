//! A node's side of the coordinator's protocol (`src/node/client.rs`). Each node serves such
//! requests, whether its own guards make any or not.
//!
//! | file | job |
//! |---|---|
//! | this file | the node as the host of its coordinator |
//! | `jobs.rs`, `limit.rs` | requests whose replies have to wait, and their retries; their limit |
//! | `serve.rs` | takes a request to the evaluator of each shard |
//! | `grants.rs` | requests for locks |
//! | `leases.rs`, `sessions.rs` | calls for a key or a lease; those for a session |
//! | `watches.rs` | requests that wait for a loss, or for another holder |
//! | `draft.rs`, `flushes.rs` | verdicts that wait for their journals; the jobs of each flush |
//! | `routes.rs` | what a reply says about the places of shards |
//! | `waiting.rs`, `waits.rs` | requests that wait; their turns, and where holders wait |
//! | `rejoin_windows.rs` | the order of waiters that come back after a move |
//! | `placeholders.rs` | the places of ranges that wait across shards |
//! | `proofs.rs` | the flushes that show waiters that this node still leads |
//! | `names.rs` | the labels of clients, and the names of keys in deadlocks |
//! | `graph.rs` | answers to a search for deadlocks |

mod draft;
mod flushes;
mod grants;
mod graph;
mod jobs;
mod leases;
mod limit;
mod names;
mod placeholders;
mod proofs;
mod rejoin_windows;
mod routes;
mod serve;
mod sessions;
mod waiting;
mod waits;
mod watches;

use std::sync::Weak;
use std::time::Duration;

use self::jobs::Jobs;
use self::names::Names;
use self::placeholders::Placeholders;
use self::proofs::Proofs;
use self::rejoin_windows::RejoinWindows;
use self::waits::Waits;
use super::Routing;
use super::client::{Coordinator, Host, Stamps};
use super::holder_records::Holders;
use super::log::Directory;
use super::wire::{Reply, Request, RequestId, format};
use crate::engine::Engine;
use crate::engine::seam::coordination::Place;
use crate::queue::SessionCore;
use crate::sync::wake::{catch_panic, run_unless_postponed};
use crate::sync::{Arc, Mutex};
use crate::types::{HolderId, Key, Nanos, Timestamp, Victim};

/// See the head of this file.
pub(super) struct Server {
    engine: Weak<Engine>,
    holders: Arc<Holders>,
    logs: Arc<Directory>,
    routing: Routing,
    pub(super) fingerprint: u128,
    /// The label of this node, unless that is the default.
    label: Option<String>,
    names: Mutex<Names>,
    jobs: Jobs,
    waits: Mutex<Waits>,
    placeholders: Placeholders,
    rejoin_windows: RejoinWindows,
    proofs: Proofs,
    stamps: Arc<Stamps>,
}

impl Server {
    /// Gives a node's engine its coordinator.
    pub(super) fn attach(
        engine: &Engine,
        holders: &Arc<Holders>,
        logs: &Arc<Directory>,
        (routing, fingerprint): (Routing, u128),
        label: Option<String>,
        max_wait: Duration,
        max_jobs: usize,
    ) -> Arc<Self> {
        let stamps = Arc::new(Stamps::default());
        if !engine.time.is_simulated() {
            stamps.set_to_time_of_day(engine.time.precise_now());
        }
        let server = Arc::new(Self {
            engine: engine.weak_share(),
            holders: Arc::clone(holders),
            logs: Arc::clone(logs),
            routing,
            fingerprint,
            names: Mutex::new(Names::new(engine.origin, label.as_deref())),
            label,
            jobs: Jobs::new(max_jobs),
            waits: Mutex::default(),
            placeholders: Placeholders::default(),
            rejoin_windows: RejoinWindows::default(),
            proofs: Proofs::default(),
            stamps: Arc::clone(&stamps),
        });
        let host = Box::new(Arc::clone(&server));
        let origin = engine.origin;
        let victim = engine.detector.rule_for(Victim::default());
        let coordinator = Arc::new(Coordinator::new(
            host,
            origin,
            (engine.time.tick(), engine.node().routes.drift),
            max_wait,
            victim,
            stamps,
            engine.telemetry().clone(),
        ));
        let is_first = engine.node_state().coordinator.set(coordinator).is_ok();
        debug_assert!(is_first, "a node has one coordinator");
        server
    }

    /// Notes the label of the request's coordinator at their first contact, and now and then
    /// afterwards, so that it is not forgotten.
    #[inline]
    fn note_client(&self, engine: &Engine, request: &Request<'_>) {
        let RequestId { origin, call, .. } = request.id;
        if request.expected != Some(engine.origin)
            || call.is_multiple_of(61)
            || request.op.renewal().is_some()
        {
            self.names.lock().note_client(origin, request.label);
        }
    }

    /// The label of the coordinator that has made the id, if this node has heard of that.
    pub(super) fn client_of(&self, id: HolderId) -> Option<String> {
        self.names.lock().client_of(id)
    }

    /// The name of a key for which a holder of other locks has waited lately.
    pub(super) fn awaited_name(&self, key: Key) -> Option<Arc<[u8]>> {
        self.names.lock().awaited(key)
    }
}

impl Host for Arc<Server> {
    fn now(&self) -> Timestamp {
        self.engine
            .upgrade()
            .map_or(Timestamp::ZERO, |engine| engine.time.precise_now())
    }

    fn set_alarm(&self, at: Timestamp) {
        let Some(engine) = self.engine.upgrade() else {
            return;
        };
        let tick = engine.time.tick_of(at.saturating_minus(Nanos(1))) + 1;
        if tick < engine.time.last_tick() {
            engine.expiry().alarm(tick, move |engine| {
                if let Some(coordinator) = engine.any_coordinator() {
                    coordinator.fire(at);
                }
            });
        }
    }

    fn has_shard_at(&self, position: &[u8]) -> bool {
        self.holders.generation() > 0 && self.holders.directory().find(position).is_some()
    }

    fn leader_at(&self, position: &[u8]) -> Option<u64> {
        self.logs.leader_at(position)
    }

    fn serve(&self, request: &Request<'_>) {
        if let Some(engine) = self.engine.upgrade()
            && let Some(coordinator) = engine.any_coordinator()
        {
            let coordinator = Arc::clone(coordinator);
            self.receive(&engine, request, move |_, reply| {
                coordinator.receive(std::mem::replace(reply, Reply::pending(reply.id)));
            });
        }
    }

    fn send(&self, place: Place, leader: Option<u64>, request: &Request<'_>) -> bool {
        let Some(transport) = self.engine.upgrade().and_then(|engine| engine.transport()) else {
            return false;
        };
        let label = self.label.as_deref();
        let bytes = format::write_request(self.fingerprint, request, label);
        run_unless_postponed(move || catch_panic(|| transport.send(place, leader, bytes)));
        true
    }

    fn fail_session(&self, session: &Arc<SessionCore>) {
        if let Some(engine) = self.engine.upgrade() {
            engine.sessions().end(session, true);
        }
    }

    fn close(&self) {
        self.jobs.clear();
        self.proofs.clear();
    }
}
