//! A *job* is a request under way. Most end within the call that brings them. The others wait for a
//! lock or for a journal.
//!
//! | the job | event | then |
//! |---|---|---|
//! | runs | a repeat | the earlier copy gets a reply without verdicts, and the repeat waits |
//! | runs | it ends, and a copy waits | that copy gets the reply; the job is gone |
//! | runs | it ends, and no copy waits | the reply is kept for the next repeat |
//! | runs, or has its reply | no repeat for [`IDLE`] | it is dropped, and leaves its queue |
//!
//! A repeat that finds no job is carried out again, which is harmless.
//!
//! A job that waits for a lock flushes its shard about once a second. While that is overdue, its
//! repeats get `Later`: this node may be deposed, and the key free on its successor.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use super::Server;
use crate::engine::Engine;
use crate::manager::Flush;
use crate::node::coordinator::Running;
use crate::node::coordinator::protocol::{Reply, Request, RequestId, Verdict};
use crate::sync::Arc;
use crate::sync::wake::catch_panic;
use crate::types::Timestamp;

/// A coordinator repeats a request several times within this.
const IDLE: Duration = Duration::from_secs(5);
const PROOF_PAUSE: Duration = Duration::from_secs(1);
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

type Respond = Box<dyn FnOnce(Reply) + Send>;

#[derive(Default)]
pub(super) struct Jobs {
    by_id: BTreeMap<RequestId, Job>,
    has_alarm: bool,
}

#[derive(Default)]
struct Job {
    /// When its last copy came.
    heard: Timestamp,
    respond: Option<Respond>,
    reply: Option<Reply>,
    task: Option<Running>,
    /// Set for a wait in a shard with a journal.
    proof: Option<Proof>,
}

/// The last flush of a shard in which a job waits. It shows that this node still leads there.
struct Proof {
    flush: Flush,
    began: Timestamp,
}

impl Proof {
    fn has_failed_or_is_overdue(&self, now: Timestamp) -> bool {
        match self.flush.now() {
            Some(result) => result.is_err(),
            None => self.began.saturating_add(PROOF_PAUSE / 2) <= now,
        }
    }
}

/// The reply to a request that is under way.
fn pending(id: RequestId) -> Reply {
    Reply {
        id,
        node: 0,
        serves: vec![],
        leaders: vec![],
        verdicts: vec![],
    }
}

impl Server {
    /// Takes a request. Its reply goes to `respond`, now or later. Without that, it is returned.
    pub(in crate::node) fn receive(
        self: &Arc<Self>,
        request: Arc<Request>,
        respond: Option<Respond>,
    ) -> Option<Reply> {
        let engine = self.engine.upgrade()?;
        let id = request.id;
        let is_polled = respond.is_none();
        let coordinator = engine.any_coordinator()?;
        let now = coordinator.now();
        let mut jobs = self.jobs.lock();
        let mut is_new = false;
        let job = jobs.by_id.entry(id).or_insert_with(|| {
            is_new = true;
            Job::default()
        });
        job.heard = now;
        let proof = job.proof.take();
        let earlier = respond.and_then(|respond| job.respond.replace(respond));
        drop(jobs);
        let mut proof = if is_new {
            None
        } else {
            self.next_proof(&engine, &request, proof, now)
        };
        let mut interim = pending(id);
        if let Some(proof) = &proof
            && proof.has_failed_or_is_overdue(now)
        {
            interim.verdicts.push(Verdict::Later);
        }
        if let Some(respond) = earlier {
            catch_panic(|| respond(interim.clone()));
        }
        let mut task = is_new.then(|| {
            let server = Arc::clone(self);
            let engine = Arc::clone(&engine);
            coordinator.run(async move {
                let reply = server.carry_out(&engine, &request).await;
                server.finish(reply);
            })
        });

        let mut jobs = self.jobs.lock();
        let mut reply = None;
        if let Some(job) = jobs.by_id.get_mut(&id) {
            if job.task.is_none() {
                job.task = task.take();
            }
            mem::swap(&mut job.proof, &mut proof);
            reply = job.reply.take();
        }
        let ended = if reply.is_some() {
            jobs.by_id.remove(&id)
        } else {
            None
        };
        let needs_sweep = !jobs.by_id.is_empty();
        drop(jobs);
        if needs_sweep {
            self.sweep_later(&engine);
        }
        let reply = reply.unwrap_or(interim);
        debug_assert_eq!(reply.id, id, "a job keeps only its own reply");
        if let Some(respond) = ended.and_then(|job| job.respond) {
            catch_panic(|| respond(reply.clone()));
        }
        is_polled.then_some(reply)
    }

    /// The flush that is to show that this node still leads the shard in which a request waits.
    fn next_proof(
        &self,
        engine: &Engine,
        request: &Request,
        last: Option<Proof>,
        now: Timestamp,
    ) -> Option<Proof> {
        if !request.op.waits() {
            return None;
        }
        let item = request.items.first()?;
        let shard = self.holders.shard_at(item.target.span.start())?;
        shard.logged()?;
        if let Some(last) = last
            && (last.flush.now().is_none() || now < last.began.saturating_add(PROOF_PAUSE))
        {
            return Some(last);
        }
        Some(Proof {
            flush: Flush::new(engine, shard.span.clone()),
            began: now,
        })
    }

    fn finish(&self, reply: Reply) {
        let mut jobs = self.jobs.lock();
        let Some(job) = jobs.by_id.get_mut(&reply.id) else {
            return;
        };
        let Some(respond) = job.respond.take() else {
            job.reply = Some(reply);
            return;
        };
        let job = jobs.by_id.remove(&reply.id);
        drop(jobs);
        drop(job);
        catch_panic(|| respond(reply));
    }

    /// Makes sure that idle jobs and old probes are dropped.
    pub(super) fn sweep_later(self: &Arc<Self>, engine: &Engine) {
        if !mem::replace(&mut self.jobs.lock().has_alarm, true) {
            let server = Arc::clone(self);
            let time = &engine.time;
            let due = time.after(time.tick_of(time.now()), SWEEP_PAUSE);
            engine
                .expiry()
                .alarm(due, move |engine| server.sweep(engine));
        }
    }

    fn sweep(self: &Arc<Self>, engine: &Engine) {
        let oldest = engine.time.now().saturating_sub(IDLE);
        let mut jobs = self.jobs.lock();
        debug_assert!(jobs.has_alarm, "one sweep is due at a time");
        let mut idle = vec![];
        jobs.by_id.retain(|&id, job| {
            let is_idle = job.heard < oldest;
            if is_idle {
                idle.push((id, mem::take(job)));
            }
            !is_idle
        });
        jobs.has_alarm = false;
        let has_jobs = !jobs.by_id.is_empty();
        drop(jobs);
        let has_probes = self.probes.lock().keep_since(oldest);
        if has_jobs || has_probes {
            self.sweep_later(engine);
        }
        // Origins are random, and a run on a manual clock has to be the same each time.
        idle.sort_by_key(|(id, job)| (job.heard, id.number));
        for (id, Job { respond, task, .. }) in idle {
            drop(task);
            if let Some(respond) = respond {
                catch_panic(|| respond(pending(id)));
            }
        }
    }
}
