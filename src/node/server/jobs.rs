//! A *job* is a request that waits for a lock or for a journal. Any other is answered within the
//! call that brings it, and leaves nothing behind.
//!
//! | the job | event | then |
//! |---|---|---|
//! | runs | it has joined a queue | the copy gets an acknowledgement, and the next one waits |
//! | runs | a retry | the earlier copy gets a reply without verdicts, and the retry waits |
//! | runs | it ends, and a copy waits | that copy gets the reply; the job is gone |
//! | runs | it ends, and no copy waits | the reply is kept for the next retry |
//! | runs, or has its reply | no retry for [`IDLE`] | it is dropped, and leaves its queue |
//!
//! A retry that finds no job is carried out again, which is harmless. Of two copies that do so at
//! once, one makes the job, and the other is its retry. Only a job joins a queue.
//!
//! The number of jobs has a limit (`limit.rs`). The retry of a job is always taken.
//!
//! A draft is polled under the stripe of its job, which comes before the lock of a book. A job is
//! dropped and answered outside of it.

use std::collections::hash_map::Entry;
use std::mem;
use std::sync::Weak;
use std::task::Wake;
use std::time::Duration;

use super::Server;
use super::draft::Draft;
use super::flushes::{FlushId, Flushes};
use super::limit::Limit;
use super::serve::Serving;
use crate::engine::Engine;
use crate::node::client::{Host, Running};
use crate::node::wire::waits::Queued;
use crate::node::wire::{Reply, Request, RequestId};
use crate::sync::shrink::shrink;
use crate::sync::wake::catch_panic;
use crate::sync::{Arc, AtomicBool, MODELLED, Mutex, MutexGuard, Ordering};
use crate::types::{SharedSort, Timestamp};

/// A coordinator retries a request several times within this.
const IDLE: Duration = Duration::from_secs(5);
const SWEEP_PAUSE: Duration = Duration::from_secs(1);
const STRIPES: usize = if MODELLED { 1 } else { 16 };

type Respond = Box<dyn FnOnce(&Server, &mut Reply) + Send>;
type Stripe = foldhash::HashMap<RequestId, Job>;

pub(super) struct Jobs {
    limit: Limit,
    stripes: [Mutex<Stripe>; STRIPES],
    flushes: Flushes,
    /// A sweep clears it, *then* reads the jobs. A call adds a job, *then* sets it.
    has_alarm: AtomicBool,
}

struct Job {
    /// Later jobs have higher ones.
    number: u64,
    /// When its last copy came.
    heard: Timestamp,
    respond: Option<Respond>,
    /// The copy that waits in `respond` is not the first.
    is_retry: bool,
    /// Set while it waits for a lock. The draft counts only afterwards.
    waiter: Option<Running>,
    draft: Draft,
}

impl Job {
    fn has_reply(&self) -> bool {
        self.waiter.is_none() && self.draft.is_ready() && self.respond.is_none()
    }
}

/// Lets the jobs of a flush go on when that has ended.
struct Resumer {
    server: Weak<Server>,
    flush: FlushId,
}

impl Wake for Resumer {
    fn wake(self: Arc<Self>) {
        if let Some(server) = self.server.upgrade() {
            let now = server.now();
            for id in server.jobs.flushes.take(self.flush) {
                server.resume(id, now);
            }
        }
    }
}

impl Jobs {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit: Limit::new(limit),
            stripes: Default::default(),
            flushes: Flushes::default(),
            has_alarm: AtomicBool::new(false),
        }
    }

    fn stripe(&self, id: RequestId) -> MutexGuard<'_, Stripe> {
        self.stripes[id.call as usize % STRIPES].lock()
    }

    /// Watches take no job beyond this, so that they leave room for locks.
    pub(super) fn is_half_full(&self) -> bool {
        self.limit.is_half_reached()
    }

    /// Drops all jobs. The node was dropped.
    pub(super) fn clear(&self) {
        drop(self.take_if(|_| true));
    }

    /// Takes out these jobs, in an order that is the same in each run: origins are random.
    fn take_if(&self, is_taken: impl Fn(&Job) -> bool) -> Vec<(RequestId, Job)> {
        let mut taken = vec![];
        for stripe in &self.stripes {
            let mut stripe = stripe.lock();
            taken.extend(stripe.extract_if(|_, job| is_taken(job)));
            shrink(&mut stripe);
        }
        self.limit.remove(taken.len());
        taken.order_by_key(|(_, job)| job.number);
        taken
    }
}

impl Server {
    /// Takes a request. Its reply goes to `respond`, now or later.
    #[inline]
    pub(in crate::node) fn receive(
        self: &Arc<Self>,
        engine: &Engine,
        request: &Request<'_>,
        respond: impl FnOnce(&Self, &mut Reply) + Send + 'static,
    ) {
        let mut respond = Some(respond);
        if let Some(reply) =
            &mut self.take(engine, request, &mut || Some(Box::new(respond.take()?)))
            && let Some(respond) = respond
        {
            reply.is_for_retry = request.is_retry;
            catch_panic(|| respond(self, reply));
        }
    }

    /// Takes a request, and returns its reply, or one that says that it is under way.
    pub(in crate::node) fn poll(self: &Arc<Self>, engine: &Engine, request: &Request<'_>) -> Reply {
        // A new job may have ended at once.
        let mut reply = self
            .take(engine, request, &mut || None)
            .or_else(|| self.take_reply(request.id))
            .unwrap_or_else(|| self.interim(engine, request, None));
        reply.is_for_retry = request.is_retry;
        reply
    }

    /// Returns the reply that this copy can get at once. If it has to wait, the job takes its
    /// `responder`.
    fn take(
        self: &Arc<Self>,
        engine: &Engine,
        request: &Request<'_>,
        responder: &mut dyn FnMut() -> Option<Respond>,
    ) -> Option<Reply> {
        let coordinator = engine.any_coordinator()?;
        self.note_client(engine, request);
        loop {
            if let Some(reply) = self.answer_retry(engine, request, responder) {
                return Some(reply);
            }
            if self.jobs.limit.is_reached()
                && let Some(refusal) = self.refusal(engine, &self.jobs.limit, request)
            {
                return Some(refusal);
            }
            let mut draft = Draft::new(request);
            let is_decided = Serving::new(self, engine, request, &mut draft).carry_out();
            if is_decided && draft.is_ready() {
                return Some(draft.reply);
            }
            let waiter = (!is_decided).then(|| coordinator.task(self.wait(engine, request)));
            let start = waiter.as_ref().map(Running::waker);
            let heard = engine.time.now();
            let mut stripe = self.jobs.stripe(request.id);
            let Entry::Vacant(vacant) = stripe.entry(request.id) else {
                continue;
            };
            self.jobs.limit.add();
            let job = vacant.insert(Job {
                number: coordinator.next_number(),
                heard,
                respond: responder(),
                is_retry: request.is_retry,
                waiter,
                draft,
            });
            let is_over = self.follow_flushes(request.id, job);
            drop(stripe);
            match start {
                Some(start) => start.wake(),
                None if is_over => self.resume(request.id, heard),
                None => {}
            }
            self.sweep_later(engine);
            // Afterwards: a close that comes later finds the job.
            if coordinator.is_closed() {
                self.jobs.clear();
            }
            return None;
        }
    }

    /// Tells the copy of a request that waits here that it is in its queue.
    pub(super) fn acknowledge(&self, engine: &Engine, request: &Request<'_>, queued: Queued) {
        let mut reply = Reply::pending(request.id);
        let mut stripe = self.jobs.stripe(request.id);
        let Some(job) = stripe.get_mut(&request.id) else {
            return;
        };
        let Some(respond) = job.respond.take() else {
            return;
        };
        reply.is_for_retry = job.is_retry;
        reply.set_held(engine.time.now().nanos_since(job.heard));
        drop(stripe);
        reply.queued = Some(Box::new(Queued {
            needs_copy: true,
            ..queued
        }));
        let position = request.items[0].target.place.start();
        self.add_routes(engine, request, position, false, &mut reply);
        catch_panic(|| respond(self, &mut reply));
    }

    /// Waits for the lock of a request, and gives its job the draft.
    #[inline(never)]
    fn wait(
        self: &Arc<Self>,
        engine: &Engine,
        request: &Request<'_>,
    ) -> impl Future<Output = ()> + use<> {
        let server = Arc::clone(self);
        let engine = engine.share();
        let Request {
            id,
            expected,
            asks_leader,
            ..
        } = *request;
        let op = request.op.clone();
        let item = request.items[0].clone();
        async move {
            let request = Request {
                id,
                expected,
                asks_leader,
                is_retry: false,
                label: None,
                op: &op,
                earlier: None,
                items: &[&item],
                summaries: &[],
            };
            let mut draft = Draft::new(&request);
            Serving::new(&server, &engine, &request, &mut draft)
                .wait()
                .await;
            let waiter = server.jobs.stripe(id).get_mut(&id).and_then(|job| {
                mem::swap(&mut job.draft, &mut draft);
                job.waiter.take()
            });
            drop(waiter);
            server.resume(id, server.now());
        }
    }

    /// Whether the reply of a job is final. If not, its waiter or its next flush will resume it.
    fn follow_flushes(self: &Arc<Self>, id: RequestId, job: &mut Job) -> bool {
        if job.waiter.is_some() {
            return false;
        }
        let resumer = |flush| {
            let server = Arc::downgrade(self);
            Arc::new(Resumer { server, flush }).into()
        };
        while let Some(flush) = job.draft.next_flush() {
            if self.jobs.flushes.join(flush, id, resumer).is_pending() {
                return false;
            }
        }
        true
    }

    /// Ends a job if its reply is final, and a copy waits.
    fn resume(self: &Arc<Self>, id: RequestId, now: Timestamp) {
        let mut stripe = self.jobs.stripe(id);
        let Entry::Occupied(mut entry) = stripe.entry(id) else {
            return;
        };
        let job = entry.get_mut();
        if self.follow_flushes(id, job)
            && let Some(respond) = job.respond.take()
        {
            let mut job = entry.remove();
            drop(stripe);
            self.jobs.limit.remove(1);
            let reply = &mut job.draft.reply;
            reply.is_for_retry = job.is_retry;
            reply.set_held(now.nanos_since(job.heard));
            catch_panic(|| respond(self, reply));
        }
    }

    /// Ends a job that has its reply, unless a copy waits for that.
    fn take_reply(&self, id: RequestId) -> Option<Reply> {
        let mut stripe = self.jobs.stripe(id);
        stripe.get(&id).filter(|job| job.has_reply())?;
        let job = stripe.remove(&id)?;
        drop(stripe);
        self.jobs.limit.remove(1);
        Some(job.draft.reply)
    }

    /// If the request has a job, returns its reply, or one that says how it stands.
    #[inline]
    fn answer_retry(
        &self,
        engine: &Engine,
        request: &Request<'_>,
        responder: &mut dyn FnMut() -> Option<Respond>,
    ) -> Option<Reply> {
        let mut stripe = self.jobs.stripe(request.id);
        let job = stripe.get_mut(&request.id)?;
        if job.has_reply() {
            drop(stripe);
            return self.take_reply(request.id);
        }
        let now = engine.time.precise_now();
        let before = mem::replace(&mut job.heard, now);
        let was_retry = mem::replace(&mut job.is_retry, request.is_retry);
        let earlier = responder().and_then(|respond| job.respond.replace(respond));
        drop(stripe);
        let interim = self.interim(engine, request, Some(before));
        if let Some(respond) = earlier {
            let mut reply = interim.clone();
            reply.is_for_retry = was_retry;
            reply.set_held(now.nanos_since(before));
            catch_panic(|| respond(self, &mut reply));
        }
        Some(interim)
    }

    /// Makes sure that idle jobs and what is known of old waits are dropped.
    pub(super) fn sweep_later(self: &Arc<Self>, engine: &Engine) {
        let has_alarm = &self.jobs.has_alarm;
        if !has_alarm.load(Ordering::SeqCst) && !has_alarm.swap(true, Ordering::SeqCst) {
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
        self.jobs.has_alarm.store(false, Ordering::SeqCst);
        let idle = self.jobs.take_if(|job| job.heard < oldest);
        if self.keep_waits_since(engine, oldest)
            || self
                .jobs
                .stripes
                .iter()
                .any(|stripe| !stripe.lock().is_empty())
        {
            self.sweep_later(engine);
        }
        // After that check: if it has found no job, the next one sets an alarm.
        (engine.telemetry()).pending_requests(|| self.jobs.limit.count());
        for (id, mut job) in idle {
            job.waiter = None;
            if let Some(respond) = job.respond {
                let mut reply = Reply::pending(id);
                reply.is_for_retry = job.is_retry;
                reply.set_held(engine.time.now().nanos_since(job.heard));
                catch_panic(|| respond(self, &mut reply));
            }
        }
    }
}
