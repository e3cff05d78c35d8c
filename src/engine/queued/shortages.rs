//! Waiters whose key is free, but for which the manager lacks something else: a slot, tokens,
//! memory or the authority.
//!
//! | shortage | the queue is served again by |
//! |---|---|
//! | a slot | the thread that frees one: [`QueueHandler::hand_on_slots`] |
//! | the authority | the keeper: [`QueueHandler::serve_for_keeper`] |
//! | tokens | the keeper, and the timer at the next tick |
//! | memory | the timer at the next tick |

use super::{LockedQueue, QueueHandler};
use crate::engine::after_op;
use crate::engine::capacity::{LeaseCapacity, WantedKey};
use crate::engine::thread_state::ThreadState;
use crate::error::AcquireError;
use crate::queue::{AcquireRequest, Shortage};
use crate::table::Layout;
use crate::types::{SharedSort, Token};

impl Shortage {
    /// The shortage behind `error`, if it ends without any action of the caller.
    pub(super) fn of(error: &AcquireError, request: &AcquireRequest) -> Option<Self> {
        match *error {
            AcquireError::AuthorityLost => Some(Self::Authority),
            // The next block of tokens is on its way, unless the caller asked for more than is
            // reserved.
            AcquireError::TokensNotReserved { wanted, last }
                if (Token(1)..=Token(last)).contains(&request.plain.at_least.max(Token(1))) =>
            {
                Some(Self::Tokens {
                    wanted: Token(wanted),
                    last: Token(last),
                })
            }
            AcquireError::CapacityExceeded { .. } => Some(Self::Memory),
            _ => None,
        }
    }

    /// The error for an acquisition that does not wait.
    pub(super) fn error(self, capacity: &LeaseCapacity) -> AcquireError {
        match self {
            Self::Capacity | Self::Memory => AcquireError::CapacityExceeded {
                capacity: capacity.max(),
            },
            Self::Authority => AcquireError::AuthorityLost,
            Self::Tokens { wanted, last } => AcquireError::TokensNotReserved {
                wanted: wanted.0,
                last: last.0,
            },
        }
    }
}

impl<L: Layout> QueueHandler<'_, L> {
    /// Hands free slots to the waiters in the capacity queue, in their order.
    #[cold]
    #[inline(never)]
    pub(in crate::engine) fn hand_on_slots(self, thread: &mut ThreadState) {
        let engine = self.engine;
        let capacity = &engine.capacity;
        if !capacity.is_limited() {
            return;
        }
        // Set until this is done: if a panic comes, the thread goes on with it while it unwinds.
        thread.has_freed_slots = true;
        let mut served = None;
        while let Some((number, WantedKey { key, hash })) = capacity.next() {
            let mut locked = self.lock(thread, key, hash);
            if served == Some(number)
                && let Some(queue) = locked.stripe.get(key)
                && queue.slot_ticket.is_some()
                && queue.wants != Some(Shortage::Capacity)
            {
                // The first waiter can't use a slot, and so no other can. When the manager grants
                // again, the keeper hands the slots on. This holds only at the second visit of the
                // key. A slot that the waiter could not use is freed only after the first visit,
                // and the keeper may have served the queue before that.
                break;
            }
            served = Some(number);
            if locked.has_queue() {
                locked.serve();
            } else {
                // The manager has been closed.
                capacity.leave(number);
            }
            drop(locked);
            after_op::between_keys(engine, thread);
            if thread.has_deferred_work() {
                after_op::do_deferred_work(engine, thread);
            }
            capacity.account(thread);
        }
        thread.has_freed_slots = false;
    }

    /// Serves the queues that wait for the authority or for tokens, in the order in which their
    /// waiters arrived.
    pub(in crate::engine) fn serve_for_keeper(self) {
        let engine = self.engine;
        let mut turns = vec![];
        for stripe in engine.queues.0.stripes() {
            let mut stripe = stripe.lock();
            if stripe.wants_authority {
                let before = turns.len();
                for (key, queue) in stripe.queues.iter() {
                    if queue.wants.is_some_and(Shortage::is_for_keeper) {
                        // Upgrades come first.
                        let turn = match queue.head() {
                            Some(head) if !queue.has_upgraders() => head.number(),
                            _ => 0,
                        };
                        turns.push((turn, key));
                    }
                }
                stripe.wants_authority = turns.len() > before;
            }
        }
        turns.order();
        for (_, key) in turns {
            self.serve_key(key);
        }
        // Waiters that lack only a slot may still be in the capacity queue.
        engine.with_cold(engine.time.now(), |thread| self.hand_on_slots(thread));
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Whether the first waiter keeps its turn until the shortage is over.
    pub(super) fn keeps_turn(&self, want: Shortage) -> bool {
        want != Shortage::Authority || self.base.terms().may_return()
    }

    /// Notes the shortage of the first waiter, after the queue was served.
    pub(super) fn set_wants(&mut self, wants: Option<Shortage>) {
        let is_notified = matches!(wants, None | Some(Shortage::Capacity | Shortage::Authority));
        self.queue.retry = (!is_notified).then_some(self.thread.tick + 1);
        self.queue.wants = wants;
        if self.base.capacity.is_limited() {
            self.update_slot_ticket();
        }
    }

    /// Updates the queue's entry in the capacity queue.
    fn update_slot_ticket(&mut self) {
        let stands_by = match self.queue.wants {
            Some(Shortage::Capacity) => return,
            Some(Shortage::Authority) => true,
            // If the table is open and lacks just this token, it may have lower ones for other
            // keys.
            Some(Shortage::Tokens { wanted, .. }) => {
                !(Token(1)..wanted).contains(&self.base.table.last_allowed())
            }
            Some(Shortage::Memory) | None => false,
        };
        let capacity = &self.base.capacity;
        if stands_by && let Some(head) = self.queue.head() {
            let wanted = WantedKey {
                key: self.key,
                hash: self.hash,
            };
            capacity.stand_by(head.number(), wanted, &mut self.queue.slot_ticket);
        } else if let Some(number) = self.queue.slot_ticket.take() {
            capacity.leave(number);
        }
    }
}
