//! The one worker. It acquires keys, reads the resource, holds and renews the leases, writes, and ends them.
//!
//! A [`Way`] makes the calls: there is one for each kind of subject and each way to acquire its keys. It passes all
//! answers to the checker.
//!
//! A worker plays many holders. One that works, pauses or has crashed is *parked* with its leases until its time has
//! come. So a single thread can have thousands of stale holders.

pub(super) mod hosts;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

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
    /// A new acquisition of a key makes the manager maintain that key, which would help a forgotten waiter.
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
    /// The most holders that stay parked while it acquires more. With 0 it sleeps until its holder is done.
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
    pub(super) fn new(control: &'static Control, index: u32, host: Host) -> Self {
        Self {
            control,
            index,
            host,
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
    /// Renew so many more times, half a TTL apart, and then pause.
    Renew(u32),
    /// Write a value that is computed from the earlier read, and release.
    Finish,
    /// The holder has crashed, and its leases must be over by now.
    CheckExpired,
}

/// A holder between its read and its write.
struct Section<G> {
    holder: Holder<G>,
    /// It has read under a live exclusive lease.
    is_critical: bool,
}

/// A worker with its holders.
struct Holders<W: Way> {
    worker: Worker,
    way: W,
    pace: Pace,
    /// By the time at which they are due. The serial number tells equal times apart.
    parked: BTreeMap<(Instant, u64), (Section<W::Guard>, Next)>,
    serial: u64,
}

impl<W: Way> Holders<W> {
    async fn run(mut self) -> Tally {
        let (control, pace) = (self.worker.control, self.pace);
        while !control.is_stopping() {
            let (begun, grants) = (Instant::now(), self.worker.tally[Count::Grants]);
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
        let (worker, pace) = (&mut self.worker, &self.pace);
        let is_live = self.way.confirm(&mut holder, worker);
        let mut is_critical = false;
        for claim in &mut holder.claims {
            is_critical |= claim.read(&mut worker.tally) && is_live;
        }
        let expires = W::expires(&holder.guard);
        let mut section = Section {
            holder,
            is_critical,
        };
        let fate: f64 = worker.rng.random();
        if self.parked.len() >= pace.capacity.max(1) || fate >= pace.crash + pace.pause + pace.work
        {
            self.finish(section).await;
        } else if expires && fate < pace.crash {
            worker.tally[Count::Crashes] += 1;
            self.way.abandon(&mut section.holder, worker).await;
            let claims = section.holder.claims.iter();
            let left = claims.map(|claim| claim.request.lifetime.left()).max();
            let quarter = worker.control.ttl / 4;
            let time = left.unwrap_or_default() + quarter + worker.up_to(quarter);
            self.park(time, section, Next::CheckExpired);
        } else if expires && fate < pace.crash + pace.pause {
            worker.tally[Count::Pauses] += 1;
            let renewals = worker.rng.random_range(0..8_u32).saturating_sub(3);
            self.pause(renewals, section);
        } else {
            let time = worker.up_to(pace.work_time);
            self.park(time, section, Next::Finish);
        }
    }

    /// Parks a holder for so many renewals and then for a pause, which is often longer than its TTL.
    fn pause(&mut self, renewals: u32, section: Section<W::Guard>) {
        let control = self.worker.control;
        if renewals > 0 && !control.is_stopping() {
            self.park(control.ttl / 2, section, Next::Renew(renewals));
        } else {
            let time = self.worker.up_to(control.pause);
            self.park(time, section, Next::Finish);
        }
    }

    fn park(&mut self, time: Duration, section: Section<W::Guard>, next: Next) {
        self.serial += 1;
        let due = (Instant::now() + time, self.serial);
        self.parked.insert(due, (section, next));
    }

    /// Resumes the holders that are due by then; with `None`, waits for all. The end of the run cuts pauses short.
    async fn resume(&mut self, by: Option<Instant>) {
        while let Some(entry) = self.parked.first_entry()
            && by.is_none_or(|by| entry.key().0 <= by)
        {
            let ((due, _), (mut section, next)) = entry.remove_entry();
            let worker = &mut self.worker;
            worker.pause_until(due).await;
            match next {
                Next::Renew(renewals) => {
                    self.way.renew(&mut section.holder, worker);
                    self.pause(renewals - 1, section);
                }
                Next::Finish => self.finish(section).await,
                Next::CheckExpired => {
                    let left = due.saturating_duration_since(Instant::now());
                    worker.host.sleep(left).await;
                    // Only a question: a crashed holder can't release, and the subject must not rely on it.
                    self.way.confirm(&mut section.holder, worker);
                    section.holder.suspend(&mut worker.tally);
                }
            }
        }
    }

    /// Writes and releases.
    async fn finish(&mut self, section: Section<W::Guard>) {
        let (worker, mut holder) = (&mut self.worker, section.holder);
        if worker.rng.random_ratio(1, 4) {
            self.way.renew(&mut holder, worker);
        }
        for _ in 0..worker.rng.random_range(0..MAX_SPINS) {
            std::hint::spin_loop();
        }
        for claim in &mut holder.claims {
            claim.write(&mut worker.tally);
        }
        let is_live = self.way.confirm(&mut holder, worker);
        let count = if is_live {
            Count::Sections
        } else {
            Count::LapsedSections
        };
        worker.tally[count] += u64::from(section.is_critical);
        self.way.release(holder, worker).await;
    }
}
