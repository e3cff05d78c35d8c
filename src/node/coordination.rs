//! A node's side of the coordinator's protocol (`src/node/coordinator.rs`). Each node serves such
//! requests, whether its own guards make any or not.
//!
//! | file | job |
//! |---|---|
//! | this file | the node as the host of its coordinator |
//! | `jobs.rs` | requests whose replies have to wait, and their repeats |
//! | `serve.rs` | carries out a request, by the calls for holders by id |
//! | `pieces.rs` | ranges that are held in several shards |
//! | `probes.rs` | what waiting holders have said, for the search for deadlocks |
//! | `format.rs` | the bytes of requests and replies |

pub(super) mod format;
mod jobs;
mod pieces;
mod probes;
mod serve;

use std::sync::Weak;
use std::time::Duration;

use self::jobs::Jobs;
use self::probes::Probes;
use super::coordinator::protocol::Request;
use super::coordinator::{Coordinator, Host};
use super::holders::Holders;
use super::log::Directory;
use super::outbox::Parcel;
use super::{Routing, Span};
use crate::engine::Engine;
use crate::sync::{Arc, Mutex};
use crate::types::{Nanos, Timestamp};

/// See the head of this file.
pub(super) struct Server {
    engine: Weak<Engine>,
    holders: Arc<Holders>,
    logs: Arc<Directory>,
    routing: Routing,
    fingerprint: u128,
    jobs: Mutex<Jobs>,
    probes: Mutex<Probes>,
}

impl Server {
    /// Gives a node's engine its coordinator.
    pub(super) fn attach(
        engine: &Engine,
        holders: &Arc<Holders>,
        logs: &Arc<Directory>,
        routing: Routing,
        fingerprint: u128,
        max_wait: Duration,
    ) -> Arc<Self> {
        let server = Arc::new(Self {
            engine: engine.weak_share(),
            holders: Arc::clone(holders),
            logs: Arc::clone(logs),
            routing,
            fingerprint,
            jobs: Mutex::default(),
            probes: Mutex::default(),
        });
        let host = Box::new(Arc::clone(&server));
        let origin = engine.origin;
        let coordinator = Arc::new(Coordinator::new(host, origin, engine.time.tick(), max_wait));
        let is_first = engine.node_state().coordinator.set(coordinator).is_ok();
        debug_assert!(is_first, "a node has one coordinator");
        server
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

    fn patience(&self) -> Option<Duration> {
        Some(self.engine.upgrade()?.outbox().courier()?.patience)
    }

    fn has_shard_at(&self, position: &[u8]) -> bool {
        self.holders.shard_at(position).is_some()
    }

    fn leader_of(&self, span: &Span) -> Option<u64> {
        self.logs.leader_of(span)
    }

    fn serve(&self, request: &Arc<Request>) {
        let engine = Weak::clone(&self.engine);
        let respond = Box::new(move |reply| {
            if let Some(coordinator) = engine
                .upgrade()
                .as_deref()
                .and_then(Engine::any_coordinator)
            {
                coordinator.receive(reply);
            }
        });
        self.receive(Arc::clone(request), Some(respond));
    }

    fn send(&self, position: &[u8], leader: Option<u64>, request: &Request) {
        if let Some(courier) = self
            .engine
            .upgrade()
            .and_then(|engine| engine.outbox().courier())
        {
            let parcel = Parcel::Request(
                self.routing.span_at(position),
                leader,
                format::write_request(self.fingerprint, request),
            );
            crate::sync::wake::call_each(vec![(courier, parcel)], |(courier, parcel)| {
                (courier.send)(parcel);
            });
        }
    }
}
