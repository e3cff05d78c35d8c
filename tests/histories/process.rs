//! One process of a run: what it may do, and the record of what it did.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use tenure::{
    AcquireError, Clock, FencingToken, HashSeed, Holder, Key, Lease, LockManager, Mode,
    ReleaseError, RenewError, Session, ToKey, ValidateError,
};
use tenure_test_support::lock_modes::covers;

use crate::history::{
    Acquire, Answer, Ask, Blocker, By, Everyone, FOREVER, GuardId, Op, Seen, Upgrade, View,
};

/// What processes choose from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    Try,
    Wait,
    /// All keys of the round.
    Many,
    /// A grant whose answer the process does not hear.
    Lost,
    Renew,
    Release,
    Drop,
    Upgrade,
    Downgrade,
    /// Gives up a guard, and keeps its lease.
    Detach,
    KeepAlive,
    Close,
    /// By the token that was published last, or by one that was held before.
    ByToken,
    Holder,
    /// Lists all holders and waiters of a key.
    Scan,
    Revoke,
    Rest,
}

/// What acquisitions ask for beside a TTL, now and then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseOptions {
    None,
    /// Lock-delays and minimum holds.
    Delays,
    /// The same, and to be renewed by the manager up to a limit.
    All,
}

/// What a run is made of.
#[derive(Clone, Debug)]
pub(crate) struct Menu {
    /// With weights.
    pub(crate) choices: &'static [(u32, Choice)],
    pub(crate) modes: &'static [Mode],
    /// Acquisitions enter what their owner holds.
    pub(crate) reentrant: bool,
    /// So many processes are one owner.
    pub(crate) processes_per_owner: usize,
    pub(crate) in_sessions: bool,
    pub(crate) options: LeaseOptions,
    pub(crate) steps: usize,
    pub(crate) keys: u64,
}

/// How long things take, in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) ttl: (u64, u64),
    /// How long a process waits in real time.
    pub(crate) timeout: (u64, u64),
    pub(crate) rest: (u64, u64),
    /// For how long a key is delayed.
    pub(crate) delay: (u64, u64),
}

/// What all processes of a run share.
pub(crate) struct Shared {
    pub(crate) manager: LockManager,
    pub(crate) clock: Box<dyn Clock>,
    /// Where the run is.
    pub(crate) point: AtomicU64,
    /// The token that was published last, by key of the round.
    pub(crate) board: Vec<AtomicU64>,
    pub(crate) pace: Pace,
    pub(crate) menu: Menu,
    pub(crate) seed: u64,
}

impl Shared {
    pub(crate) fn clear_board(&self) {
        for slot in &self.board {
            slot.store(0, Ordering::Release);
        }
    }

    fn point(&self) -> u64 {
        self.point.fetch_add(1, Ordering::SeqCst)
    }

    fn behind(&self) -> u64 {
        self.manager.now().as_nanos()
    }

    /// The freshest reading of the clock after a return, and then the point of that return.
    fn end(&self) -> (u64, u64) {
        // The thread that turns the wheel reads a coarse clock more precisely than others do.
        let now = self.manager.now().max(self.clock.precise_now());
        (now.as_nanos(), self.point())
    }
}

struct Guard<'m> {
    key: u64,
    /// Of the operation that was granted it.
    id: u32,
    lease: Lease<'m>,
}

impl Guard<'_> {
    fn name(&self) -> (u64, GuardId) {
        let (token, id) = (self.lease.token().get(), self.id);
        (self.key, GuardId { token, id })
    }
}

/// A call that has not returned.
#[derive(Clone, Copy)]
struct Call {
    ask: Ask,
    point: u64,
    lo: u64,
}

pub(crate) struct Process<'m> {
    number: usize,
    owner: u64,
    shared: &'m Shared,
    rng: Rng,
    guards: Vec<Guard<'m>>,
    /// Of leases that it has held.
    old: Vec<(u64, u64)>,
    session: Option<(u32, Session<'m>)>,
    /// The lock-delay of what is acquired in it.
    session_delay: u64,
    sessions: u32,
    round: u64,
    ops: Vec<Op>,
}

/// A key that it takes time to tell. Operations by token read the clock before that, and act after
/// it: so what they have read is old by then, as if the thread had been interrupted.
struct Slow(u64);

impl ToKey for Slow {
    fn to_key(&self, seed: &HashSeed) -> Key {
        match fastrand::u8(..) {
            0..24 => thread::sleep(Duration::from_micros(fastrand::u64(10..200))),
            24..60 => thread::yield_now(),
            _ => {}
        }
        self.0.to_key(seed)
    }
}

fn nanos(nanos: u64) -> Duration {
    Duration::from_nanos(nanos)
}

fn fencing(value: u64) -> FencingToken {
    FencingToken::new(value).expect("it was granted")
}

fn seen(holder: &Holder) -> Seen {
    Seen {
        token: holder.token.get(),
        owner: holder.owner.0,
        mode: holder.mode,
        from: holder.deadline.as_nanos(),
        till: holder.deadline.as_nanos(),
    }
}

fn denied(error: &AcquireError) -> Answer {
    match error {
        AcquireError::Held {
            owner,
            token,
            remaining,
            ..
        } => Answer::Held(Blocker {
            owner: owner.0,
            token: token.get(),
            remaining: remaining.as_nanos() as u64,
        }),
        AcquireError::Delayed { remaining } => Answer::Delayed {
            remaining: remaining.as_nanos() as u64,
        },
        AcquireError::SessionOver => Answer::SessionOver,
        AcquireError::Lapsed { .. } => Answer::Lapsed,
        AcquireError::Deadlock { .. } => Answer::Deadlock,
        AcquireError::TimedOut => Answer::GaveUp,
        error => panic!("nothing here brings about {error:?}"),
    }
}

fn renewed(result: Result<tenure::Timestamp, RenewError>) -> Answer {
    match result {
        Ok(deadline) => Answer::Renewed(deadline.as_nanos()),
        Err(RenewError::Expired { .. }) => Answer::Over,
        Err(RenewError::NeverGranted { .. }) => Answer::NeverGranted,
        Err(error) => panic!("nothing here brings about {error:?}"),
    }
}

fn released(result: Result<(), ReleaseError>) -> Answer {
    match result {
        Ok(()) => Answer::Done,
        Err(ReleaseError::Expired { .. }) => Answer::Over,
        Err(ReleaseError::NeverGranted { .. }) => Answer::NeverGranted,
        Err(error) => panic!("nothing here brings about {error:?}"),
    }
}

impl<'m> Process<'m> {
    pub(crate) fn new(number: usize, shared: &'m Shared) -> Self {
        Self {
            number,
            owner: 1 + (number / shared.menu.processes_per_owner) as u64,
            shared,
            rng: Rng::with_seed(shared.seed << 8 | number as u64),
            guards: vec![],
            old: vec![],
            session: None,
            session_delay: 0,
            sessions: 0,
            round: 0,
            ops: vec![],
        }
    }

    pub(crate) fn into_ops(self) -> Vec<Op> {
        self.ops
    }

    fn call(&self, ask: Ask) -> Call {
        Call {
            ask,
            point: self.shared.point(),
            lo: self.shared.behind(),
        }
    }

    /// The operation has returned, just now.
    fn returned(&mut self, key: u64, call: Call, answer: Answer) -> &mut Op {
        self.record(key, call, answer, self.shared.end())
    }

    /// That of the operation which is recorded next.
    fn next_id(&self) -> u32 {
        u32::try_from(self.ops.len()).expect("a run is short") << 6 | self.number as u32
    }

    fn record(&mut self, key: u64, call: Call, answer: Answer, (hi, ret): (u64, u64)) -> &mut Op {
        let lost = answer == Answer::Lost;
        let id = self.next_id();
        self.ops.push(Op {
            process: self.number,
            key,
            id,
            ask: call.ask,
            answer,
            call: call.point,
            queued: None,
            dropped: None,
            ret: if lost { FOREVER } else { ret },
            lo: call.lo,
            hi,
            cut: false,
        });
        self.ops.last_mut().expect("one was added")
    }

    fn between(&mut self, (least, most): (u64, u64)) -> u64 {
        self.rng.u64(least..=most)
    }

    fn key(&mut self) -> u64 {
        let keys = self.shared.menu.keys;
        self.round * keys + self.rng.u64(0..keys)
    }

    fn keys(&self) -> std::ops::Range<u64> {
        let keys = self.shared.menu.keys;
        self.round * keys..(self.round + 1) * keys
    }

    fn board(&self, key: u64) -> &'m AtomicU64 {
        &self.shared.board[(key % self.shared.menu.keys) as usize]
    }

    /// One round, on a thread that it may block.
    pub(crate) fn round_on_thread(&mut self, round: u64) {
        self.begin(round);
        for _ in 0..self.shared.menu.steps {
            match self.choose() {
                Choice::Wait => self.wait_blocking(),
                Choice::Rest => {
                    let rest = self.between(self.shared.pace.rest);
                    thread::sleep(nanos(rest));
                }
                choice => self.step(choice),
            }
            if self.rng.u8(..) < 40 {
                thread::yield_now();
            }
        }
        self.finish();
    }

    /// One round, as a task.
    pub(crate) async fn round_as_task(&mut self, round: u64) {
        self.begin(round);
        for _ in 0..self.shared.menu.steps {
            match self.choose() {
                Choice::Wait => self.wait_as_task().await,
                Choice::Rest => {
                    let rest = self.between(self.shared.pace.rest);
                    tokio::time::sleep(nanos(rest)).await;
                }
                choice => self.step(choice),
            }
            if self.rng.u8(..) < 80 {
                tokio::task::yield_now().await;
            }
        }
        self.finish();
    }

    fn begin(&mut self, round: u64) {
        self.round = round;
        self.old.clear();
        self.open();
    }

    /// Gives back what it holds.
    fn finish(&mut self) {
        while !self.guards.is_empty() {
            let how = [Choice::Release, Choice::Drop][self.rng.usize(..2)];
            self.part(how);
        }
        self.close();
    }

    fn choose(&mut self) -> Choice {
        let choices = self.shared.menu.choices;
        let mut at = self.rng.u32(0..choices.iter().map(|choice| choice.0).sum());
        for &(weight, choice) in choices {
            if at < weight {
                return choice;
            }
            at -= weight;
        }
        unreachable!("it is below the sum")
    }

    fn step(&mut self, choice: Choice) {
        match choice {
            Choice::Try => self.try_acquire(),
            Choice::Many => self.acquire_all(),
            Choice::Lost => self.lose(),
            Choice::Renew => self.renew(),
            Choice::Release | Choice::Drop | Choice::Detach => self.part(choice),
            Choice::Upgrade => self.upgrade(),
            Choice::Downgrade => self.downgrade(),
            Choice::KeepAlive => self.keep_alive(),
            Choice::Close => {
                self.close();
                self.open();
            }
            Choice::ByToken => self.by_token(),
            Choice::Holder => self.holder(),
            Choice::Scan => self.scan(),
            Choice::Revoke => self.revoke(),
            Choice::Wait | Choice::Rest => unreachable!("these are the executor's"),
        }
    }

    /// What it asks for next, and the same as a future.
    fn request(&mut self, key: u64, waits: bool) -> (Acquire, tenure::Acquire<'m>) {
        let shared = self.shared;
        let ttl = self.between(shared.pace.ttl);
        let mode = *self.rng.choice(shared.menu.modes).expect("there is one");
        let in_session = self.rng.u8(..) < 200;
        let session = self.session.as_ref().filter(|_| in_session);
        let mut acquire = match session {
            Some((_, session)) => session.acquire(key),
            None => shared.manager.acquire(key, self.owner, nanos(ttl)),
        };
        let session = session.map(|session| session.0);
        acquire = match mode {
            Mode::Exclusive => acquire,
            Mode::Shared => acquire.shared(),
            Mode::Permit { of } => acquire.permit(of),
            intention => acquire.mode(intention),
        };
        let request = Acquire {
            owner: self.owner,
            ttl,
            mode,
            reentrant: shared.menu.reentrant && self.rng.u8(..) < 200,
            session,
            waits,
            one_of_many: false,
            lock_delay: if session.is_some() {
                self.session_delay
            } else {
                self.delay()
            },
            min_hold: self.delay(),
            limit: self.limit(),
        };
        if request.reentrant {
            acquire = acquire.reentrant();
        }
        if request.lock_delay > 0 && request.session.is_none() {
            acquire = acquire.lock_delay(nanos(request.lock_delay));
        }
        if request.min_hold > 0 {
            acquire = acquire.min_hold(nanos(request.min_hold));
        }
        if request.limit > 0 {
            acquire = acquire.auto_renew(nanos(request.limit));
        }
        (request, acquire)
    }

    /// For how long a key is delayed, if it is.
    fn delay(&mut self) -> u64 {
        if self.shared.menu.options != LeaseOptions::None && self.rng.u8(..) < 120 {
            self.between(self.shared.pace.delay)
        } else {
            0
        }
    }

    /// For how long the manager renews a lease, if it does.
    fn limit(&mut self) -> u64 {
        if self.shared.menu.options == LeaseOptions::All && self.rng.u8(..) < 60 {
            self.between(self.shared.pace.ttl)
        } else {
            0
        }
    }

    fn granted(
        &mut self,
        key: u64,
        call: Call,
        result: Result<Lease<'m>, AcquireError>,
    ) -> &mut Op {
        // Read before the end is noted: another process may know the token and renew the lease,
        // which moves the deadline.
        let told = result.as_ref().map(|lease| lease.deadline().as_nanos());
        let end = self.shared.end();
        let (Ok(lease), Ok(deadline)) = (&result, told) else {
            let answer = denied(&result.expect_err("it is one"));
            return self.record(key, call, answer, end);
        };
        let Ask::Acquire(request) = &call.ask else {
            unreachable!("acquisitions are granted")
        };
        let token = lease.token().get();
        let (mut from, mut till) = (deadline, deadline);
        if request.session.is_some() {
            (from, till) = (0, u64::MAX);
        } else if request.reentrant || request.limit > 0 || self.shared.menu.processes_per_owner > 1
        {
            // Others may know the lease already, and have prolonged it since. Or it has a longer
            // hold.
            from = call.lo.saturating_add(request.ttl);
        }
        self.board(key).store(token, Ordering::Release);
        let id = self.next_id();
        let guard = result.ok().map(|lease| Guard { key, id, lease });
        self.guards.extend(guard);
        let answer = Answer::Granted {
            token,
            least: from,
            most: till,
        };
        self.record(key, call, answer, end)
    }

    fn try_acquire(&mut self) {
        let key = self.key();
        let (request, acquire) = self.request(key, false);
        let (owner, ttl) = (request.owner, nanos(request.ttl));
        let has_options = request.lock_delay > 0 || request.min_hold > 0 || request.limit > 0;
        let special = request.reentrant || request.session.is_some() || has_options;
        let plain = request.mode == Mode::Exclusive && !special;
        let call = self.call(Ask::Acquire(request));
        let result = if plain {
            self.shared.manager.try_acquire(key, owner, ttl)
        } else {
            acquire.try_now()
        };
        self.granted(key, call, result);
    }

    fn wait_blocking(&mut self) {
        let key = self.key();
        let (request, acquire) = self.request(key, true);
        let timeout = nanos(self.between(self.shared.pace.timeout));
        let call = self.call(Ask::Acquire(request));
        let result = acquire.wait_timeout(timeout);
        self.granted(key, call, result);
    }

    async fn wait_as_task(&mut self) {
        let key = self.key();
        let (request, acquire) = self.request(key, true);
        let mut polls = self.rng.u32(0..6);
        let timeout = nanos(self.between(self.shared.pace.timeout));
        let by_time = self.rng.bool();
        let call = self.call(Ask::Acquire(request));
        let mut future = Box::pin(acquire);
        let first = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
        if let Poll::Ready(result) = first {
            self.granted(key, call, result);
            return;
        }
        // After the poll, which has put it there.
        let queued = self.shared.point();
        // It ends at a time, or after so many wake-ups of the task.
        let result = if by_time {
            tokio::time::timeout(timeout, future.as_mut()).await.ok()
        } else {
            poll_fn(|context| match Pin::new(&mut future).poll(context) {
                Poll::Ready(result) => Poll::Ready(Some(result)),
                Poll::Pending if polls == 0 => Poll::Ready(None),
                Poll::Pending => {
                    polls -= 1;
                    context.waker().wake_by_ref();
                    Poll::Pending
                }
            })
            .await
        };
        let op = if let Some(result) = result {
            self.granted(key, call, result)
        } else {
            let dropped = (self.shared.point(), self.shared.behind());
            drop(future);
            let op = self.returned(key, call, Answer::GaveUp);
            op.dropped = Some(dropped);
            op
        };
        op.queued = Some(queued);
    }

    /// All keys of the round at once; with a lease on all of them, rests or renews, and gives them
    /// back.
    fn acquire_all(&mut self) {
        let (shared, keys) = (self.shared, self.keys());
        let ttl = self.between(shared.pace.ttl);
        let timeout = nanos(self.between(shared.pace.timeout));
        let mut request = Acquire::exclusive(self.owner, ttl);
        (request.waits, request.one_of_many) = (true, true);
        let call = self.call(Ask::Acquire(request));
        let all = shared
            .manager
            .acquire_all(keys.clone(), self.owner, nanos(ttl));
        let result = all.wait_timeout(timeout);
        let end = shared.end();
        let Ok(all) = result else {
            let error = result.expect_err("it is one");
            for key in keys {
                self.record(key, call, denied(&error), end);
            }
            return;
        };
        let deadline = all.deadline().as_nanos();
        let mut held = vec![];
        for key in keys.clone() {
            let token = all.token(shared.manager.key(key)).expect("it has them all");
            held.push((token.get(), self.next_id()));
            let (token, least, most) = (token.get(), deadline, deadline);
            self.record(key, call, Answer::Granted { token, least, most }, end);
        }
        if self.rng.bool() {
            let rest = self.between(shared.pace.rest);
            thread::sleep(nanos(rest));
        } else {
            let call = self.call(Ask::Holder);
            let answer = renewed(all.renew(nanos(ttl)));
            let end = shared.end();
            for (key, &(token, id)) in keys.clone().zip(&held) {
                let by = By::Guard(id);
                let ask = Ask::Renew { token, ttl, by };
                self.record(key, Call { ask, ..call }, answer.clone(), end);
            }
        }
        let call = self.call(Ask::Holder);
        let answer = match all.release() {
            Ok(()) => Answer::Done,
            Err(_) => Answer::Over,
        };
        let end = shared.end();
        for (key, &(token, id)) in keys.zip(&held) {
            let by = By::Guard(id);
            let ask = Ask::Release { token, by };
            self.record(key, Call { ask, ..call }, answer.clone(), end);
        }
    }

    /// Asks, and goes away before the answer is there.
    fn lose(&mut self) {
        let (manager, key) = (&self.shared.manager, self.key());
        let ttl = self.between(self.shared.pace.ttl);
        let (token, by) = (self.board(key).load(Ordering::Acquire), By::Token);
        // A lease that it knows nothing of must not be there for it to enter again.
        let first = u8::from(self.shared.menu.reentrant);
        let choice = match (first, token) {
            (0, 0) => 0,
            (_, 0) => return,
            _ => self.rng.u8(first..3),
        };
        let call = self.call(match choice {
            0 => Ask::Acquire(Acquire::exclusive(self.owner, ttl)),
            1 => Ask::Renew { token, ttl, by },
            _ => Ask::Release { token, by },
        });
        let ttl = nanos(ttl);
        match choice {
            0 => _ = manager.try_acquire(key, self.owner, ttl).map(Lease::detach),
            1 => _ = manager.renew(Slow(key), fencing(token), ttl),
            _ => _ = manager.release(Slow(key), fencing(token)),
        }
        self.returned(key, call, Answer::Lost);
    }

    fn pick(&mut self) -> Option<usize> {
        (!self.guards.is_empty()).then(|| self.rng.usize(0..self.guards.len()))
    }

    fn renew(&mut self) {
        let ttl = self.between(self.shared.pace.ttl);
        let Some(at) = self.pick() else { return };
        let (key, guard) = self.guards[at].name();
        let (token, by) = (guard.token, By::Guard(guard.id));
        let call = self.call(Ask::Renew { token, ttl, by });
        match self.guards[at].lease.renew(nanos(ttl)) {
            // It lasts as long as its session.
            Err(RenewError::InSession { .. }) => {}
            result => _ = self.returned(key, call, renewed(result)),
        }
    }

    /// Releases, drops or detaches one of its guards.
    fn part(&mut self, how: Choice) {
        let Some(at) = self.pick() else { return };
        let (key, guard) = self.guards[at].name();
        let lease = self.guards.swap_remove(at).lease;
        let (token, by) = (guard.token, By::Guard(guard.id));
        self.old.push((key, token));
        let call = self.call(match how {
            Choice::Release => Ask::Release { token, by },
            Choice::Detach => Ask::Detach(guard),
            _ => Ask::Drop(guard),
        });
        let mut answer = Answer::Done;
        match how {
            Choice::Release => answer = released(lease.release()),
            Choice::Detach => _ = lease.detach(),
            _ => drop(lease),
        }
        self.returned(key, call, answer);
    }

    fn upgrade(&mut self) {
        let ttl = self.between(self.shared.pace.ttl);
        let timeout = self.between(self.shared.pace.timeout);
        let Some(at) = self.pick() else { return };
        let (key, guard) = self.guards[at].name();
        let from = self.guards[at].lease.mode();
        let is_permit = |mode| matches!(mode, Mode::Permit { .. });
        let stronger = |to: &&Mode| !covers(from, **to) && !is_permit(**to);
        let modes = self.shared.menu.modes.iter();
        let stronger: Vec<Mode> = modes.filter(stronger).copied().collect();
        let to = self.rng.choice(&stronger).filter(|_| !is_permit(from));
        let Some(&to) = to else { return };
        let call = self.call(Ask::Upgrade(Upgrade {
            guard,
            from,
            to,
            ttl,
        }));
        let lease = &mut self.guards[at].lease;
        let result = lease
            .upgrade_to(to, nanos(ttl))
            .wait_timeout(nanos(timeout));
        let end = self.shared.end();
        let (new, deadline) = (lease.token().get(), lease.deadline().as_nanos());
        let answer = match result {
            Err(error) if new == guard.token => denied(&error),
            // Or it has given up at the very moment when it was granted.
            _ => Answer::Granted {
                token: new,
                least: deadline,
                most: deadline,
            },
        };
        self.record(key, call, answer, end);
    }

    fn downgrade(&mut self) {
        let Some(at) = self.pick() else { return };
        let (key, guard) = self.guards[at].name();
        if matches!(self.guards[at].lease.mode(), Mode::Permit { .. }) {
            return;
        }
        let call = self.call(Ask::Downgrade(guard));
        let answer = match self.guards[at].lease.downgrade() {
            Ok(()) => Answer::Done,
            Err(error) => renewed(Err(error)),
        };
        self.returned(key, call, answer);
    }

    /// The session has to do with all keys of the round.
    fn record_for_all(&mut self, call: Call, answer: &Answer) {
        let end = self.shared.end();
        for key in self.keys() {
            self.record(key, call, answer.clone(), end);
        }
    }

    fn open(&mut self) {
        if !self.shared.menu.in_sessions {
            return;
        }
        self.sessions += 1;
        let session = self.sessions << 6 | self.number as u32;
        let ttl = self.between(self.shared.pace.ttl);
        let call = self.call(Ask::Open { session, ttl });
        let opened = self.shared.manager.session(self.owner, nanos(ttl));
        let opened = opened.expect("the TTL is in range");
        let answer = Answer::Renewed(opened.deadline().as_nanos());
        self.record_for_all(call, &answer);
        self.session_delay = self.delay();
        let opened = opened.lock_delay(nanos(self.session_delay));
        self.session = Some((session, opened));
    }

    fn keep_alive(&mut self) {
        let Some((session, opened)) = &self.session else {
            return;
        };
        let (session, ttl) = (*session, opened.ttl().as_nanos() as u64);
        let call = self.call(Ask::KeepAlive { session, ttl });
        let answer = match opened.keep_alive() {
            Ok(deadline) => Answer::Renewed(deadline.as_nanos()),
            Err(_) => Answer::Over,
        };
        self.record_for_all(call, &answer);
        if answer == Answer::Over {
            // It is over already, so that this says nothing.
            self.session = None;
            self.open();
        }
    }

    fn close(&mut self) {
        let Some((number, session)) = self.session.take() else {
            return;
        };
        let call = self.call(Ask::Close { session: number });
        let answer = match session.close() {
            Ok(()) => Answer::Done,
            Err(_) => Answer::Over,
        };
        self.record_for_all(call, &answer);
    }

    fn by_token(&mut self) {
        let (manager, key) = (&self.shared.manager, self.key());
        let (key, token) = match (self.rng.bool(), self.rng.choice(&self.old)) {
            (true, Some(&old)) => old,
            _ => (key, self.board(key).load(Ordering::Acquire)),
        };
        if token == 0 {
            return;
        }
        let (ttl, by) = (self.between(self.shared.pace.ttl), By::Token);
        let ask = match self.rng.u8(0..10) {
            0..4 => Ask::Renew { token, ttl, by },
            4..6 => Ask::Release { token, by },
            _ => Ask::Validate { token },
        };
        let call = self.call(ask);
        let answer = match ask {
            Ask::Renew { .. } => match manager.renew(Slow(key), fencing(token), nanos(ttl)) {
                Err(RenewError::InSession { .. }) => return,
                result => renewed(result),
            },
            Ask::Release { .. } => released(manager.release(Slow(key), fencing(token))),
            _ => match manager.validate(Slow(key), fencing(token)) {
                Ok(holder) => Answer::Found(seen(&holder)),
                Err(ValidateError::NeverGranted { .. }) => Answer::NeverGranted,
                Err(_) => Answer::Over,
            },
        };
        self.returned(key, call, answer);
    }

    fn holder(&mut self) {
        let key = self.key();
        let call = self.call(Ask::Holder);
        let holder = self.shared.manager.holder(Slow(key)).unwrap();
        let answer = holder
            .as_ref()
            .map(seen)
            .map_or(Answer::Over, Answer::Found);
        self.returned(key, call, answer);
    }

    fn scan(&mut self) {
        let manager = &self.shared.manager;
        let view = [View::Holders, View::Snapshot, View::Checkpoint][self.rng.usize(..3)];
        let call = self.call(Ask::Everyone(view));
        let lo = call.lo;
        let keys: Vec<u64> = self.keys().collect();
        let one = keys[self.rng.usize(0..keys.len())];
        let (mut snapshot, mut checkpoint, mut holders) = (vec![], None, vec![]);
        match view {
            View::Holders => holders = manager.holders(Slow(one)).unwrap(),
            View::Snapshot => snapshot = manager.snapshot(),
            View::Checkpoint => checkpoint = Some(manager.checkpoint()),
        }
        let end = self.shared.end();
        // The remaining time counts from a reading that is not known.
        let within = |left: Duration| {
            let left = left.as_nanos() as u64;
            (lo + left, end.0.saturating_add(left))
        };
        for number in keys {
            let key = manager.key(number);
            let everyone = if view == View::Holders {
                if number != one {
                    continue;
                }
                Everyone {
                    holders: std::mem::take(&mut holders).iter().map(seen).collect(),
                    waiters: None,
                    kept: None,
                    floor: None,
                }
            } else if let Some(checkpoint) = &checkpoint {
                let leases = checkpoint.leases().filter(|lease| lease.key == key);
                let mut kept = checkpoint.delayed().filter(|&(delayed, _)| delayed == key);
                let kept = kept.next().map_or(0, |(_, left)| {
                    checkpoint.now().as_nanos() + left.as_nanos() as u64
                });
                Everyone {
                    holders: leases.map(|lease| seen(&lease)).collect(),
                    waiters: None,
                    kept: Some((kept, kept)),
                    floor: Some(checkpoint.floor().map_or(0, FencingToken::get)),
                }
            } else {
                let found = snapshot.iter().find(|of_key| of_key.key == key);
                let holders = found.map_or(&[][..], |of_key| &of_key.holders);
                let holders = holders.iter().map(|holder| {
                    let (from, till) = within(holder.remaining);
                    Seen {
                        token: holder.token.get(),
                        owner: holder.owner.0,
                        mode: holder.mode,
                        from,
                        till,
                    }
                });
                let waiters = found.map_or(&[][..], |of_key| &of_key.waiters);
                let waiters = waiters.iter().filter(|waiter| !waiter.upgrades);
                Everyone {
                    holders: holders.collect(),
                    // That there are none is not checked: they may have come and gone while the
                    // table was read.
                    waiters: Some(waiters.map(|waiter| waiter.owner.0).collect())
                        .filter(|waiters: &Vec<u64>| !waiters.is_empty()),
                    kept: Some(
                        found
                            .and_then(|of_key| of_key.delayed)
                            .map_or((0, 0), within),
                    ),
                    floor: None,
                }
            };
            self.record(number, call, Answer::Everyone(everyone), end);
        }
    }

    fn revoke(&mut self) {
        let key = self.key();
        let call = self.call(Ask::Revoke);
        let revoked = self.shared.manager.revoke(Slow(key));
        let answer = revoked
            .as_ref()
            .map(seen)
            .map_or(Answer::Over, Answer::Found);
        self.returned(key, call, answer);
    }
}
