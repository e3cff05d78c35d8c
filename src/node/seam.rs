//! A node's side of the seam to the core (`engine/seam.rs`).
//!
//! The engine owns the [`NodeState`], since guards and alarms have only the engine. The records and
//! the coordinator have their sides in `holder_records/seam.rs` and `client/seam.rs`.

use std::any::Any;
use std::sync::OnceLock;
use std::task::Waker;

use super::client::{Coordinator, Stamps};
use super::holder_records::HolderRecords;
use super::inspect::Inspections;
use super::journal::note_range;
use super::moves::Moves;
use super::names::OperatorNames;
use super::readiness::awaiting::Awaiting;
use super::telemetry::Telemetry;
use super::transport::Transport;
use crate::engine::Engine;
use crate::engine::seam::coordination::Coordination;
use crate::engine::seam::{Commit, EngineHost, JournalHost, NotedHolder, RangeNoted};
use crate::engine::thread_state::ThreadState;
use crate::queue::{LockName, SessionCore};
use crate::routing::{KeyRouter, Span};
use crate::sync::wake::discard;
use crate::sync::{Arc, Mutex};
use crate::table::Wide;
use crate::types::{Nanos, Tick, Timestamp};

/// The state that a node adds to an engine.
pub(super) struct NodeState {
    pub(super) moves: Moves,
    pub(super) transport: Mutex<Option<Arc<Transport>>>,
    pub(super) awaiting: Awaiting,
    pub(super) holders: Arc<HolderRecords>,
    pub(super) inspections: Inspections,
    /// Whether the records keep the names that coordinators tell. Unset means no.
    pub(super) keeps_names: OnceLock<bool>,
    pub(super) names: Mutex<OperatorNames>,
    pub(super) stamps: Arc<Stamps>,
    /// Each node has one, for the requests that it serves.
    pub(super) coordinator: OnceLock<Arc<Coordinator>>,
    pub(super) telemetry: Telemetry,
}

/// Makes a node of an engine that has routes. Returns its records.
pub(crate) fn attach(engine: &Engine, label: &str) -> Arc<HolderRecords> {
    let holders = Arc::new(HolderRecords::new(engine.node().routes.routing));
    let state = NodeState {
        moves: Moves::default(),
        transport: Mutex::new(None),
        awaiting: Awaiting::default(),
        holders: Arc::clone(&holders),
        inspections: Inspections::default(),
        keeps_names: OnceLock::new(),
        names: Mutex::default(),
        stamps: Arc::default(),
        coordinator: OnceLock::new(),
        telemetry: Telemetry::new(engine, label),
    };
    engine.attach(Box::new(state), Arc::clone(&holders) as _);
    holders
}

impl Engine {
    /// # Panics
    ///
    /// On a manager without a node, which no code of a node gets.
    pub(super) fn node_state(&self) -> &NodeState {
        let state = self
            .host()
            .and_then(|host| (host as &dyn Any).downcast_ref());
        state.expect("the builder of a node attaches its state")
    }

    #[inline(never)]
    pub(super) fn keeps_told_names(&self) -> bool {
        self.node_state().keeps_names.get() == Some(&true)
    }

    /// The time of day at a reading of this node's clock. The nodes agree on it as far as their
    /// system clocks do. It is never zero, which stands for an unknown one.
    pub(super) fn date_of(&self, time: Timestamp) -> Nanos {
        Nanos(self.node_state().stamps.at(time).0.max(1))
    }

    /// The coordinator, whether this node's own guards use it or not.
    pub(super) fn any_coordinator(&self) -> Option<&Arc<Coordinator>> {
        self.node_state().coordinator.get()
    }
}

impl NodeState {
    /// The former transport is the user's code, and so is dropped outside the lock.
    pub(super) fn replace_transport(&self, new: Option<Transport>) {
        let old = std::mem::replace(&mut *self.transport.lock(), new.map(Arc::new));
        discard(Vec::from_iter(old));
    }
}

impl EngineHost<Wide> for NodeState {
    fn has_transport(&self) -> bool {
        self.transport.lock().is_some()
    }

    fn coordination(&self) -> Option<&dyn Coordination> {
        Some(self.coordinator.get()?)
    }

    fn stop_lapsed(&self, engine: &Engine, tick: Tick) -> (bool, Tick) {
        engine.node().stop_lapsed(tick)
    }

    fn term_is_back(&self, engine: &Engine, span: Option<&Span>) {
        engine.node().wake_awaiting(span);
    }

    fn close(&self) -> Vec<Waker> {
        let wakers = self.awaiting.close();
        if let Some(coordinator) = self.coordinator.get() {
            coordinator.close();
        }
        self.replace_transport(None);
        self.telemetry.close();
        wakers
    }
}

impl JournalHost<Wide> for NodeState {
    fn note_holder(&self, engine: &Engine, core: NotedHolder, lock: LockName) {
        engine.node().journals().note_holder(core, lock);
    }

    fn note_session(&self, engine: &Engine, core: &Arc<SessionCore>, spans: &[Span]) {
        engine.node().journals().note_session(core, spans);
    }

    fn note_range(&self, routes: KeyRouter<'_>, thread: &mut ThreadState, note: &RangeNoted<'_>) {
        note_range(routes, thread, note);
    }

    fn follow_notes(&self, engine: &Engine, thread: &mut ThreadState) {
        engine.node().journals().follow_notes(thread);
    }

    fn wait_for_all(&self, engine: &Engine, locks: &[LockName], until: Timestamp) -> Arc<Commit> {
        engine.node().journals().wait_for_all(locks, until)
    }

    fn wait_for_journaled(&self, engine: &Engine, locks: &[LockName]) -> Arc<Commit> {
        engine.node().journals().wait_for_journaled(locks)
    }

    fn flush(&self, engine: &Engine, span: Span) -> Arc<Commit> {
        engine.node().journals().flush(span)
    }
}
