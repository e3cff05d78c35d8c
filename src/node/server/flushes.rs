//! The jobs that wait for each flush. All requests of one round of a journal share its flush.
//!
//! A flush is listed, and gets its waker, under the lock of the list. The end of the flush wakes
//! that waker, which *then* takes the flush off the list. So a job that finds its flush listed will
//! be resumed, and any other finds the result. `tests/spin/clusters/flushes.pml` checks this.
//!
//! The lock comes after the stripe of a job, and before that of a flush.

use std::collections::hash_map::Entry;
use std::task::{Context, Poll, Waker};

use crate::engine::seam::Commit;
use crate::node::wire::RequestId;
use crate::sync::shrink::shrink;
use crate::sync::{Arc, Mutex};

/// The address of a flush. The list keeps the flush, so no other one gets that address.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct FlushId(usize);

/// See the head of this file.
#[derive(Default)]
pub(super) struct Flushes(Mutex<foldhash::HashMap<FlushId, Listed>>);

struct Listed {
    _flush: Arc<Commit>,
    /// In the order of their arrival. Some may have gone.
    jobs: Vec<RequestId>,
}

impl Flushes {
    /// Lets a job wait for the flush, unless that has ended. The waker has to [take](Self::take)
    /// the jobs.
    pub(super) fn join(
        &self,
        flush: &Arc<Commit>,
        job: RequestId,
        waker: impl FnOnce(FlushId) -> Waker,
    ) -> Poll<()> {
        let id = FlushId(Arc::as_ptr(flush).addr());
        match self.0.lock().entry(id) {
            Entry::Occupied(listed) => listed.into_mut().jobs.push(job),
            Entry::Vacant(vacant) => {
                if flush.poll(&Context::from_waker(&waker(id))).is_ready() {
                    return Poll::Ready(());
                }
                vacant.insert(Listed {
                    _flush: Arc::clone(flush),
                    jobs: vec![job],
                });
            }
        }
        Poll::Pending
    }

    /// Takes the jobs of a flush that has ended.
    pub(super) fn take(&self, id: FlushId) -> Vec<RequestId> {
        let mut all = self.0.lock();
        let listed = all.remove(&id);
        shrink(&mut all);
        listed.map_or(vec![], |listed| listed.jobs)
    }
}
