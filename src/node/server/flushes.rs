//! The replies that wait for each flush. All requests of one round of a journal share its flush.
//!
//! A flush is listed, and gets its waker, under the lock of the list. The end of the flush wakes
//! that waker, which *then* takes the flush off the list. So a reply that finds its flush listed
//! will be resumed, and any other finds the result. `tests/spin/clusters/flushes.pml` checks this.
//!
//! The lock comes before that of a flush.

use std::collections::hash_map::Entry;
use std::sync::Weak;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Wake, Waker};

use super::NodeServer;
use super::draft::ReplyDraft;
use super::service::SharedLink;
use crate::engine::Engine;
use crate::engine::seam::Commit;
use crate::sync::shrink::shrink;
use crate::sync::{Arc, Mutex};
use crate::types::Timestamp;

/// A new list has room for so many replies at most.
const MOST_RESERVED: usize = 256;

/// The address of a flush. The list keeps the flush, so no other one gets that address.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct FlushId(usize);

/// See the head of this file.
#[derive(Default)]
pub(super) struct Flushes {
    all: Mutex<foldhash::HashMap<FlushId, AwaitedFlush>>,
    /// The number of replies of the last flush. A hint.
    usual: AtomicUsize,
}

struct AwaitedFlush {
    _flush: Arc<Commit>,
    /// In the order of their arrival.
    drafts: Vec<(Arc<SharedLink>, ReplyDraft)>,
}

/// Lets the replies of a flush go on when that has ended.
struct Resumer {
    server: Weak<NodeServer>,
    flush: FlushId,
}

impl Wake for Resumer {
    fn wake(self: Arc<Self>) {
        if let Some(server) = self.server.upgrade()
            && let Some(engine) = server.engine.upgrade()
        {
            server.resume(&engine, self.flush);
        }
    }
}

impl Flushes {
    /// Drops all replies. The node was dropped.
    pub(super) fn clear(&self) {
        let all = std::mem::take(&mut *self.all.lock());
        drop(all);
    }
}

impl NodeServer {
    /// Gives a reply to its link, once its flushes have ended. The caller lets the link answer.
    #[inline]
    pub(super) fn reply_when_durable(
        self: &Arc<Self>,
        engine: &Engine,
        link: &Arc<SharedLink>,
        draft: ReplyDraft,
        now: Timestamp,
    ) {
        if draft.is_ready() {
            return link.note(|link| link.add_reply(&draft.reply, now));
        }
        link.note(|link| link.drafts += 1);
        self.limit.replace(0, 1);
        self.follow_flushes(Arc::clone(link), draft, now);
        self.sweep_later(engine);
    }

    /// Lists a reply under its next flush, or gives it to its link if it has none left.
    fn follow_flushes(
        self: &Arc<Self>,
        link: Arc<SharedLink>,
        mut draft: ReplyDraft,
        now: Timestamp,
    ) {
        while let Some(flush) = draft.next_flush() {
            let id = FlushId(Arc::as_ptr(flush).addr());
            match self.flushes.all.lock().entry(id) {
                Entry::Occupied(listed) => return listed.into_mut().drafts.push((link, draft)),
                Entry::Vacant(vacant) => {
                    let server = Arc::downgrade(self);
                    let waker = Waker::from(Arc::new(Resumer { server, flush: id }));
                    if flush.poll(&Context::from_waker(&waker)).is_pending() {
                        let listed = vacant.insert(AwaitedFlush {
                            _flush: Arc::clone(flush),
                            drafts: Vec::with_capacity(self.flushes.usual.load(Relaxed)),
                        });
                        listed.drafts.push((link, draft));
                        return;
                    }
                }
            }
        }
        self.limit.replace(1, 0);
        link.note(|link| {
            link.drafts -= 1;
            link.add_reply(&draft.reply, now);
        });
    }

    /// Sends one answer to each link with replies that have waited for that flush.
    fn resume(self: &Arc<Self>, engine: &Engine, flush: FlushId) {
        let mut all = self.flushes.all.lock();
        let listed = all.remove(&flush);
        shrink(&mut all);
        drop(all);
        let now = engine.time.precise_now();
        let mut drafts = listed.map_or(vec![], |listed| listed.drafts);
        self.flushes
            .usual
            .store(drafts.len().min(MOST_RESERVED), Relaxed);
        let unfinished = drafts.extract_if(.., |(_, draft)| draft.next_flush().is_some());
        let unfinished: Vec<_> = unfinished.collect();
        self.limit.replace(drafts.len(), 0);
        // Frames of several links may have come in turns. Each link still gets one answer.
        let runs = || drafts.chunk_by(|one, next| Arc::ptr_eq(&one.0, &next.0));
        for run in runs() {
            run[0].0.note(|link| {
                link.drafts -= run.len();
                for (_, draft) in run {
                    link.add_reply(&draft.reply, now);
                }
            });
        }
        for (link, draft) in unfinished {
            self.follow_flushes(Arc::clone(&link), draft, now);
            self.change(engine, &link, now, |_| ());
        }
        for run in runs() {
            self.change(engine, &run[0].0, now, |_| ());
        }
    }
}
