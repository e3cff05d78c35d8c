//! Holds the lock for as long as the command runs, and stops the command before the lock ends.
//!
//! While the command runs, this thread must not block. So it writes no message then: standard error
//! may be a full pipe.

use std::time::Duration;
use std::{io, thread};

use tenure::runtime::PrivateRuntime;
use tokio::time::timeout;

use super::args::Args;
use super::event::{Event, Exit, SIGINT, TICK};
use super::lock::{Lease, Lock, Refusal, Release};
#[cfg(not(unix))]
use super::portable::{Events, Job};
use super::report::{self, LOST, NESTED, SIGNALLED, UNAVAILABLE};
use super::schedule::{Schedule, now};
use super::tree::Tree;
#[cfg(unix)]
use super::unix::{Events, Job};
use crate::shell::client::FAILOVER_PERIOD;
use crate::shell::escape::Word;

/// The time for a release if the user wants to end, or the server is known to fail.
const QUICK_RELEASE: Duration = Duration::from_secs(1);
/// A process that survives `SIGKILL` for this long belongs to another user, or is stuck in the
/// kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const GONE: &str = "it has expired, or was deleted or replaced";

/// Returns the exit code. `listen` is called inside the runtime.
pub(super) fn run(args: &Args, listen: impl FnOnce() -> io::Result<Events>) -> io::Result<i32> {
    let mut lock = Lock::new(args)?;
    PrivateRuntime::without_threads()?.block_on(async {
        let mut events = listen()?;
        Ok(match acquire(args, &mut lock, &mut events).await {
            Ok(lease) => hold(args, &mut lock, &lease, &mut events).await,
            Err(code) => code,
        })
    })
}

/// The error is the exit code.
async fn acquire(args: &Args, lock: &mut Lock<'_>, events: &mut Events) -> Result<Lease, i32> {
    let name = Word(args.name.as_encoded_bytes());
    let code = loop {
        let acquired = tokio::select! {
            biased;
            code = interruption(events) => break code,
            acquired = lock.acquire() => acquired,
        };
        match acquired {
            Ok(lease) => {
                args.note(&format!("acquired {name} with token {}", lease.token));
                // The message may have blocked.
                if now() < lease.confirmed.get() + args.schedule().terminate_after() {
                    return Ok(lease);
                }
            }
            Err(Refusal::Busy) => {
                args.note(&format!("{name} is busy"));
                return Err(args.busy_exit_code.into());
            }
            Err(Refusal::Nested) => {
                report::print(&format!("{name} is held by an enclosing `tenure run`"));
                return Err(NESTED);
            }
            Err(Refusal::Failed(cause)) => {
                report::print(&format!("can't acquire {name}: {cause}"));
                break UNAVAILABLE;
            }
        }
    };
    lock.release(None, QUICK_RELEASE).await;
    Err(code)
}

/// Resolves with an exit code when the user no longer wants to wait.
async fn interruption(events: &mut Events) -> i32 {
    loop {
        match events.next().await {
            Event::Signal { number, .. } => return SIGNALLED + number,
            Event::Interrupt | Event::Orphaned => return SIGNALLED + SIGINT,
            Event::Child => {}
        }
    }
}

/// Runs the command, releases the lock, and returns the exit code.
async fn hold(args: &Args, lock: &mut Lock<'_>, lease: &Lease, events: &mut Events) -> i32 {
    let job = match Job::start(&args.command, lock.variables(lease)) {
        Ok(job) => job,
        Err(error) => {
            lock.release(None, QUICK_RELEASE).await;
            return report::not_started(&args.command[0], &error);
        }
    };
    let mut watch = Watch {
        args,
        schedule: args.schedule(),
        lease,
        job,
        tree: Tree::default(),
        kill_at: None,
        loss: None,
        is_asked_to_end: false,
        has_noted_background: false,
    };
    let exit = tokio::select! {
        biased;
        never = lock.keep(lease) => match never {},
        exit = watch.run(events) => exit,
    };
    let name = Word(args.name.as_encoded_bytes());
    let Some(exit) = exit else {
        report::print(&format!(
            "can't kill the command: it runs on without {name}"
        ));
        return LOST;
    };
    if let Some(cause) = watch.loss {
        lock.release(Some(lease), QUICK_RELEASE).await;
        report::print(&format!("lost {name}, and stopped the command: {cause}"));
        return LOST;
    }
    let limit = watch.schedule.ttl.clamp(QUICK_RELEASE, FAILOVER_PERIOD);
    match lock.release(Some(lease), limit).await {
        Release::Gone if now() < lease.confirmed.get() + watch.schedule.ttl => {
            report::print(&format!("lost {name} before the command ended: {GONE}"));
            return LOST;
        }
        // The command has ended in time. The lock may have expired during a slow release.
        Release::Done | Release::Gone => {}
        Release::Failed(cause) => {
            report::print(&format!("can't release {name}, so it will expire: {cause}"));
        }
    }
    exit.code
}

/// The command while it runs.
struct Watch<'a> {
    args: &'a Args,
    schedule: Schedule,
    lease: &'a Lease,
    job: Job,
    tree: Tree,
    /// Set once the processes have been sent `SIGTERM`.
    kill_at: Option<Duration>,
    /// Why the lock counts as lost. A later renewal does not undo that.
    loss: Option<String>,
    /// Background processes are stopped instead of awaited.
    is_asked_to_end: bool,
    has_noted_background: bool,
}

impl Watch<'_> {
    /// Resolves when all processes have ended; with `None` if some can't be killed.
    async fn run(&mut self, events: &mut Events) -> Option<Exit> {
        loop {
            // In this order: an exit counts as in time only if the lock is valid after it.
            let has_children = self.job.reap();
            self.check_lease();
            if let Some(exit) = self.job.exit() {
                let may_leave = self.args.leave_background && self.kill_at.is_none();
                if may_leave || !has_children && !self.tree.has_survivors() {
                    return Some(exit);
                }
                if exit.is_signalled || self.is_asked_to_end {
                    self.stop(now() + self.schedule.grace);
                } else if self.kill_at.is_none() {
                    self.note_background();
                }
            }
            if let Some(overdue) = self.kill_at.and_then(|at| now().checked_sub(at)) {
                self.job.kill();
                self.tree.kill();
                if overdue > KILL_TIMEOUT {
                    return None;
                }
            }
            if let Ok(event) = timeout(self.sleep_time(), events.next()).await {
                self.handle(&event);
            }
        }
    }

    fn terminate_at(&self) -> Duration {
        self.lease.confirmed.get() + self.schedule.terminate_after()
    }

    fn check_lease(&mut self) {
        if self.loss.is_some() {
            return;
        }
        let last_moment = self.lease.confirmed.get() + self.schedule.kill_after();
        if self.lease.is_gone.get() {
            self.loss = Some(GONE.to_owned());
            self.stop(last_moment.min(now() + self.schedule.grace_without_lock()));
        } else if now() >= self.terminate_at() {
            let failure = self.lease.failure.take();
            self.loss = Some(failure.unwrap_or_else(|| "no renewal in time".to_owned()));
            self.stop(last_moment);
        }
    }

    /// Sends `SIGTERM` once, and plans `SIGKILL` for `kill_at` at the latest.
    fn stop(&mut self, kill_at: Duration) {
        let now = now();
        if self.kill_at.is_none() && now < kill_at {
            self.tree.terminate();
        }
        // After a suspension, that time may be long past. `KILL_TIMEOUT` starts now.
        let kill_at = kill_at.max(now);
        self.kill_at = Some(self.kill_at.map_or(kill_at, |planned| planned.min(kill_at)));
    }

    fn sleep_time(&self) -> Duration {
        let times = [Some(self.terminate_at()), self.kill_at]
            .into_iter()
            .flatten();
        let ahead = times.map(|at| at.saturating_sub(now()));
        // A time that has passed is acted on in the next round, which has to come soon.
        ahead.fold(TICK, Duration::min).max(TICK / 20)
    }

    fn handle(&mut self, event: &Event) {
        match *event {
            Event::Signal {
                number,
                asks_to_end,
            } => {
                self.job.signal(number);
                self.is_asked_to_end |= asks_to_end;
            }
            // An interactive command handles Ctrl-C and goes on.
            Event::Interrupt => self.is_asked_to_end |= self.job.exit().is_some(),
            Event::Orphaned => self.stop(now() + self.schedule.grace_without_lock()),
            Event::Child => {}
        }
    }

    fn note_background(&mut self) {
        if !self.args.quiet && !std::mem::replace(&mut self.has_noted_background, true) {
            let text =
                "the command has exited: holding the lock until its background processes end";
            let _ = thread::Builder::new().spawn(|| report::print(text));
        }
    }
}
