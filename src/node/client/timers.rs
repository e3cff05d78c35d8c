//! The futures that sleep, and the sequels of timers. They share the node's alarms, which can't be
//! cancelled.

use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use slab::Slab;

use super::deadlines::{DeadlineTicket, Deadlines, shrink_slab};
use super::{Coordinator, NEVER};
use crate::sync::Arc;
use crate::sync::wake::{catch_panic, postpone, wake_all};
use crate::types::Timestamp;

#[derive(Default)]
pub(super) struct CoordinatorTimers {
    /// Each with the number of its ticket.
    sleepers: Slab<(u64, Sleeper)>,
    deadlines: Deadlines,
    count: u64,
    alarm: Option<Timestamp>,
}

type TimerSequel = Box<dyn FnOnce(&Arc<Coordinator>) + Send>;

enum Sleeper {
    Future(Waker),
    Sequel(TimerSequel),
}

/// Names a timer. Dropping it has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimerId(DeadlineTicket);

impl CoordinatorTimers {
    fn get_mut(&mut self, ticket: DeadlineTicket) -> Option<&mut Sleeper> {
        let (number, sleeper) = self.sleepers.get_mut(ticket.slot)?;
        (*number == ticket.number).then_some(sleeper)
    }

    /// The caller drops the result outside of the lock.
    fn remove(&mut self, ticket: DeadlineTicket) -> Option<Sleeper> {
        self.get_mut(ticket)?;
        let (_, sleeper) = self.sleepers.remove(ticket.slot);
        shrink_slab(&mut self.sleepers);
        let sleepers = &self.sleepers;
        self.deadlines.prune(sleepers.len(), |ticket| {
            (sleepers.get(ticket.slot)).is_some_and(|&(number, _)| number == ticket.number)
        });
        Some(sleeper)
    }

    /// The time for a further alarm, if it needs one.
    fn next_alarm(&mut self) -> Option<Timestamp> {
        let first = self.deadlines.first();
        (first < self.alarm.unwrap_or(NEVER)).then(|| *self.alarm.insert(first))
    }
}

/// Wakes one future at a time that may change.
pub(super) struct CoordinatorTimer<'c> {
    coordinator: &'c Coordinator,
    set: Option<(Timestamp, TimerId)>,
}

impl CoordinatorTimer<'_> {
    /// Ready once that time has come, or the node was dropped.
    pub(super) fn poll(&mut self, at: Timestamp, context: &Context<'_>) -> Poll<()> {
        let coordinator = self.coordinator;
        if at <= coordinator.now() {
            self.clear();
            return Poll::Ready(());
        }
        let mut sleeper = Sleeper::Future(context.waker().clone());
        let is_set = self.set.is_some_and(|(time, TimerId(ticket))| {
            let mut timers = coordinator.timers.lock();
            let own = timers.get_mut(ticket).filter(|_| time == at);
            own.map(|own| mem::swap(own, &mut sleeper)).is_some()
        });
        if !is_set {
            self.clear();
            self.set = Some((at, coordinator.add_sleeper(at, sleeper)));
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
        if let Some((_, timer)) = self.set.take() {
            self.coordinator.cancel_timer(timer);
        }
    }
}

impl Drop for CoordinatorTimer<'_> {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Coordinator {
    pub(super) fn timer(&self) -> CoordinatorTimer<'_> {
        CoordinatorTimer {
            coordinator: self,
            set: None,
        }
    }

    /// Returns false, at once, if the node was dropped.
    pub(crate) async fn sleep_until(&self, at: Timestamp) -> bool {
        let mut timer = self.timer();
        poll_fn(|context| timer.poll(at, context)).await;
        !self.is_closed()
    }

    /// The sleep of a caller that waits. It also ends, with false, when waits are withdrawn.
    pub(super) async fn pause_until(&self, at: Timestamp) -> bool {
        let mut timer = self.timer();
        poll_fn(|context| {
            let slept = timer.poll(at, context);
            // Afterwards: a withdrawal that comes later finds the waker.
            if self.is_withdrawn() {
                return Poll::Ready(false);
            }
            slept.map(|()| !self.is_closed())
        })
        .await
    }

    /// Has each future that sleeps check its condition. Their timers stay.
    pub(super) fn wake_sleepers(&self) {
        let mut wakers = vec![];
        for (_, (_, sleeper)) in &mut self.timers.lock().sleepers {
            if let Sleeper::Future(waker) = sleeper {
                // A clone would run user code under the lock. The next poll stores a waker again.
                wakers.push(mem::replace(waker, Waker::noop().clone()));
            }
        }
        wake_all(wakers);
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

    /// Runs the sequel at that time, outside all locks, and never within this call. If the node is
    /// dropped first, the sequel is dropped.
    pub(super) fn set_timer(
        &self,
        at: Timestamp,
        sequel: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> TimerId {
        let timer = self.add_sleeper(at, Sleeper::Sequel(Box::new(sequel)));
        // Afterwards: a close that comes later finds the sequel.
        if self.is_closed() {
            self.cancel_timer(timer);
        }
        timer
    }

    /// Drops the sequel of a timer, unless that has begun.
    pub(super) fn cancel_timer(&self, timer: TimerId) {
        let sleeper = self.timers.lock().remove(timer.0);
        drop(sleeper);
    }

    fn add_sleeper(&self, at: Timestamp, sleeper: Sleeper) -> TimerId {
        let mut timers = self.timers.lock();
        timers.count += 1;
        let number = timers.count;
        let slot = timers.sleepers.insert((number, sleeper));
        timers.deadlines.add(at, DeadlineTicket { number, slot });
        let alarm = timers.next_alarm();
        drop(timers);
        if let Some(alarm) = alarm {
            self.host.set_alarm(alarm);
        }
        TimerId(DeadlineTicket { number, slot })
    }

    /// Wakes the futures and runs the sequels that are due. The alarm for that time has gone off.
    pub(super) fn fire_timers(self: &Arc<Self>, alarm: Timestamp, now: Timestamp) {
        let mut timers = self.timers.lock();
        timers.alarm.take_if(|set| *set == alarm);
        let mut due = vec![];
        while let Some(ticket) = timers.deadlines.pop_due(now) {
            due.extend(timers.remove(ticket));
        }
        let alarm = timers.next_alarm();
        drop(timers);
        if let Some(alarm) = alarm {
            self.host.set_alarm(alarm);
        }
        // So the requests of all sequels share their frames.
        let _postponed = postpone();
        let mut wakers = vec![];
        for sleeper in due {
            match sleeper {
                Sleeper::Future(waker) => wakers.push(waker),
                Sleeper::Sequel(sequel) => catch_panic(|| sequel(self)),
            }
        }
        wake_all(wakers);
    }

    /// Wakes all futures, and drops all sequels.
    pub(super) fn close_timers(&self) {
        let sleepers = mem::take(&mut self.timers.lock().sleepers);
        let mut wakers = vec![];
        for (_, (_, sleeper)) in sleepers {
            if let Sleeper::Future(waker) = sleeper {
                wakers.push(waker);
            }
        }
        wake_all(wakers);
    }
}

/// The result of the future that is ready first. The second is polled only while the first waits.
pub(super) async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    let mut first = pin!(first);
    let mut second = pin!(second);
    poll_fn(|context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready @ Poll::Ready(_) => ready,
    })
    .await
}
