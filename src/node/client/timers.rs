//! The futures that sleep. They share the node's alarms, which can't be cancelled.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use smallvec::SmallVec;

use super::{Coordinator, NEVER};
use crate::sync::wake::wake_all;
use crate::types::Timestamp;

#[derive(Default)]
pub(super) struct Timers {
    /// By the start of the tick at which they are due.
    sleeping: BTreeMap<Timestamp, Bucket>,
    /// The number of buckets so far.
    count: u64,
    alarm: Option<Timestamp>,
}

/// The timers of one tick. One that is cleared leaves a hole for the next.
struct Bucket {
    /// Tells it from an earlier bucket of that tick.
    number: u64,
    slots: SmallVec<[Slot; 1]>,
    first_hole: Option<usize>,
    sleepers: usize,
}

enum Slot {
    Sleeper(Waker),
    /// With the next one.
    Hole(Option<usize>),
}

/// The place of a timer.
#[derive(Clone, Copy)]
struct Position {
    due: Timestamp,
    bucket: u64,
    slot: usize,
}

impl Timers {
    fn insert(&mut self, due: Timestamp, waker: Waker) -> Position {
        let bucket = self.sleeping.entry(due).or_insert_with(|| {
            self.count += 1;
            Bucket {
                number: self.count,
                slots: SmallVec::new(),
                first_hole: None,
                sleepers: 0,
            }
        });
        let slot = bucket.first_hole.unwrap_or(bucket.slots.len());
        if let Some(&Slot::Hole(next)) = bucket.slots.get(slot) {
            bucket.first_hole = next;
            bucket.slots[slot] = Slot::Sleeper(waker);
        } else {
            bucket.slots.push(Slot::Sleeper(waker));
        }
        bucket.sleepers += 1;
        Position {
            due,
            bucket: bucket.number,
            slot,
        }
    }

    /// The caller drops the result.
    fn remove(&mut self, position: Position) -> Option<Slot> {
        let bucket = self
            .sleeping
            .get_mut(&position.due)
            .filter(|own| own.number == position.bucket)?;
        let hole = Slot::Hole(bucket.first_hole.replace(position.slot));
        let sleeper = std::mem::replace(&mut bucket.slots[position.slot], hole);
        bucket.sleepers -= 1;
        if bucket.sleepers == 0 {
            self.sleeping.remove(&position.due);
        }
        Some(sleeper)
    }
}

/// Wakes one future at a time that may change.
pub(super) struct Timer<'c> {
    coordinator: &'c Coordinator,
    position: Option<Position>,
}

impl Timer<'_> {
    /// Ready once that time has come, or the node was dropped.
    pub(super) fn poll(&mut self, at: Timestamp, context: &Context<'_>) -> Poll<()> {
        let coordinator = self.coordinator;
        self.clear();
        if at <= coordinator.now() {
            return Poll::Ready(());
        }
        let due = at
            .as_nanos()
            .checked_next_multiple_of(coordinator.tick.as_nanos() as u64);
        let due = due.map_or(NEVER, Timestamp::from_nanos);
        let waker = context.waker().clone();
        let mut timers = coordinator.timers.lock();
        self.position = Some(timers.insert(due, waker));
        let needs_alarm = timers.alarm.is_none_or(|alarm| due < alarm);
        drop(timers);
        if needs_alarm {
            coordinator.set_alarm();
        }
        // Afterwards: a close that comes later finds the waker.
        if coordinator.is_closed() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    #[inline]
    fn clear(&mut self) {
        if let Some(position) = self.position.take() {
            let sleeper = self.coordinator.timers.lock().remove(position);
            drop(sleeper);
        }
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Coordinator {
    pub(super) fn timer(&self) -> Timer<'_> {
        Timer {
            coordinator: self,
            position: None,
        }
    }

    /// Returns false, at once, if the node was dropped.
    pub(crate) async fn sleep_until(&self, at: Timestamp) -> bool {
        let mut timer = self.timer();
        poll_fn(|context| timer.poll(at, context)).await;
        !self.is_closed()
    }

    /// The result of a future, unless that takes longer.
    pub(crate) async fn within<T>(
        &self,
        limit: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let end = self.now().saturating_add(limit);
        let mut future = pin!(future);
        let mut timer = self.timer();
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending => timer.poll(end, context).map(|()| None),
        })
        .await
    }

    fn set_alarm(&self) {
        let mut timers = self.timers.lock();
        let first = timers
            .sleeping
            .first_key_value()
            .map_or(NEVER, |(&due, _)| due);
        if first < timers.alarm.unwrap_or(NEVER) {
            timers.alarm = Some(first);
            drop(timers);
            self.host.set_alarm(first);
        }
    }

    /// Wakes the futures that are due. The alarm for that time has gone off.
    pub(crate) fn fire(&self, alarm: Timestamp) {
        self.timers.lock().alarm.take_if(|set| *set == alarm);
        let now = self.now().max(alarm);
        self.fire_peers(alarm, now);
        self.fire_schedule(now);
        self.wake_sleepers(now);
        self.set_alarm();
    }

    pub(super) fn wake_sleepers(&self, now: Timestamp) {
        let mut timers = self.timers.lock();
        let mut due = vec![];
        while let Some(first) = timers.sleeping.first_entry()
            && *first.key() <= now
        {
            for slot in first.remove().slots {
                if let Slot::Sleeper(waker) = slot {
                    due.push(waker);
                }
            }
        }
        drop(timers);
        wake_all(due);
    }
}
