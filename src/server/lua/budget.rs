//! The limits of one run.
//!
//! **Time.** A hook checks the budget every few instructions, and every function written in Rust
//! checks it too. One instruction can take time in proportion to the script's data, as a comparison
//! of long strings does. So the period of the hook shrinks as the data grows.
//!
//! Libraries take or renew any number of locks in one script, and a renewal that is stopped loses
//! them all. So the time limit grows with the script's arguments, and with the longest reply of its
//! commands. An endless loop does not extend it.
//!
//! **Memory.** The allocator refuses to go over the limit while Lua code runs. With that limit set,
//! `mlua` wraps each of its operations in a protected call, which is slow. So the limit is lifted
//! while Rust code runs, and that code has to call [`RunBudget::reserve`] or [`RunBudget::check`]
//! as it allocates.
//!
//! **Stopping.** A stop is a Lua error, and the budget records it. Every function that catches
//! errors checks the budget, and so raises the error again.

use std::cell::Cell;
use std::time::{Duration, Instant};

use mlua::{Error, HookTriggers, Lua, Result, VmState};

use super::interface::ScriptLimits;

/// The most bytes in the reply of a script.
pub(super) const MAX_REPLY: usize = 64 << 20;

/// A script gets the time limit once for each so many arguments or elements.
const ITEMS_PER_LIMIT: u32 = 500;

/// Instructions between two checks, for a script with little data.
const PERIOD: u32 = 128;
/// The period for a script with the operator `..`, which can double the data every three
/// instructions.
const PERIOD_WITH_CONCAT: u32 = 16;
/// The period times the bytes of the script's data stays below this, as long as the period is above
/// one.
const BYTES_PER_PERIOD: usize = 32 << 20;
/// Reading the CPU time is a system call. So the start of a run is measured in wall time, for at
/// most this long.
const WALL_TIME: Duration = Duration::from_millis(1);

/// The start of the reason why a compilation was stopped. A syntax error starts with a position
/// instead.
pub(super) const COMPILATION_STOPPED: &str = "it needed more than";

/// Why a script was stopped.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stop {
    Time,
    Quantum,
    Memory,
    Reply,
    Host(&'static str),
}

pub(super) struct RunBudget {
    limits: ScriptLimits,
    /// Finds this budget, and checks it.
    hook: fn(&Lua) -> Result<()>,
    stop: Cell<Option<Stop>>,
    /// The time limit of this run.
    time: Cell<Duration>,
    /// The time after which it is preempted.
    pub(super) quantum: Cell<Option<Duration>>,
    started: Cell<Instant>,
    /// The time limit cannot be reached before this much wall time has passed.
    safe_until: Cell<Duration>,
    /// The CPU time of the thread when the wall time at the start was used up.
    cpu_started: Cell<Option<Duration>>,
    /// The most bytes that the Lua state may have.
    ceiling: Cell<usize>,
    /// The fewest bytes that the state has had in this run. The rest may be the script's data.
    floor: Cell<usize>,
    period: Cell<u32>,
    max_period: Cell<u32>,
}

impl RunBudget {
    pub(super) fn new(limits: ScriptLimits, hook: fn(&Lua) -> Result<()>) -> Self {
        Self {
            limits,
            hook,
            stop: Cell::new(None),
            time: Cell::new(limits.time),
            quantum: Cell::new(None),
            started: Cell::new(Instant::now()),
            safe_until: Cell::default(),
            cpu_started: Cell::new(None),
            ceiling: Cell::new(0),
            floor: Cell::new(0),
            period: Cell::new(0),
            max_period: Cell::new(PERIOD),
        }
    }

    /// Starts a run. The script's constants take at most `constants` bytes, and count as its data.
    pub(super) fn start(&self, lua: &Lua, constants: usize, has_concat: bool) -> Result<()> {
        let used = lua.used_memory();
        self.stop.set(None);
        self.time.set(self.limits.time);
        self.started.set(Instant::now());
        self.safe_until.set(self.wall_time());
        self.cpu_started.set(None);
        self.ceiling.set(used.saturating_add(self.limits.memory));
        self.floor.set(used.saturating_sub(constants));
        self.max_period.set(if has_concat {
            PERIOD_WITH_CONCAT
        } else {
            PERIOD
        });
        self.adapt_period(lua, used)
    }

    /// Extends the time limit for a script that works on that many arguments or elements.
    pub(super) fn expect_items(&self, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        if count > ITEMS_PER_LIMIT {
            let factor = count
                .div_ceil(ITEMS_PER_LIMIT)
                .min(self.limits.max_extension);
            let time = self.limits.time.saturating_mul(factor);
            self.time.set(self.time.get().max(time));
        }
    }

    fn wall_time(&self) -> Duration {
        WALL_TIME.min(self.limits.time / 2)
    }

    /// Fails if the script has to stop.
    pub(super) fn check(&self, lua: &Lua) -> Result<()> {
        self.reserve(lua, 0)
    }

    /// Fails if the script has to stop, or can't allocate `bytes` more.
    pub(super) fn reserve(&self, lua: &Lua, bytes: usize) -> Result<()> {
        if let Some(stop) = self.stop.get() {
            return Err(self.stop(stop));
        }
        let used = lua.used_memory();
        if used.saturating_add(bytes) > self.ceiling.get() {
            return Err(self.stop(Stop::Memory));
        }
        let elapsed = self.started.get().elapsed();
        if elapsed >= self.safe_until.get() {
            self.check_time_slow(elapsed)?;
        }
        self.adapt_period(lua, used)
    }

    /// Counts CPU time, so that a busy machine does not stop a short script.
    #[cold]
    fn check_time_slow(&self, elapsed: Duration) -> Result<()> {
        let spent = cpu_time().map_or(elapsed, |now| {
            let started = self.cpu_started.get().unwrap_or(now);
            self.cpu_started.set(Some(started));
            self.wall_time() + now.saturating_sub(started)
        });
        let Some(left) = self.time.get().checked_sub(spent) else {
            return Err(self.stop(Stop::Time));
        };
        let quantum = self.quantum.get().unwrap_or(Duration::MAX);
        let Some(left_of_quantum) = quantum.checked_sub(spent) else {
            return Err(self.stop(Stop::Quantum));
        };
        self.safe_until
            .set(elapsed.saturating_add(left.min(left_of_quantum)));
        Ok(())
    }

    fn adapt_period(&self, lua: &Lua, used: usize) -> Result<()> {
        self.floor.set(self.floor.get().min(used));
        let data = (used - self.floor.get() + 1).next_power_of_two();
        let period = (BYTES_PER_PERIOD >> data.ilog2()).max(1) as u32;
        let period = period.min(self.max_period.get());
        if self.period.replace(period) == period {
            return Ok(());
        }
        let triggers = HookTriggers::new().every_nth_instruction(period);
        let hook = self.hook;
        lua.set_global_hook(triggers, move |lua, _| {
            hook(lua).map(|()| VmState::Continue)
        })
    }

    /// Prepares for code that was compiled during the run.
    pub(super) fn expect_concat(&self) {
        let period = self.max_period.get().min(PERIOD_WITH_CONCAT);
        self.max_period.set(period);
    }

    /// Prepares for a coroutine. It keeps the period that it starts with, so that has to be the
    /// shortest.
    pub(super) fn expect_coroutine(&self) {
        self.max_period.set(1);
    }

    /// Makes the allocator enforce the memory limit. Lua code must not run without it.
    pub(super) fn enforce(&self, lua: &Lua) -> Result<()> {
        lua.set_memory_limit(self.ceiling.get()).map(drop)
    }

    /// Lifts the limit of the allocator, for Rust code.
    pub(super) fn lift(lua: &Lua) -> Result<()> {
        lua.set_memory_limit(0).map(drop)
    }

    /// Stops the script, and returns the error to raise. The first reason stays.
    #[cold]
    pub(super) fn stop(&self, stop: Stop) -> Error {
        self.stop.set(self.stop.get().or(Some(stop)));
        Error::runtime("the script was stopped")
    }

    pub(super) fn stopped(&self) -> Option<Stop> {
        self.stop.get()
    }

    /// By how many bytes the state has grown in this run.
    pub(super) fn growth(&self, used: usize) -> usize {
        used.saturating_sub(self.floor.get())
    }

    /// The error reply of a stopped run.
    pub(super) fn explain_run(&self, stop: Stop) -> String {
        let (reason, advice) = match stop {
            Stop::Host(text) => return text.to_owned(),
            Stop::Time | Stop::Quantum => (
                format!("it ran for more than {:?}", self.time.get()),
                "Make it do less, or raise --script-time-limit",
            ),
            Stop::Memory => (
                format!("it needed more than {} bytes of memory", self.limits.memory),
                "Make it use less, or raise --script-memory",
            ),
            Stop::Reply => (
                format!("its reply had more than {MAX_REPLY} bytes"),
                "Make it return less",
            ),
        };
        format!("ERR The script was stopped and had no effect: {reason}. {advice}.")
    }

    /// Why a compilation was stopped.
    pub(super) fn explain_compilation(&self, stop: Stop) -> String {
        let ScriptLimits { time, memory, .. } = self.limits;
        let (need, option) = match stop {
            Stop::Time => (format!("{time:?}"), "--script-time-limit"),
            _ => (format!("{memory} bytes of memory"), "--script-memory"),
        };
        format!("{COMPILATION_STOPPED} {need}. Make the script shorter, or raise {option}.")
    }
}

#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn cpu_time() -> Option<Duration> {
    use rustix::time::{ClockId, clock_gettime};
    clock_gettime(ClockId::ThreadCPUTime).try_into().ok()
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn cpu_time() -> Option<Duration> {
    None
}
