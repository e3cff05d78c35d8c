//! Shuttle models of whole managers: table, wheel, queues, clock, thread states and futures together. A
//! scheduler decides at each access to shared memory which thread goes on.
//!
//! Run with `RUSTFLAGS='--cfg tenure_shuttle' CARGO_TARGET_DIR=target/shuttle cargo test --release --lib --
//! shuttle_`.
//!
//! Unlike loom, shuttle tries some interleavings of many, at random, and assumes sequential consistency. So
//! these models are for scenarios of a manager, which are too large for loom. Loom checks the rules of the
//! table by themselves, and the memory orderings (`table/loom_models`, `wheel/models.rs`).
//!
//! Each model runs `TENURE_SHUTTLE_ITERATIONS` times (8,000 by default) at random, and as often with few
//! preemptions in random places (PCT: Burckhardt et al., "A Randomized Scheduler with Probabilistic
//! Guarantees of Finding Bugs", 2010). A failure prints a schedule. `shuttle::replay` of the model's body
//! with that string runs it again. A lost wake-up shows as a deadlock.
//!
//! The last column lists faults that were put into the code, and that the model has found.
//!
//! | model | what it checks | faults that it has found |
//! |---|---|---|
//! | `an_arrival_and_a_release_see_each_other` | no waiter waits while the key is free | a kill does not look for the mark, or looks before its CAS; the thread that puts the mark does not check the lease again, or serves no waiter when it finds the lease over, or replaces another bucket word than the one under which it found the lease (in 120,000 runs); the blocked thread is unparked before it has its answer |
//! | `a_passer_by_does_not_barge_in` | the order of arrival, against `try_acquire` | a grant ignores a mark; a new acquisition ignores the waiters; a release does not look for the mark; the queue is served from its end |
//! | `a_waiter_that_leaves_passes_the_lease_on` | cancellation against the hand-over | a waiter that leaves keeps the lease that it was granted, or checks for one before it gives up its place; it takes the mark away while others wait; a poll reads the answer and leaves its waker in two steps; a hand-over drops the waker |
//! | `a_queue_that_comes_and_goes_loses_no_waiter` | the mark is there as long as the queue, and no longer | a waiter that leaves takes the mark away after it has unlocked the queue; a hand-over takes it away while others wait |
//! | `a_lease_that_passes_on_keeps_its_place` | the limit on leases, with a queue | the lease that has ended leaves no place to the next waiter |
//! | `a_renewal_and_an_expiry_agree` | I4 and I5, with a waiter | the wheel ends the lease although its state has changed; a renewal changes another state than it saw, or a lease that is over; a kill does not look for the mark |
//! | `an_expired_lease_passes_on` | the driver's sleep; leases that were handed over or moved stay known to the wheel | the grant to the next waiter, or a copy, is not registered; a registration does not wake the driver; the driver does not check the wheel again before it sleeps (in 60,000 runs) |
//! | `a_revoked_lease_passes_on` | each lease ends once, and each end serves the next waiter | a kill or a release does not look for the mark; the thread that puts the mark does not check the lease again |
//! | `a_closed_manager_answers_all_waiters` | the end of the manager | closing leaves the queues open to new acquisitions, or wakes no waiter |
//! | `sharers_and_writers_never_meet` | queues that come and go, against plain leases | a token is issued beside the table's lease; a grant ignores a mark; the mark stays after its queue |
//! | `of_two_upgraders_one_goes_on` | upgrade against upgrade | an upgrade ignores the other holders; the second upgrade is not refused |
//! | `a_lease_that_is_entered_again_ends_once` | a lease on its way from the table to the queue, against renewals and releases | an entry that is left is not counted; the table's lease is taken over although its state has changed |
//! | `a_session_lives_or_dies_for_all` | the end of a session against keep-alives, with leases and waiters | a thread finds a session over without changing its word; a keep-alive does not check whether it is over; its end serves no waiter |
//! | `a_lease_of_a_session_ends_once` | a lease that only its session knows, on its way to a queue, against its release and the session's end | the queue takes over a lease that has ended; the session's end does not look for leases in the table |
//! | `a_lease_with_terms_ends_once` | a deferred lease on its way to a queue, against its release | a queue does not note that it has read the record |
//! | `a_set_is_released_or_has_lost_a_key` | the release of a deferred set, against the making of its session | a release ignores the session |
//! | `a_set_that_is_taken_back_leaves_nothing` | an `acquire_all` that finds a key in use | none: a cell that it leaves is ended by the next caller of that key |
//! | `a_new_record_and_the_timer_see_each_other` | the timer of a list of deferred leases | the timer is stopped without a second look at the records |
//! | `a_light_lease_ends_once` | two releases of a lease that was handed over, with waiters | a release does not serve the queue |
//! | `a_crowd_moves_to_its_queue` | a queue that takes over the sharers, against a release | it keeps a lease that has ended in the table |
//! | `a_writer_waits_for_the_leases_in_lanes` | a grant and a release in a lane, against a stronger request | a queue does not close its lanes; the token is taken after the lane is unlocked |
//! | `a_lease_in_a_lane_ends_once` | its guard against a release by token | a closed lane keeps its leases |
//! | `a_grant_in_a_lane_is_refused_or_exported` | the same against the export of a shard | a queue does not close its lanes |
//! | `a_loss_is_told_once_and_always` | signals against the ends of leases | a thread that adds a signal does not check the lease again after the mark; a thread that ends a lease does not set the signals |
//! | `acquisitions_of_the_same_keys_all_get_them` | `acquire_all`, with one that is given up | the keys are acquired in the order given; dropping the future does not close its session |
//! | `a_queue_moves_with_its_bucket` | waiters and tokens, through resizes | marks are not frozen, or not copied; a copy's version starts anew |
//! | `an_authority_is_given_up_when_no_lease_is_out` | resigning, against grants and leases on their way into a queue | only the counts of leases are checked, or the queues before the table; the table is not shut, or not moved; a grant goes by the last version of its array |
//! | `tokens_are_of_blocks_that_do_not_follow` | shutting and opening, with queues (I2) | the table is not shut, or not moved; grants or issued tokens go by old versions; the base is not raised to the block; the authority stops meanwhile |
//! | `a_mark_is_taken_away_while_it_moves` | resizes, as the queue goes away | the mark stays; a frozen mark is taken for the only one |
//! | `a_lease_is_told_of_as_it_was_while_its_session_closes` | `holder`, `holders`, `validate`, `iter`, `checkpoint`, `snapshot` and a refusal, against a session's end | the deadline is read from a session that is over by then |
//! | `an_unfinished_acquire_all_is_told_of_as_if_it_ended_now` | the same, against the last key of an `acquire_all` | a checkpoint reads the session's deadline twice; the deadline that the session has until then is told |
//! | `a_key_that_is_kept_is_told_of_throughout` | `checkpoint` and `snapshot`, against a session's end | a checkpoint checks twice whether a session is over; a snapshot looks at the quarantine alone |
//! | `a_lease_that_moves_to_its_queue_is_told_of_throughout` | `snapshot` and the others, against an owner that enters its lease again | a snapshot reads the queues first |
//! | `the_next_holder_is_told_of_throughout` | `snapshot`, against a hand-over | it reads the queues only after the table |
//! | `a_lease_acquired_at_the_last_moment_lasts` | the last key of an `acquire_all`, against resigning | the session is closed whatever its deadline is by then (in 40,000 runs) |
//! | `a_free_place_and_a_new_waiter_see_each_other` | the limit on leases, with an empty line | a waiter that joins the line does not check whether a place has come free before |
//! | `a_waiter_that_leaves_the_line_passes_its_place_on` | cancellation against places | a thread that frees a place serves only the first in line |
//! | `the_line_is_served_in_order` | order across keys, against `try_acquire` | a new acquisition takes a free place although waiters stand in line |
//! | `the_line_outlives_a_loss_of_authority` | the same, while the authority is lost and won again, or the block changes | a waiter leaves the line while there is no authority; a thread that gives back a place that it could not use does not look at the line again |
//! | `a_loan_neither_hides_a_place_nor_adds_one` | the limit on leases, with places that threads have borrowed | no recall before a refusal; a plain store on a loan; a failed grant keeps its place |
//! | `a_lent_place_and_a_new_waiter_see_each_other` | the same against a waiter that joins the line | no recall before it joins |
//! | `sharers_take_a_place_each` | the limit on leases, with shared leases and permits | an operation gives a waiter a place that it does not have to spare |
//! | `a_lease_keeps_its_place_on_its_way_to_the_queue` | the limit on leases, as an owner enters its lease again | what is left of the lease in the table counts as an end |
//! | `all_at_once` | growth, expiry, renewal, waiters, one of which leaves and one of which shares, and a session, together | a copy is not registered |
//! | `the_next_wakeup_is_not_late_beside_another_turn` | the cells that another thread's turn of the wheel has in hand | `next_wakeup` asks only the wheel |
//! | `one_of_the_blocked_threads_turns_the_wheel` | a manager without a driver (`engine/expiry/block_on.rs`) | a thread that leaves the list does not wake the new first |
//! | `a_late_answer_is_no_lease_of_the_past` | an answer that is read late, against another owner | a lease is returned although it is over |
//! | `a_session_that_is_over_is_granted_nothing` | a grant in a session, against its deadline, another owner and a query | the session is not checked again after the grant, in the table or in the queue; a query does not wait for the session's book |
//! | `a_poll_keeps_all_keys_or_none` | an `acquire_all` that is polled as its time runs out | a thread finds a session over without changing its word, and the keys are not counted at the end |
//! | `a_range_and_positions_exclude_each_other` | the locks of a space (`engine/spaces`) | a position does not look at the ranges |
//! | `an_abort_leaves_no_lock_and_no_waiter` | an abort against a grant, a wait and a commit | a lock is published, or a wait begins, although the transaction is aborted |
//! | `an_abort_is_reported_as_such` | an abort against a commit or an upgrade | a commit ignores the phase; an upgrade takes the released lock for lapsed |
//! | `a_cycle_of_the_order_has_no_victim` | waits in a space that close such a cycle together | the search lets no waiter pass |
//! | `no_deadlock_is_reported_among_ages` | a search against the check of wait-die or wound-wait | the search does not apply the rule, or fails a victim that is being aborted (in 250,000 runs) |
//! | `a_cycle_has_exactly_one_victim` | two transactions that close a cycle together | a waiter searches before it is published; a cycle is confirmed without the lock |
//! | `no_wait_escapes_wait_die_or_wound_wait` | a waiter against a grant to another transaction | a new holder does not look for waiters |
//! | `a_lost_lock_is_noticed_by_the_next_one` | a transaction against interventions | a validation is trusted, or a watch covers a lock, although an intervention was under way |
//! | `a_transferred_lease_lives` | a transfer against the end of a transaction or session | the session ends a lease that has left it |
//! | `a_long_ttl_reaches_the_new_limit` | a grant against a renewal of the authority | the holder does not renew after it has recorded its deadline |
//! | `all_at_once_is_driven` | the same as `all_at_once`, with only a driver to turn the wheel, and with permits | a copy is not registered |
//! | `a_grant_is_refused_or_exported` | the freeze of a shard against a grant | the sweep only reads the buckets |
//! | `a_renewal_is_refused_or_exported` | the same against a renewal (I5) | a queue changes a lease without reading the gate |
//! | `a_release_is_refused_or_leaves_nothing_to_export` | the same against a release | a release does not read the gate |
//! | `a_waiter_is_refused_or_its_lease_exported` | the same against a hand-over | a waiter that reads its answer after the shard has closed takes its lease for over |
//! | `a_freeze_leaves_no_waiter_behind` | the same against a request that has to wait | the waiters of a frozen shard are not refused |
//! | `a_transaction_stops_once_a_lock_is_exported` | the same against a transaction | a freeze is no intervention, or is one before it closes the gate; the transaction does not read the gate, or reads it before the counter |
//! | `a_range_is_refused_or_exported` | the same against a lock of a space | the freeze is no intervention for its transaction |
//! | `a_grant_in_a_range_is_refused_or_exported` | the same on a node that routes by ranges | a stale index of the ranges is used |
//! | `a_name_stays_while_its_key_is_held` | labels and pins (rule P), against resizes and a hand-over | a copy or a mark gets no label |
//! | `a_name_is_read_whole_or_not_at_all` | a label against the reuse of its cell | the reader does not load the bucket again |
//! | `a_shard_has_room_for_exactly_its_limit` | the allowances of slots, against a split and a merge | no recall in a full shard, or at a split; a plain store on an allowance; a failed grant keeps its count |
//! | `a_keep_alive_is_refused_or_exported` | the same against a session | the freeze leaves no note in the session's book |
//! | `a_lease_is_never_told_to_be_over_while_its_shard_thaws` | a thaw against a call by token (I3) | the call is not repeated although the gate has opened meanwhile |
//! | `a_close_finds_a_waiter_for_a_free_key_in_the_index` | the index of keys by shard | the index is read without a wait for the locks of queues; a lone mark does not note its key |
//! | `a_close_finds_the_first_lock_of_a_space` | the regions of spaces | the region is added after the gate is read |
//! | `a_change_is_in_a_cut_or_noted_for_the_next` | notes against cuts (rule O) | a cut does not raise the bucket's version, or does not look again afterwards (in 20,000 runs); it drops the last note of a ring |
//! | `a_hand_over_is_in_a_cut_or_noted_for_the_next` | the same with a queue | the key is noted before its queue is locked |
//! | `a_heartbeat_is_in_a_cut_or_noted_for_the_next` | the same with a session | a cut reads the deadline before the session's book |
//! | `a_durable_lock_outlives_the_close_of_its_shard` | a wait for a commit, against a close | the journal learns of the close after the leases have ended (in 20,000 runs) |
//! | `no_cut_falls_between_a_range_and_its_upgrade` | a cut of a space | its notes are taken before the space is locked |

mod blocks;
mod capacity;
mod deferred;
mod endings;
mod forwarding;
mod freezes;
mod hand_over;
mod indexed;
mod journals;
mod lanes;
mod late;
mod light;
mod modes;
mod names;
mod queries;
mod ranges;
mod resizes;
mod terms;
mod together;
mod transactions;

use std::future::Future;
use std::io::Write;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64 as Plain, Ordering as PlainOrdering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use shuttle::rand::{Rng, thread_rng};
use shuttle::scheduler::{PctScheduler, RandomScheduler};
use shuttle::thread::{self, JoinHandle};
use shuttle::{Config, Runner};

use super::thread_state::ThreadState;
use super::{Engine, Options};
use crate::engine::driver::Driver;
use crate::engine::ticks::Timeline;
use crate::error::AcquireError;
use crate::sync::Arc;
use crate::types::Key;
use crate::{Acquire, Clock, FencingToken, Lease, LockManager, ManualClock, Timestamp};

const TICK: Duration = Duration::from_millis(1);
/// Longer than any model runs.
const LONG: Duration = Duration::from_secs(1);
/// The key that the models are about.
const KEY: u64 = 1;
/// Another key.
const OTHER: u64 = 2;

/// The depth for PCT: the number of preemptions in a run, plus one.
const PCT_DEPTH: usize = 4;

/// Runs a model under both schedulers, and prints how often.
fn check(model: impl Fn() + Copy + Send + Sync + 'static) {
    let iterations = std::env::var("TENURE_SHUTTLE_ITERATIONS")
        .map_or(8_000, |number| number.parse().expect("a number"));
    let mut config = Config::new();
    config.stack_size = 1 << 18;
    // Shuttle warns that it assumes sequential consistency.
    config.silence_warnings = true;
    let begun = Instant::now();
    let random = Runner::new(RandomScheduler::new(iterations), config.clone()).run(model);
    let between = Instant::now();
    let pct = Runner::new(PctScheduler::new(PCT_DEPTH, iterations), config).run(model);
    let thread = std::thread::current();
    let line = format!(
        "{}: {random} schedules at random ({:.1} s), {pct} by PCT ({:.1} s)\n",
        thread.name().unwrap_or("a model"),
        (between - begun).as_secs_f64(),
        between.elapsed().as_secs_f64()
    );
    // Not with `eprintln!`: the test harness captures its lines.
    let _ = std::io::stderr().write_all(line.as_bytes());
}

/// A manager, with what a model needs besides.
struct World {
    locks: LockManager,
    engine: Arc<Engine>,
    clock: ManualClock,
    visits: Arc<Visits>,
}

/// Records which holder is at work under the key's lease. These are plain atomics: shuttle does not switch
/// threads at them, so each check belongs to the step before it.
#[derive(Default)]
struct Visits {
    inside: Plain,
    highest: Plain,
}

impl Visits {
    /// The work of a holder, between its grant and its release. No other holder may be inside (I1), and no
    /// holder with a higher token may have been (I2).
    fn work(&self, lease: &Lease<'_>) {
        let token = lease.token().get();
        let other = self.inside.swap(token, PlainOrdering::SeqCst);
        assert_eq!(other, 0, "I1: token {other} is at work, and so is {token}");
        let before = self.highest.swap(token, PlainOrdering::SeqCst);
        assert!(before < token, "I2: token {token} after {before}");
        assert!(lease.is_live(), "I3: the lease of token {token} is over");
        let inside = self.inside.swap(0, PlainOrdering::SeqCst);
        assert_eq!(inside, token, "I1: token {inside} has come in");
    }

    /// The same under the lease of another key, which has tokens of its own.
    fn work_beside(&self, lease: Lease<'_>) {
        let other = self.inside.swap(u64::MAX, PlainOrdering::SeqCst);
        assert_eq!(other, 0, "token {other} is at work, and another key's");
        assert!(lease.is_live(), "I3: the other key's lease is over");
        self.inside.store(0, PlainOrdering::SeqCst);
        assert_eq!(
            lease.release(),
            Ok(()),
            "I3: the other key's lease ended early"
        );
    }

    /// Works and releases. Returns the token, which tells the order of the holders.
    fn visit(&self, lease: Lease<'_>) -> FencingToken {
        self.work(&lease);
        let token = lease.token();
        assert_eq!(lease.release(), Ok(()), "I3: the lease ended early");
        token
    }
}

impl World {
    /// With a table that keeps its size, or with one that the first grant of each thread makes grow.
    fn new() -> Arc<Self> {
        Self::with(either(64, 1), None, false)
    }

    /// The same with a driver. Its sleeps end only when it is woken; see [`pass`](Self::pass).
    fn driven() -> Arc<Self> {
        Self::with(either(64, 1), None, true)
    }

    fn with(buckets: usize, max_leases: Option<usize>, drives: bool) -> Arc<Self> {
        let clock = ManualClock::new();
        Self::by(Arc::new(clock.clone()), clock, buckets, max_leases, drives)
    }

    /// The same with `source` as the manager's clock. It shows the time of `clock`.
    fn by(
        source: Arc<dyn Clock>,
        clock: ManualClock,
        buckets: usize,
        max_leases: Option<usize>,
        drives: bool,
    ) -> Arc<Self> {
        let time = Timeline::new(
            source,
            TICK.as_nanos() as u64,
            Duration::from_nanos(1),
            LONG,
        );
        let options = Options {
            max_leases,
            ..Options::plain(time, buckets)
        };
        let engine = Engine::new(options).expect("memory");
        let driver = drives.then(|| Driver::spawn(&engine, "driver".to_owned()).expect("a thread"));
        let locks = LockManager::assemble(Arc::clone(&engine));
        locks.driven_by(driver, None);
        Arc::new(Self {
            locks,
            engine,
            clock,
            visits: Arc::default(),
        })
    }

    /// Without a driver, and with these options. Its clock stands at zero.
    fn of(options: impl FnOnce(Options) -> Options) -> Arc<Self> {
        let clock = ManualClock::new();
        let (tick, shortest) = (TICK.as_nanos() as u64, Duration::from_nanos(1));
        let time = Timeline::new(Arc::new(clock.clone()), tick, shortest, LONG);
        let engine = Engine::new(options(Options::plain(time, either(4, 1)))).expect("memory");
        Arc::new(Self {
            locks: LockManager::assemble(Arc::clone(&engine)),
            engine,
            clock,
            visits: Arc::default(),
        })
    }

    /// A lease of the free key. At random, a lease of another key stands before it in its bucket: then the
    /// release can't unlink it at once, but has to kill it first.
    fn hold(&self, ttl: Duration) -> (Lease<'static>, Option<Lease<'static>>) {
        let lease = |key, ttl| {
            let lease = self.locks.try_acquire(key, 1, ttl);
            lease.expect("the key is free").into_owned()
        };
        let held = lease(KEY, ttl);
        let above = toss().then(|| lease(self.neighbour(), LONG));
        (held, above)
    }

    /// A key in the same bucket.
    fn neighbour(&self) -> u64 {
        let mask = self.engine.table_size().0 as u64 - 1;
        let bucket = |key: u64| self.engine.table.hash(Key::from_raw(key.into())) & mask;
        let mut others = OTHER + 1..;
        others
            .find(|&key| bucket(key) == bucket(KEY))
            .expect("one of many")
    }

    /// Acquisitions of the key that wait, in this order.
    fn queue<const N: usize>(&self, ttl: Duration) -> [Pin<Box<Acquire<'static>>>; N] {
        std::array::from_fn(|index| {
            let acquire = self.locks.acquire(KEY, 10 + index as u64, ttl);
            let mut acquire = Box::pin(acquire.into_owned());
            assert!(poll(&mut acquire).is_none(), "the key is held");
            acquire
        })
    }

    fn spawn<R: Send + 'static>(
        self: &Arc<Self>,
        body: impl FnOnce(&Self) -> R + Send + 'static,
    ) -> JoinHandle<R> {
        let world = Arc::clone(self);
        thread::spawn(move || body(&world))
    }

    /// Waits in the queue as a blocked thread, and works under the lease.
    fn wait(&self, owner: u64) -> FencingToken {
        let lease = self.locks.acquire(KEY, owner, LONG).wait();
        self.visits
            .visit(lease.expect("every waiter is granted the lease"))
    }

    /// Goes on waiting as a task, and works under the lease.
    fn go_on(&self, acquire: Pin<Box<Acquire<'static>>>) -> FencingToken {
        let lease = shuttle::future::block_on(acquire);
        self.visits
            .visit(lease.expect("every waiter is granted the lease"))
    }

    /// Works under the lease if the key is free.
    fn pass_by(&self, owner: u64) {
        match self.locks.try_acquire(KEY, owner, LONG) {
            Ok(lease) => _ = self.visits.visit(lease),
            Err(AcquireError::Held { .. }) => {}
            Err(other) => panic!("{other:?}"),
        }
    }

    fn clock_reads(&self) -> Timestamp {
        self.clock.now()
    }

    /// Lets time pass for a driver that sleeps.
    fn pass(&self, by: Duration) {
        self.clock.advance(by);
        self.engine.timers.wake_driver();
    }

    /// Checks what has to hold when every thread is done and every lease released: nothing is left of them,
    /// and the key is free.
    fn settle(&self) {
        self.assert_no_ghost();
        let lease = self.locks.try_acquire(KEY, 99, LONG);
        self.visits.visit(lease.expect("the key is free"));
        assert_eq!(self.locks.len(), 0);
    }

    fn assert_no_ghost(&self) {
        // A driver may have ended a lease and not have counted it yet, although others have had the key
        // since.
        for _ in 0..1_000 {
            if self.locks.len() == 0 {
                break;
            }
            thread::yield_now();
        }
        assert_eq!(self.locks.waiting(), 0, "a waiter is left");
        assert_eq!(self.locks.len(), 0, "a lease is left");
        self.assert_unmarked();
    }

    /// Checks that the key has no queue, and no mark.
    fn assert_unmarked(&self) {
        let key = Key::from_raw(KEY.into());
        let hash = self.engine.table.hash(key);
        assert!(
            self.engine
                .queues
                .stripes()
                .all(|stripe| stripe.lock().get(key).is_none())
        );
        let has_mark = |thread: &mut ThreadState| self.engine.table.has_mark(thread, key, hash);
        let marked = self.engine.with(self.engine.time.now(), has_mark);
        assert!(!marked, "a mark without a queue is left");
    }
}

fn at(after: Duration) -> Timestamp {
    Timestamp::ZERO.saturating_add(after)
}

fn toss() -> bool {
    thread_rng().gen_range(0..2) == 0
}

fn either<T>(one: T, other: T) -> T {
    if toss() { one } else { other }
}

/// Polls once, with a waker that does nothing.
fn poll<'m>(acquire: &mut Pin<Box<Acquire<'m>>>) -> Option<Result<Lease<'m>, AcquireError>> {
    let mut context = Context::from_waker(Waker::noop());
    match acquire.as_mut().poll(&mut context) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    }
}

fn join<R>(thread: JoinHandle<R>) -> R {
    thread.join().expect("a panic ends the whole run")
}
