//! Turns changes of leases into events. The caller of each `emit` holds the lock of the key's
//! queue.

use super::Observers;
use super::metrics::{HAS_REPORTERS, Metrics};
use crate::engine::seam::ShardHandler;
use crate::engine::thread_state::ThreadState;
use crate::engine::ticks::Timeline;
use crate::events::{Event, EventKind};
use crate::queue::QueuedLease;
use crate::sync::Arc;
use crate::table::{CellContents, GrantId, Layout, LeaseEnd, UNKNOWN_TIME};
use crate::types::{FencingToken, Key, Loss, Mode, Tick, Timestamp};

/// A change of a lease, as events report it.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct ObservedChange {
    kind: EventKind,
    contents: CellContents,
    mode: Mode,
    /// When the lease was granted, if that is known.
    granted: Option<Timestamp>,
}

impl ObservedChange {
    #[inline]
    pub(in crate::engine) fn of_holder(kind: EventKind, key: Key, holder: &QueuedLease) -> Self {
        Self {
            kind,
            contents: holder.contents(key, holder.deadline()),
            mode: holder.mode,
            granted: holder.granted,
        }
    }

    /// Of a lock in a space, which was `granted` at that time.
    pub(in crate::engine) fn of_range(
        kind: EventKind,
        contents: CellContents,
        granted: Option<Timestamp>,
    ) -> Self {
        Self {
            granted,
            ..Self::of_plain(kind, contents)
        }
    }

    pub(in crate::engine) fn of_plain(kind: EventKind, contents: CellContents) -> Self {
        Self {
            kind,
            contents,
            mode: contents.mode.get(),
            granted: None,
        }
    }
}

/// The kind of event for the end of a lease.
pub(in crate::engine) fn kind_of(loss: Loss) -> EventKind {
    match loss {
        Loss::Revoked => EventKind::Revoked,
        Loss::Moved => EventKind::Moved,
        Loss::Expired | Loss::MaxHold | Loss::SessionOver => EventKind::Expired,
        Loss::Released | Loss::Closed | Loss::Unwatched | Loss::Over => EventKind::Released,
    }
}

/// Emits events to the engine's observers.
#[derive(Clone, Copy)]
pub(crate) struct EventHandler<'e, L: Layout> {
    observers: &'e Observers,
    metrics: &'e Metrics,
    shards: ShardHandler<'e, L>,
    time: &'e Timeline,
}

impl<'e, L: Layout> EventHandler<'e, L> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::engine) fn new(
        observers: &'e Observers,
        metrics: &'e Metrics,
        shards: ShardHandler<'e, L>,
        time: &'e Timeline,
    ) -> Self {
        Self {
            observers,
            metrics,
            shards,
            time,
        }
    }

    /// Emits the event of a change, if the engine is observed.
    #[inline]
    pub(in crate::engine) fn emit(self, thread: &mut ThreadState, change: &ObservedChange) {
        if thread.observed {
            self.emit_slow(thread, change);
        }
    }

    #[inline(never)]
    fn emit_slow(self, thread: &mut ThreadState, change: &ObservedChange) {
        debug_assert!(thread.observed, "only an observed operation emits events");
        let ObservedChange {
            mut kind, contents, ..
        } = *change;
        // Only the copy has expired. Its next node may have renewed the lease.
        if kind == EventKind::Expired && self.shards.is_exported(contents.key) {
            kind = EventKind::Moved;
        }
        let now = self.time.now();
        let ends = matches!(
            kind,
            EventKind::Released | EventKind::Expired | EventKind::Revoked | EventKind::Moved
        );
        if let Some(granted) = change.granted
            && ends
            && self.shards.table.labels_all()
        {
            let held = now.nanos_since(granted);
            self.metrics.held(thread, held);
        }
        let name = match &thread.named {
            Some((key, name)) if *key == contents.key => Some(Arc::clone(name)),
            _ => self.name_of(contents.key),
        };
        if ends {
            thread.last_end = Some(contents);
        }
        let event = Event {
            name,
            mode: change.mode,
            ..self.event(kind, now, &contents)
        };
        self.write(thread, &std::iter::once(event));
    }

    /// The key's name, if any event may show it.
    #[inline]
    pub(in crate::engine) fn name_of(self, key: Key) -> Option<Arc<str>> {
        let is_shown =
            self.shards.table.labels_all() && (HAS_REPORTERS || self.observers.has_streams());
        if !is_shown {
            return None;
        }
        self.shards.table.shown_name(key)
    }

    /// Emits the grant of a lease in the table, whose key was not in use.
    #[inline]
    pub(in crate::engine) fn emit_first(self, thread: &mut ThreadState, lease: &CellContents) {
        // Read under the lock, so that the times rise with the order of events.
        let now = self.time.now();
        let name = self.name_of(lease.key);
        self.emit_plain(thread, &[EventKind::Granted], lease, name.as_ref(), now);
    }

    /// Emits the release of a lease in the table, after which its key is not in use. The caller has
    /// read its label.
    #[inline]
    pub(in crate::engine) fn emit_last(
        self,
        thread: &mut ThreadState,
        lease: &CellContents,
        (name, granted): (Option<Arc<str>>, Option<Timestamp>),
    ) {
        let now = self.time.now();
        if let Some(granted) = granted {
            let held = now.nanos_since(granted);
            self.metrics.held(thread, held);
        }
        let kinds = &[EventKind::Released, EventKind::Reclaimed];
        self.emit_plain(thread, kinds, lease, name.as_ref(), now);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn emit_plain(
        self,
        thread: &mut ThreadState,
        kinds: &[EventKind],
        lease: &CellContents,
        name: Option<&Arc<str>>,
        now: Timestamp,
    ) {
        let events = kinds.iter().map(|&kind| Event {
            name: name.cloned(),
            ..self.event(kind, now, lease)
        });
        self.write(thread, &events);
    }

    /// Emits the end of a plain lease, unless that was done before.
    pub(in crate::engine) fn emit_end(self, thread: &mut ThreadState, end: &mut LeaseEnd) {
        if thread.observed && !end.is_emitted {
            let contents = CellContents {
                key: end.key,
                token: end.token,
                owner: end.owner,
                deadline: end.deadline,
                mode: end.mode,
            };
            let change = ObservedChange {
                granted: (end.granted != UNKNOWN_TIME).then_some(end.granted),
                ..ObservedChange::of_plain(kind_of(end.loss), contents)
            };
            self.emit_slow(thread, &change);
        }
        end.is_emitted = true;
    }

    /// Emits the ends of the plain leases that this operation has ended so far.
    #[inline]
    pub(in crate::engine) fn emit_ends(self, thread: &mut ThreadState) {
        if thread.observed {
            self.emit_ends_slow(thread);
        }
    }

    #[inline(never)]
    fn emit_ends_slow(self, thread: &mut ThreadState) {
        let mut lease_ends = std::mem::take(&mut thread.lease_ends);
        // Ends that were emitted already come first. The search starts behind them: when many
        // leases are due at once, there are many ends, and this is called for each.
        let emitted = lease_ends.iter().rposition(|end| end.is_emitted);
        for end in &mut lease_ends[emitted.map_or(0, |last| last + 1)..] {
            self.emit_end(thread, end);
        }
        thread.lease_ends = lease_ends;
    }

    /// Emits the renewal of a plain lease.
    pub(in crate::engine) fn emit_renewal(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
        deadline: Tick,
    ) {
        if !thread.observed {
            return;
        }
        if let Ok(found) = self.shards.table.find_named(thread, name) {
            let contents = CellContents {
                deadline,
                ..found.contents
            };
            self.emit_slow(
                thread,
                &ObservedChange::of_plain(EventKind::Renewed, contents),
            );
        }
    }

    #[inline]
    fn event(self, kind: EventKind, now: Timestamp, lease: &CellContents) -> Event {
        Event {
            kind,
            at: now,
            key: lease.key,
            name: None,
            owner: lease.owner,
            token: FencingToken::granted(lease.token),
            mode: lease.mode.get(),
            deadline: self.time.start_of(lease.deadline),
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn write(self, thread: &mut ThreadState, events: &(impl Iterator<Item = Event> + Clone)) {
        self.metrics.events(thread, events.clone());
        if self.observers.has_streams() {
            self.observers.write(events, &mut thread.wakes);
        }
    }
}
