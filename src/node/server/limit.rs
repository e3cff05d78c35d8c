//! The limit on the number of jobs, which bounds a node's memory while its log or a holder stalls.
//!
//! | jobs | a request for a further lock | any other request |
//! |---|---|---|
//! | below the limit | is taken | is taken |
//! | from the limit on | is refused | is taken |
//! | from twice the limit on | is refused | gets `Later` |
//!
//! Threads that read the count at once may each add a job beyond these.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::Server;
use super::serve::done;
use crate::engine::Engine;
use crate::error::AcquireError;
use crate::node::wire::{Op, Reply, Request, Verdict};
use crate::types::Token;

pub(super) struct Limit {
    most: usize,
    jobs: AtomicUsize,
}

impl Limit {
    pub(super) fn new(most: usize) -> Self {
        Self {
            most,
            jobs: AtomicUsize::new(0),
        }
    }

    #[inline]
    pub(super) fn add(&self) {
        self.jobs.fetch_add(1, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn remove(&self, count: usize) {
        let before = self.jobs.fetch_sub(count, Ordering::Relaxed);
        debug_assert!(before >= count, "each job was counted");
    }

    pub(super) fn count(&self) -> usize {
        self.jobs.load(Ordering::Relaxed)
    }

    pub(super) fn is_half_reached(&self) -> bool {
        self.jobs.load(Ordering::Relaxed) >= self.most / 2
    }

    #[inline]
    pub(super) fn is_reached(&self) -> bool {
        self.jobs.load(Ordering::Relaxed) >= self.most
    }
}

impl Server {
    /// The reply of a node that has reached its limit, unless it takes the request all the same.
    #[cold]
    pub(super) fn refusal(
        &self,
        engine: &Engine,
        limit: &Limit,
        request: &Request<'_>,
    ) -> Option<Reply> {
        let is_further_lock = matches!(request.op, Op::Lock(_))
            && request.items.iter().any(|item| item.token == Token::NONE);
        let verdict = if is_further_lock {
            done(Err(AcquireError::Overloaded))
        } else if limit.jobs.load(Ordering::Relaxed) / 2 >= limit.most {
            Verdict::Later
        } else {
            return None;
        };
        engine.telemetry().refused(!is_further_lock);
        let mut reply = Reply::pending(request.id);
        reply
            .verdicts
            .resize(request.items.len() + request.summaries.len(), verdict);
        let mut is_misrouted = false;
        for (item, verdict) in request.items.iter().zip(&mut reply.verdicts) {
            if self.holders.shard_at(item.target.place.start()).is_none() {
                *verdict = Verdict::Elsewhere;
                is_misrouted = true;
            }
        }
        let position = request
            .items
            .first()
            .map_or(&[0; 4][..], |item| item.target.place.start());
        self.add_routes(engine, request, position, is_misrouted, &mut reply);
        Some(reply)
    }
}
