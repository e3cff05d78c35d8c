//! The limit on *pending* requests: those that wait for a lock or a journal. It bounds a node's
//! memory while its log or a holder stalls. Watches don't count.
//!
//! | pending | a request for a further lock | any other request |
//! |---|---|---|
//! | below the limit | is taken | is taken |
//! | from the limit on | is refused | is taken |
//! | from twice the limit on | is refused | gets `Later` |
//!
//! While the disk of a group is nearly full, each request for a further lock is refused too.
//!
//! Threads that read the count at once may each add one beyond these.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::NodeServer;
use super::serve::done;
use crate::engine::Engine;
use crate::error::AcquireError;
use crate::node::wire::{LinkReply, LinkRequest, RequestOp, ShardVerdict};
use crate::types::Token;

pub(super) struct PendingLimit {
    most: usize,
    pending: AtomicUsize,
    is_disk_full: AtomicBool,
}

impl PendingLimit {
    pub(super) fn new(most: usize) -> Self {
        Self {
            most,
            pending: AtomicUsize::new(0),
            is_disk_full: AtomicBool::new(false),
        }
    }

    /// Notes that so many requests have become that many.
    #[inline]
    pub(super) fn replace(&self, old: usize, new: usize) {
        if old != new {
            (self.pending).fetch_add(new.wrapping_sub(old), Ordering::SeqCst);
        }
    }

    #[inline]
    pub(super) fn count(&self) -> usize {
        self.pending.load(Ordering::SeqCst)
    }

    #[inline]
    pub(super) fn is_reached(&self) -> bool {
        self.count() >= self.most || self.is_disk_full.load(Ordering::Relaxed)
    }
}

impl NodeServer {
    #[cfg(feature = "group")]
    pub(in crate::node) fn set_disk_full(&self, is_full: bool) {
        self.limit.is_disk_full.store(is_full, Ordering::Relaxed);
    }

    /// Gives the verdicts of a node that has reached its limit. False if it takes the request.
    #[cold]
    pub(super) fn refuse(
        &self,
        engine: &Engine,
        request: &LinkRequest<'_>,
        reply: &mut LinkReply,
    ) -> bool {
        let is_further_lock = matches!(request.op, RequestOp::Lock(_))
            && request.items.iter().any(|item| item.token == Token::NONE);
        let verdict = if is_further_lock && self.limit.is_disk_full.load(Ordering::Relaxed) {
            done(Err(AcquireError::DiskFull))
        } else if is_further_lock {
            done(Err(AcquireError::Overloaded))
        } else if self.limit.count() / 2 >= self.limit.most {
            ShardVerdict::Later
        } else {
            return false;
        };
        engine.telemetry().refused(!is_further_lock);
        reply
            .verdicts
            .resize(request.items.len() + request.summaries.len(), verdict);
        for (item, verdict) in request.items.iter().zip(&mut reply.verdicts) {
            if self.holders.shard_at(item.target.place.start()).is_none() {
                *verdict = ShardVerdict::Elsewhere;
            }
        }
        true
    }
}
