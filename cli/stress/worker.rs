//! The one worker. It acquires keys, reads the resource, holds and renews the leases, writes, and
//! ends them.
//!
//! A [`Way`] makes the calls: there is one for each kind of subject and each way to acquire its
//! keys. It passes all answers to the checker.
//!
//! A worker plays many holders. One that works, pauses or has crashed is *parked* with its leases
//! until its time has come. So a single thread can have thousands of stale holders.

pub(super) mod hosts;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use self::hosts::Host;
use super::args::{Args, TICK};
use super::checker::Claim;
use super::tally::{Count, Tally};

/// The most that a critical section spins between its read and its write.
const MAX_SPINS: u32 = 64;
/// A paused worker checks so often whether the run is over.
const LONGEST_SLEEP: Duration = Duration::from_millis(50);

/// The settings and the signals that all workers of a run share.
#[derive(Debug)]
pub(super) struct Control {
    pub(super) seed: u64,
    pub(super) ttl: Duration,
    pub(super) pause: Duration,
    /// The grants so far, for the progress bar.
    pub(super) grants: AtomicU64,
    stopping: AtomicBool,
    lull: AtomicBool,
}

impl Control {
    pub(super) fn new(args: &Args) -> &'static Self {
        Box::leak(Box::new(Self {
            seed: args.seed.unwrap_or_else(rand::random),
            ttl: args.ttl,
            pause: args.pause(),
            grants: AtomicU64::new(0),
            stopping: AtomicBool::new(false),
            lull: AtomicBool::new(false),
        }))
    }

    /// Ends the run.
    pub(super) fn stop(&self) {
        self.stopping.store(true, SeqCst);
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(SeqCst)
    }

    /// Begins a lull, or ends it.
    pub(super) fn set_lull(&self, lull: bool) {
        self.lull.store(lull, SeqCst);
    }

    /// Whether no worker may give up or ask anew until all waiters have been served.
    ///
    /// A new acquisition of a key makes the manager maintain that key, which would help a forgotten
    /// waiter.
    pub(super) fn is_quiet(&self) -> bool {
        self.lull.load(SeqCst) || self.is_stopping()
    }
}

/// The leases of one acquisition.
#[derive(Debug)]
pub(super) struct Holder<G> {
    pub(super) guard: G,
    pub(super) claims: Vec<Claim>,
}

impl<G> Holder<G> {
    pub(super) fn new(guard: G, claims: Vec<Claim>) -> Self {
        Self { guard, claims }
    }

    /// To be called before the guard ends the leases, or changes their modes.
    pub(super) fn suspend(&mut self, tally: &mut Tally) {
        for claim in &mut self.claims {
            claim.suspend(tally);
        }
    }
}

/// One way to acquire keys of one subject.
pub(super) trait Way {
    type Guard;

    fn pace(&self) -> Pace;

    /// Chooses keys and acquires them. `None` if there is nothing to hold.
    async fn acquire(&mut self, worker: &mut Worker) -> Option<Holder<Self::Guard>>;

    /// Asks whether the leases are live. Returns false if one is over.
    fn confirm(&mut self, holder: &mut Holder<Self::Guard>, worker: &mut Worker) -> bool;

    fn renew(&mut self, holder: &mut Holder<Self::Guard>, worker: &mut Worker);

    async fn release(&mut self, holder: Holder<Self::Guard>, worker: &mut Worker);

    /// Whether the leases end after a TTL without their holder. Only then does it pause or crash.
    fn expires(_: &Self::Guard) -> bool {
        true
    }

    /// Leaves the leases to expire, as a crash does. They are confirmed once more after that.
    async fn abandon(&mut self, _: &mut Holder<Self::Guard>, _: &mut Worker) {}

    /// Acts on leases that the worker does not hold, between two slices.
    fn disturb(&mut self, _: &mut Worker) {}
}

/// The rhythm of a worker. The default is one acquisition after the other, each released at once.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// The time for which it acquires keys before it rests.
    pub(super) slice: Duration,
    /// The number of acquisitions between two readings of the clock; 0 is the same as 1.
    pub(super) batch: u32,
    /// The average rest. A manager could not expire leases on time if every core was taken.
    pub(super) rest: Duration,
    /// The most holders that stay parked while it acquires more. With 0 it sleeps until its holder
    /// is done.
    pub(super) capacity: usize,
    /// The probabilities that a holder crashes, that it pauses, and that it works for a while.
    pub(super) crash: f64,
    pub(super) pause: f64,
    pub(super) work: f64,
    /// The longest such work.
    pub(super) work_time: Duration,
}

/// The part of a worker that its [`Way`] uses.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) control: &'static Control,
    pub(super) index: u32,
    pub(super) host: Host,
    pub(super) rng: SmallRng,
    pub(super) tally: Tally,
}

impl Worker {
    /// A worker on a thread of its own.
    pub(super) fn new(control: &'static Control, index: u32) -> Self {
        Self {
            control,
            index,
            host: Host::Thread,
            rng: SmallRng::seed_from_u64(control.seed.wrapping_add(index.into())),
            tally: Tally::new(),
        }
    }

    /// Works until the run is over, and then ends all its holders.
    pub(super) async fn run<W: Way>(self, way: W) -> Tally {
        let holders = Holders {
            pace: way.pace(),
            worker: self,
            way,
            parked: BTreeMap::new(),
            serial: 0,
        };
        holders.run().await
    }

    /// A random time up to that one.
    pub(super) fn up_to(&mut self, time: Duration) -> Duration {
        time.mul_f64(self.rng.random())
    }

    pub(super) async fn sleep_up_to(&mut self, time: Duration) {
        self.host.sleep(self.up_to(time)).await;
    }

    /// Sleeps until then, or until the run is over.
    pub(super) async fn pause_until(&self, due: Instant) {
        while let Some(left) = due.checked_duration_since(Instant::now())
            && !self.control.is_stopping()
        {
            self.host.sleep(left.min(LONGEST_SLEEP)).await;
        }
    }
}

/// The next step of a parked holder.
#[derive(Clone, Copy, Debug)]
enum Next {
    /// Finish, or as often renew and work again.
    Work,
    /// Renew so many more times, half a TTL apart, and then pause.
    Renew(u32),
    /// Write a value that is computed from the earlier read, and release.
    Finish,
    /// The holder has crashed, and its leases must be over by now.
    CheckExpired,
}

/// The time at which a parked holder is due, and a serial number that tells equal times apart.
type Due = (Instant, u64);

/// A worker with its holders.
struct Holders<W: Way> {
    worker: Worker,
    way: W,
    pace: Pace,
    parked: BTreeMap<Due, (Holder<W::Guard>, Next)>,
    serial: u64,
}

impl<W: Way> Holders<W> {
    async fn run(mut self) -> Tally {
        let control = self.worker.control;
        let pace = self.pace;
        while !control.is_stopping() {
            let begun = Instant::now();
            let grants = self.worker.tally[Count::Grants];
            self.resume(Some(begun)).await;
            loop {
                for _ in 0..pace.batch.max(1) {
                    if let Some(holder) = self.way.acquire(&mut self.worker).await {
                        self.hold(holder).await;
                    }
                }
                if begun.elapsed() >= pace.slice {
                    break;
                }
            }
            if pace.capacity == 0 {
                self.resume(None).await;
            }
            self.way.disturb(&mut self.worker);
            let granted = self.worker.tally[Count::Grants] - grants;
            control.grants.fetch_add(granted, Relaxed);
            self.worker.sleep_up_to(2 * pace.rest).await;
            while control.is_quiet() && !control.is_stopping() {
                self.worker.host.sleep(TICK).await;
            }
        }
        self.resume(None).await;
        self.worker.tally
    }

    /// Reads under new leases, and chooses the fate of their holder.
    async fn hold(&mut self, mut holder: Holder<W::Guard>) {
        let worker = &mut self.worker;
        let pace = &self.pace;
        for claim in &mut holder.claims {
            claim.read(&mut worker.tally);
        }
        let fate: f64 = worker.rng.random();
        let is_full = self.parked.len() >= pace.capacity.max(1);
        if is_full || fate >= pace.crash + pace.pause + pace.work {
            return self.finish(holder).await;
        }
        // The leases may be over at the next question, which would prove nothing.
        self.way.confirm(&mut holder, worker);
        if !W::expires(&holder.guard) || fate >= pace.crash + pace.pause {
            self.park(holder, Next::Work);
        } else if fate < pace.crash {
            worker.tally[Count::Crashes] += 1;
            self.way.abandon(&mut holder, worker).await;
            self.park(holder, Next::CheckExpired);
        } else {
            worker.tally[Count::Pauses] += 1;
            let next = match worker.rng.random_range(0..8) {
                renewals @ 1..=4 => Next::Renew(renewals),
                _ => Next::Finish,
            };
            self.park(holder, next);
        }
    }

    fn park(&mut self, holder: Holder<W::Guard>, next: Next) {
        let ttl = self.worker.control.ttl;
        let worker = &mut self.worker;
        let time = match next {
            Next::Work => worker.up_to(self.pace.work_time),
            Next::Renew(_) => ttl / 2,
            // Often longer than the TTL.
            Next::Finish => worker.up_to(worker.control.pause),
            Next::CheckExpired => {
                let left = holder
                    .claims
                    .iter()
                    .map(|claim| claim.request.lifetime.left());
                left.max().unwrap_or_default() + ttl / 4 + worker.up_to(ttl / 4)
            }
        };
        self.serial += 1;
        let due = (Instant::now() + time, self.serial);
        self.parked.insert(due, (holder, next));
    }

    /// Resumes the holders that are due by then; with `None`, waits for all. The end of the run
    /// cuts pauses short.
    async fn resume(&mut self, by: Option<Instant>) {
        while let Some(entry) = self.parked.first_entry()
            && by.is_none_or(|by| entry.key().0 <= by)
        {
            let ((due, _), (mut holder, next)) = entry.remove_entry();
            let worker = &mut self.worker;
            worker.pause_until(due).await;
            let next = match next {
                Next::CheckExpired => {
                    let left = due.saturating_duration_since(Instant::now());
                    worker.host.sleep(left).await;
                    // Only a question: a crashed holder can't release, and the subject must not
                    // rely on it.
                    self.way.confirm(&mut holder, worker);
                    holder.suspend(&mut worker.tally);
                    continue;
                }
                Next::Work if worker.rng.random() => Next::Work,
                Next::Renew(1) => Next::Finish,
                Next::Renew(renewals) => Next::Renew(renewals - 1),
                Next::Work | Next::Finish => {
                    self.finish(holder).await;
                    continue;
                }
            };
            self.way.confirm(&mut holder, worker);
            self.way.renew(&mut holder, worker);
            self.park(holder, next);
        }
    }

    /// Writes and releases. The time since the read under an exclusive lease is its critical
    /// section.
    async fn finish(&mut self, mut holder: Holder<W::Guard>) {
        let worker = &mut self.worker;
        if worker.rng.random_ratio(1, 4) {
            self.way.renew(&mut holder, worker);
        }
        for _ in 0..worker.rng.random_range(0..MAX_SPINS) {
            std::hint::spin_loop();
        }
        let mut has_read = false;
        for claim in &mut holder.claims {
            has_read |= claim.write(&mut worker.tally);
        }
        let is_live = self.way.confirm(&mut holder, worker);
        worker.tally[Count::Sections] += u64::from(has_read && is_live);
        worker.tally[Count::LapsedSections] += u64::from(has_read && !is_live);
        self.way.release(holder, worker).await;
    }
}
