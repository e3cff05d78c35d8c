//! How a light waiter (`queue/tickets.rs`) joins a queue, is polled, leaves, and is inflated.
//! `short_paths.rs` grants it the key.
//!
//! An engine has no light waiters if it is observed, limits its leases, or detects deadlocks
//! outside of transactions. A [timeless](crate::engine::ticks::Timeline::is_timeless) one neither
//! counts nor numbers them, so the waiters of different stripes write to no common word.

use std::mem;
use std::task::Waker;

use super::{LockedKey, QueueHandler};
use crate::engine::grant::MAX_AT_LEAST;
use crate::error::AcquireError;
use crate::queue::{Acquired, LightRequest, Queues, Request, Stripe, Ticket, TicketState, Waiter};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::table::{Layout, Marked};
use crate::types::{Key, Mode, Tick, Timestamp};

/// The answer to a light request.
#[derive(Debug)]
pub(crate) enum Joined {
    /// The key is in use. A caller that may wait has a ticket now.
    Blocked,
    Granted(Acquired),
}

/// The result of the poll of a ticket. Unless it is `Pending`, the ticket is used up.
#[derive(Debug)]
pub(crate) enum Turn {
    Pending,
    /// The lease is in force. If it belongs to a set, only the set's record knows that.
    Granted(Acquired),
    /// The acquisition goes on with this waiter, which may have its answer.
    Inflated(Arc<Waiter>),
}

impl<L: Layout> QueueHandler<'_, L> {
    #[inline]
    pub(crate) fn has_light_waiters(self) -> bool {
        !self.engine.counts_leases() && !self.engine.detector.is_on()
    }

    /// Whether the key seems to have a queue, so that the table would refuse it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn seems_queued(self, key: Key) -> bool {
        let table = &self.engine.table;
        let hash = table.hash(key);
        let word = self.engine.with_fast(
            #[inline(always)]
            |thread| table.mark_in_front(thread, key, hash),
        );
        word.is_some()
    }

    /// Asks for a key that is in use. With a `waker`, a blocked request joins the queue. `None` if
    /// the case is not that simple; then nothing has happened.
    ///
    /// The ticket is written under the lock, so that no panic can lose it.
    #[inline(never)]
    pub(crate) fn join_light(
        self,
        request: &LightRequest,
        waker: Option<&Waker>,
        ticket: &mut Option<Ticket>,
    ) -> Option<Joined> {
        debug_assert!(self.has_light_waiters() && ticket.is_none());
        debug_assert!(!matches!(request.mode, Mode::Permit { .. }));
        let plain = &request.plain;
        // Cloning and dropping a waker runs user code, which must not happen under the lock.
        let mut waker = waker.cloned();
        self.with_key_fast(
            plain.key,
            #[inline(always)]
            |locked, now| {
                let time = &locked.base.time;
                let is_valid = time.is_timeless()
                    || time.deadline(now, plain.ttl).is_ok() && plain.at_least <= MAX_AT_LEAST;
                if !is_valid {
                    return None;
                }
                locked.join_light(request, now, &mut waker, ticket)
            },
        )
    }

    /// Takes the lease of a ticket, if it has one. The engine is timeless, so that is in force.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn take_granted(self, ticket: Ticket) -> Option<Acquired> {
        let tickets = &mut self.engine.queues.0.lock_for(ticket).tickets;
        let TicketState::Granted(acquired) = tickets.get(ticket.slot).state else {
            return None;
        };
        // It has nothing to drop.
        mem::forget(tickets.free(ticket.slot));
        Some(acquired)
    }

    /// Takes the answer to a ticket. If there is none yet, `waker` is woken when it comes.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn poll_ticket(self, ticket: Ticket, waker: &Waker) -> Turn {
        let time = &self.engine.time;
        let now = time.now();
        let mut stripe = self.engine.queues.0.lock_for(ticket);
        let Stripe {
            queues, tickets, ..
        } = &mut *stripe;
        let waiter = tickets.get(ticket.slot);
        if let TicketState::Granted(acquired) = waiter.state {
            let key = &waiter.request.plain.key;
            if waiter.request.set.is_some()
                || time.is_before(now, acquired.deadline)
                    && time.vouches_for_all(now)
                    && queues
                        .get(key)
                        .is_some_and(|queue| queue.holders.lights().get(acquired.token).is_some())
            {
                // It has nothing to drop.
                mem::forget(tickets.free(ticket.slot));
                return Turn::Granted(acquired);
            }
        }
        drop(stripe);
        self.poll_ticket_slow(ticket, waker)
    }

    #[cold]
    #[inline(never)]
    fn poll_ticket_slow(self, ticket: Ticket, waker: &Waker) -> Turn {
        // Declared before the guard, and so dropped after it.
        let mut waker = waker.clone();
        let mut stripe = self.engine.queues.0.lock_for(ticket);
        let waiter = stripe.tickets.get(ticket.slot);
        if let TicketState::Waiting(known) = &mut waiter.state {
            mem::swap(known, &mut waker);
            return Turn::Pending;
        }
        // If the drop of the waker panics, the caller must still have a valid ticket. No other
        // thread changes the slot any more.
        let request = waiter.request;
        drop(stripe);
        drop(waker);
        let state = (self.engine.queues.0.lock_for(ticket).tickets).free(ticket.slot);
        match state {
            TicketState::Granted(acquired) if request.set.is_some() => Turn::Granted(acquired),
            // The caller finds out whether the lease is still in force.
            TicketState::Granted(acquired) => Turn::Inflated(self.answered(&request, Ok(acquired))),
            TicketState::Inflated(waiter) => Turn::Inflated(waiter),
            _ => Turn::Inflated(self.answered(&request, Err(AcquireError::Closed))),
        }
    }

    /// A waiter that is in no queue, and has that answer.
    fn answered(self, light: &LightRequest, answer: Result<Acquired, AcquireError>) -> Arc<Waiter> {
        let hash = self.engine.table.hash(light.plain.key);
        let waiter = Waiter::for_request(
            &Request::in_mode(light.plain, light.mode),
            hash,
            Timestamp::ZERO,
        );
        waiter.answer(answer);
        waiter
    }

    /// Whether the ticket has an answer.
    pub(crate) fn is_answered(self, ticket: Ticket) -> bool {
        let mut stripe = self.engine.queues.0.lock_for(ticket);
        match &stripe.tickets.get(ticket.slot).state {
            TicketState::Waiting(_) => false,
            TicketState::Inflated(waiter) => waiter.is_answered(),
            _ => true,
        }
    }

    /// Gives up waiting. A lease that has been granted meanwhile passes on to the next waiter; that
    /// of a set does so with the set.
    #[inline(never)]
    pub(crate) fn return_ticket(self, ticket: Ticket) {
        let engine = self.engine;
        let mut stripe = engine.queues.0.lock_for(ticket);
        let LightRequest { plain, set, .. } = stripe.tickets.get(ticket.slot).request;
        let was_first = engine.queues.0.unlink(&mut stripe, ticket);
        let state = stripe.tickets.free(ticket.slot);
        drop(stripe);
        failpoint!("cancel/leaving");
        match state {
            _ if engine.is_closed() => {}
            TicketState::Waiting(_) => engine.with(engine.time.now(), |thread| {
                engine.metrics.gave_up(thread);
                // The next waiter may be admitted where this one was not.
                if was_first {
                    let hash = engine.table.hash(plain.key);
                    self.lock_to_serve(thread, plain.key, hash)
                        .changing(|locked| {
                            failpoint!("cancel/left");
                            locked.serve_any();
                        });
                }
            }),
            TicketState::Granted(acquired) if set.is_none() => {
                failpoint!("cancel/returning");
                self.release_untaken(plain.key, &acquired);
            }
            TicketState::Inflated(waiter) => self.leave(&waiter),
            _ => {}
        }
    }
}

impl<L: Layout> LockedKey<'_, L> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn join_light(
        &mut self,
        request: &LightRequest,
        now: Timestamp,
        waker: &mut Option<Waker>,
        ticket: &mut Option<Ticket>,
    ) -> Option<Joined> {
        let mut marked = None;
        let (mut queued, tickets) = loop {
            if let Some(found) = self.queue_and_tickets() {
                break found;
            }
            if waker.is_none() || marked.is_some() {
                return None;
            }
            marked = Some(self.make_queue(request)?);
            failpoint!("wait/marked");
        };
        if marked.is_none() {
            let first = queued.queue.first_mode(tickets);
            if !queued.is_closed_to(&request.plain, first.unwrap_or(request.mode)) {
                if first.is_some() || request.set.is_some() {
                    return None;
                }
                return queued.share_light(request, now);
            }
        }
        if waker.is_none() {
            return Some(Joined::Blocked);
        }
        let number = if queued.base.time.is_timeless() {
            None
        } else if let Some(number) = queued.queues.0.admit_light(queued.queue) {
            Some(number)
        } else {
            self.tidy();
            return None;
        };
        let slot = tickets.push(&mut queued.queue.line, request, now, number, waker.take()?);
        let stripe = Queues::stripe_of(self.hash);
        *ticket = Some(Ticket { stripe, slot });
        if marked == Some(Marked::Ended) {
            self.serve_any();
        }
        failpoint!("wait/queued");
        Some(Joined::Blocked)
    }

    /// Gives the key a queue and a mark, if a lease in the table blocks the request.
    #[inline(never)]
    fn make_queue(&mut self, request: &LightRequest) -> Option<Marked> {
        if self.stripe.is_closed() {
            return None;
        }
        if self.sessions.is_used() && self.take_over_set_lease() {
            return Some(Marked::Yes);
        }
        if request.mode != Mode::Exclusive {
            let ask = request.plain.ask(self.hash, Tick::ZERO, request.mode);
            self.base.table.conflicting_lease(self.thread, &ask)?;
        }
        match self.mark() {
            marked @ (Marked::Yes | Marked::Ended) => Some(marked),
            Marked::Free | Marked::Full => None,
        }
    }

    /// Prepares the key's queue for code that knows neither light waiters nor the light leases of
    /// sets.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn inflate(&mut self) {
        if !self.stripe.tickets.is_empty() || self.sessions.is_used() {
            self.inflate_slow();
        }
    }

    #[inline(never)]
    fn inflate_slow(&mut self) {
        let sessions = self.sessions;
        let Some((mut queued, tickets)) = self.queue_and_tickets() else {
            return;
        };
        while let Some(light) = tickets.first(&queued.queue.line) {
            let set = light.request.set;
            let request = Request {
                waits: light.request.waits,
                session: set.map(|set| sessions.session_of_set(queued.base, set)),
                ..Request::in_mode(light.request.plain, light.request.mode)
            };
            let waiter = Waiter::new(request, queued.hash, light.since);
            if let Some(session) = &waiter.request.session {
                // If the session is over, the waiter is refused when its turn comes.
                session.book.lock().add_waiter(&waiter);
            }
            queued.queues.0.replace_light(queued.queue, tickets, waiter);
        }
        queued.inflate_set_lease(sessions);
    }
}
