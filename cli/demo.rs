//! `tenure demo`: the paused holder, told twice by two real threads.
//!
//! A and B each add money to one account. A reads the balance, pauses for longer than its lease
//! lasts, and then writes what it computed before the pause. Meanwhile B has been granted the key
//! and has written. Only the pause is scripted. Each line comes from the thread that did what it
//! says, and the ending is judged by the balance of the account and by the results of the calls.
//!
//! ```text
//! account.rs    the interface of an account; memory.rs, sqlite.rs and postgres.rs implement it
//! args.rs       the options, which only the feature `cli` has
//! ```

mod account;
#[cfg(feature = "cli")]
mod args;
mod memory;
#[cfg(feature = "cli")]
mod postgres;
#[cfg(feature = "cli")]
mod sqlite;

use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anstyle::{AnsiColor, Style};
use tenure::resources::ResourceError;
use tenure::{AcquireError, FencingToken, LockManager, OwnerId, StaleToken};

use self::account::{Access, Account, Failure, KEY, OPENING_BALANCE};
#[cfg(feature = "cli")]
pub(crate) use self::args::Args;
#[cfg(feature = "cli")]
use self::args::Resource;

const A: OwnerId = OwnerId(1);
const B: OwnerId = OwnerId(2);
const A_ADDS: u64 = 10;
const B_ADDS: u64 = 25;
/// Long enough to follow the story as it is printed, and for a busy machine to schedule both
/// threads within it.
const TTL: Duration = Duration::from_millis(300);
/// A garbage collection, a swapped page or a stopped virtual machine can pause a process for as
/// long.
const PAUSE: Duration = Duration::from_millis(700);
const RETRY: Duration = Duration::from_millis(10);
/// No part of the story takes nearly that long. A thread that has waited for it gives up, with an
/// error.
const TIMEOUT: Duration = Duration::from_secs(10);

const PLAIN: Style = Style::new();
const BOLD: Style = Style::new().bold();
const DIM: Style = Style::new().dimmed();
const GOOD: Style = AnsiColor::Green.on_default();
const BAD: Style = AnsiColor::Red.on_default().bold();
const COLOUR_OF_A: Style = AnsiColor::Cyan.on_default();
const COLOUR_OF_B: Style = AnsiColor::Magenta.on_default();

/// One line of the timeline, with the time at which its thread wrote it.
struct Line {
    at: Instant,
    owner: OwnerId,
    style: Style,
    text: String,
}

/// A thread's access to the timeline.
#[derive(Clone)]
struct Log {
    owner: OwnerId,
    lines: Sender<Line>,
}

impl Log {
    fn write(&self, style: Style, text: impl Into<String>) {
        // The receiver is gone only if printing has failed, and that ends the story anyway.
        let _ = self.lines.send(Line {
            at: Instant::now(),
            owner: self.owner,
            style,
            text: text.into(),
        });
    }
}

/// A's state after its pause.
struct AfterPause {
    token: FencingToken,
    lease_was_live: bool,
    late_write: Result<(), StaleToken>,
}

/// Tells the story twice; `Ok(true)` if both endings are as they should be.
///
/// # Errors
///
/// The errors of writing to `out`, and of opening the account.
#[cfg(feature = "cli")]
pub(crate) fn run(args: &Args, out: &mut impl Write) -> io::Result<bool> {
    let database = args.database();
    let open = |fenced| -> Result<Box<dyn Account>, Failure> {
        Ok(match args.resource {
            Resource::Memory => memory::open(fenced),
            Resource::Sqlite => Box::new(sqlite::Database::create(fenced)?),
            Resource::Postgres => Box::new(postgres::Schema::create(&database, fenced)?),
        })
    };
    run_on(open, out)
}

/// Tells the story twice, of an account in memory; `Ok(true)` if both endings are as they should
/// be.
///
/// # Errors
///
/// The errors of writing to `out`.
#[cfg(not(feature = "cli"))]
pub(crate) fn run(out: &mut impl Write) -> io::Result<bool> {
    run_on(|fenced| Ok(memory::open(fenced)), out)
}

fn run_on(
    open: impl Fn(bool) -> Result<Box<dyn Account>, Failure>,
    out: &mut impl Write,
) -> io::Result<bool> {
    let open = |fenced| open(fenced).map_err(io::Error::other);
    let manager = LockManager::new();
    writeln!(
        out,
        "Two threads, A and B, add money to one account of {OPENING_BALANCE}. \
         Each takes a lease of {} ms on \"{KEY}\" first.",
        TTL.as_millis()
    )?;
    // The first account is closed before the second is opened: both have the same name in a
    // database.
    let lost = run_scenario(&manager, &*open(false)?, false, out)?;
    let saved = run_scenario(&manager, &*open(true)?, true, out)?;
    let good = lost && saved;
    writeln!(out)?;
    if good {
        writeln!(
            out,
            "{GOOD}The lease alone could not stop A, since A did not know that it had lost it.\n\
             The fencing token did: the resource compares two numbers, and the later grant wins.{GOOD:#}"
        )?;
    } else {
        writeln!(
            out,
            "{BAD}The story did not come out as it should: see above.{BAD:#}"
        )?;
    }
    Ok(good)
}

/// One run; `Ok(true)` if it ended as this kind of account should make it end.
fn run_scenario(
    manager: &LockManager,
    account: &dyn Account,
    fenced: bool,
    out: &mut impl Write,
) -> io::Result<bool> {
    let title = if fenced {
        "2. With fencing"
    } else {
        "1. Without fencing"
    };
    writeln!(out, "\n{BOLD}{title}{BOLD:#}")?;
    for line in account.statement().into_iter().flat_map(str::lines) {
        writeln!(out, "             {DIM}{line}{DIM:#}")?;
    }
    let (access_of_a, access_of_b) = match (account.access(), account.access()) {
        (Ok(a), Ok(b)) => (a, b),
        (Err(failure), _) | (_, Err(failure)) => return Err(io::Error::other(failure)),
    };
    let (lines, timeline) = mpsc::channel();
    let (a_holds, b_may_start) = mpsc::channel();
    let (b_is_done, a_may_wake) = mpsc::channel();
    let a = Log { owner: A, lines };
    let b = Log {
        owner: B,
        ..a.clone()
    };
    thread::scope(|scope| {
        let first = scope.spawn(move || run_a(manager, access_of_a, &a, &a_holds, &a_may_wake));
        let second = scope.spawn(move || run_b(manager, access_of_b, &b, &b_may_start, &b_is_done));
        print_timeline(&timeline, out)?;
        let (Ok(first), Ok(second)) = (first.join(), second.join()) else {
            writeln!(out, "{BAD}a thread of the story panicked{BAD:#}")?;
            return Ok(false);
        };
        match (first, second) {
            (Ok(after_pause), Ok(token_of_b)) => {
                let balance = account.balance().map_err(io::Error::other)?;
                judge(fenced, balance, &after_pause, token_of_b, out)
            }
            (Err(failure), _) | (_, Err(failure)) => {
                writeln!(out, "{BAD}the story stopped: {failure}{BAD:#}")?;
                Ok(false)
            }
        }
    })
}

/// A: reads, pauses past the end of its lease, and writes the balance that it computed before the
/// pause.
fn run_a(
    manager: &LockManager,
    mut account: Box<dyn Access>,
    log: &Log,
    a_holds: &Sender<()>,
    may_wake: &Receiver<()>,
) -> Result<AfterPause, Failure> {
    let lease = manager
        .try_acquire(KEY, A, TTL)
        .map_err(|refusal| format!("A was refused the free key: {refusal}"))?;
    let token = lease.token();
    log.write(PLAIN, format!("is granted the lease with token {token}"));
    let seen = account.read(token)?;
    let new = seen + A_ADDS;
    log.write(
        PLAIN,
        format!("reads {seen}, wants to add {A_ADDS}: will write {new}"),
    );
    log.write(DIM, format!("pauses for {} ms ...", PAUSE.as_millis()));
    a_holds.send(())?;
    thread::sleep(PAUSE);
    // On a machine so busy that B is not done yet, the pause simply lasts longer.
    may_wake
        .recv_timeout(TIMEOUT)
        .map_err(|_| "B never finished")?;
    let lease_was_live = lease.is_live();
    log.write(DIM, "wakes up, and does what it was about to do");
    let late_write = match account.write(token, new) {
        Ok(()) => Ok(()),
        Err(ResourceError::Stale(stale)) => Err(stale),
        Err(failure) => return Err(failure.into()),
    };
    match late_write {
        Ok(()) => log.write(BAD, format!("writes {new} with token {token}: accepted")),
        Err(StaleToken {
            presented, highest, ..
        }) => {
            log.write(
                GOOD,
                format!("writes {new}: REJECTED, token {presented} is older than {highest}"),
            );
            drop(lease);
            start_over(manager, &mut *account, log)?;
        }
    }
    Ok(AfterPause {
        token,
        lease_was_live,
        late_write,
    })
}

/// After the rejection, A acquires, reads and writes again.
fn start_over(manager: &LockManager, account: &mut dyn Access, log: &Log) -> Result<(), Failure> {
    let lease = manager
        .try_acquire(KEY, A, TTL)
        .map_err(|refusal| format!("A was refused the free key: {refusal}"))?;
    let token = lease.token();
    let seen = account.read(token)?;
    let new = seen + A_ADDS;
    account.write(token, new)?;
    log.write(
        GOOD,
        format!("starts over with token {token}: reads {seen}, writes {new}: accepted"),
    );
    Ok(())
}

/// B: waits for the key, reads, writes and releases. Returns the token of its lease.
fn run_b(
    manager: &LockManager,
    mut account: Box<dyn Access>,
    log: &Log,
    may_start: &Receiver<()>,
    b_is_done: &Sender<()>,
) -> Result<FencingToken, Failure> {
    may_start
        .recv_timeout(TIMEOUT)
        .map_err(|_| "A never got its lease")?;
    let asked = Instant::now();
    let mut logged = false;
    let lease = loop {
        match manager.try_acquire(KEY, B, TTL) {
            Ok(lease) => break lease,
            Err(AcquireError::Held {
                token, remaining, ..
            }) if asked.elapsed() < TIMEOUT => {
                if !logged {
                    let left = remaining.as_millis();
                    log.write(
                        PLAIN,
                        format!("asks: held with token {token}, {left} ms left; keeps asking"),
                    );
                    logged = true;
                }
                thread::sleep(RETRY);
            }
            Err(refusal) => return Err(format!("B was not granted the key: {refusal}").into()),
        }
    };
    let token = lease.token();
    log.write(
        PLAIN,
        format!("A's lease has run out: B is granted the next one, with token {token}"),
    );
    let seen = account.read(token)?;
    let new = seen + B_ADDS;
    account.write(token, new)?;
    log.write(
        PLAIN,
        format!("reads {seen}, adds {B_ADDS}: writes {new} with token {token}: accepted"),
    );
    match lease.release() {
        Ok(()) => log.write(DIM, "releases the lease"),
        // On a very busy machine B is too slow as well. Its write was in time, or it was rejected.
        Err(over) => log.write(DIM, format!("can't release the lease: {over}")),
    }
    b_is_done.send(())?;
    Ok(token)
}

/// Prints each line as it comes, until both threads have ended.
fn print_timeline(timeline: &Receiver<Line>, out: &mut impl Write) -> io::Result<()> {
    let begin = Instant::now();
    loop {
        let line = match timeline.recv_timeout(2 * TIMEOUT) {
            Ok(line) => line,
            Err(RecvTimeoutError::Disconnected | RecvTimeoutError::Timeout) => return Ok(()),
        };
        let (name, indent, colour) = if line.owner == A {
            ("A", "", COLOUR_OF_A)
        } else {
            ("B", "    ", COLOUR_OF_B)
        };
        let at = line.at.saturating_duration_since(begin).as_millis();
        let Line { style, text, .. } = line;
        writeln!(
            out,
            "{DIM}{at:>5} ms{DIM:#}  {indent}{colour}{name}{colour:#} {style}{text}{style:#}"
        )?;
        out.flush()?;
    }
}

/// Compares the outcome with the one that this kind of account must have, and prints the verdict.
fn judge(
    fenced: bool,
    balance: u64,
    after_pause: &AfterPause,
    token_of_b: FencingToken,
    out: &mut impl Write,
) -> io::Result<bool> {
    let sum = OPENING_BALANCE + A_ADDS + B_ADDS;
    let AfterPause {
        token: token_of_a,
        lease_was_live,
        late_write,
    } = after_pause;
    let lease_was_over = !lease_was_live && token_of_b > *token_of_a;
    let (good, moral) = if fenced {
        (
            lease_was_over
                && balance == sum
                && matches!(late_write, Err(stale)
                    if stale.presented == *token_of_a && stale.highest == token_of_b),
            format!(
                "A's late write had token {token_of_a}, the account had seen {token_of_b}: \
                 rejected, and nothing was lost."
            ),
        )
    } else {
        (
            lease_was_over && late_write.is_ok() && balance == OPENING_BALANCE + A_ADDS,
            format!("B's {B_ADDS} are gone: A overwrote them with a balance it read before."),
        )
    };
    let style = if balance == sum { GOOD } else { BAD };
    writeln!(
        out,
        "          {style}balance {balance}, should be {sum}.{style:#} {moral}"
    )?;
    if !good {
        let over = if lease_was_over { "over" } else { "live" };
        writeln!(
            out,
            "{BAD}unexpected: A's lease was {over} when A woke up (tokens: A {token_of_a}, \
             B {token_of_b}), its late write returned {late_write:?}{BAD:#}"
        )?;
    }
    Ok(good)
}
