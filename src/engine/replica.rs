//! Operations that only replicas use.

use super::Engine;
use super::grant::Denied;
use super::places::Capacity;
use crate::error::AcquireError;
use crate::queue::{Acquired, KeyQueue, Request, Shortage};
use crate::table::{Contents, Layout};

impl<L: Layout> Engine<L> {
    /// Whether all places for leases are taken. If an engine that is not full refuses with `CapacityExceeded`,
    /// it has no memory.
    pub(crate) fn is_full(&self) -> bool {
        let capacity = self.capacity.as_ref();
        capacity.is_some_and(Capacity::is_full)
    }

    /// Whether the request would enter a live lease of its owner if it were reentrant.
    pub(crate) fn enters(&self, request: &Request, now: u64) -> bool {
        let plain = &request.plain;
        let (key, hash) = (plain.key, self.table.hash(plain.key));
        let own =
            |lease: &Contents| lease.owner == plain.owner && lease.mode.get().covers(request.mode);
        self.with(now, |thread| {
            let live = self.guarded(thread, (key, hash), |thread| {
                self.table.live_of(thread, (key, hash), own)
            });
            match live {
                Ok(_) => true,
                Err(gone) if gone.marked => {
                    let mut stripe = self.queues.lock(hash);
                    self.serve(thread, &mut stripe, key, hash);
                    let entered = |queue: &mut KeyQueue| queue.holders.entered_by(request);
                    stripe.get(key).and_then(entered).is_some()
                }
                Err(_) => false,
            }
        })
    }

    /// Makes a shared lease an exclusive one at once, or says which lease is in the way. Never waits.
    pub(crate) fn upgrade_now(&self, request: &Request) -> Result<Acquired, Denied> {
        let plain = &request.plain;
        let (key, hash) = (plain.key, self.table.hash(plain.key));
        let token = request.upgrade.unwrap_or(1);
        let lapsed = || {
            let token = crate::FencingToken::granted(token);
            Denied::Other(AcquireError::Lapsed { token })
        };
        self.with(self.time.now(), |thread| {
            let mut stripe = self.queues.lock(hash);
            self.serve(thread, &mut stripe, key, hash);
            if !self.take_over(thread, &mut stripe, (key, hash), |it| it.token == token) {
                return Err(Denied::Other(self.shortage_error(Shortage::Memory)));
            }
            let now = self.refresh_now(thread);
            let queue = stripe.get(key).ok_or_else(lapsed)?;
            if let Some(upgraded) = self.try_upgrade(thread, queue, request, hash, now) {
                self.serve(thread, &mut stripe, key, hash);
                return upgraded.map_err(Denied::Other);
            }
            let token = queue.holders.current(token);
            if let Some(denied) = self.rival(thread, queue, (key, hash), request.mode, token, now) {
                return Err(denied);
            }
            let until = queue.quarantine.unwrap_or(thread.now);
            Err(Denied::Delayed {
                remaining: self.time.nanos_until(until, now),
            })
        })
    }
}
