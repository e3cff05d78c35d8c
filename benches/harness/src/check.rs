//! Checks that a contender is a lock table, before its speed means anything.

#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use crate::contender::Contender;
use crate::nodes::{SHARDS, TTL};

/// A call that takes longer is taken to wait forever.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The optional methods that a contender has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Abilities {
    /// It has [`Contender::renew`].
    pub renews: bool,
    /// It has [`Contender::transaction`].
    pub has_transactions: bool,
}

/// The result of a check, or the fault in plain words.
pub type Checked<T = ()> = Result<T, &'static str>;

/// Checks an empty table. `key` makes the key of a number.
pub fn check<K: ?Sized, B: Borrow<K> + Send + Sync + 'static>(
    table: impl Contender<K>,
    key: fn(u64) -> B,
) -> Checked<Abilities> {
    in_time(WAITS, move || all(&table, &[1, 2, 3].map(key)))
}

/// The slower checks, of a table that [`check`] has passed. Returns whether its leases expire.
pub(crate) fn check_leases(table: impl Contender) -> Checked<bool> {
    in_time(WAITS, move || {
        tells_keys_apart(&table)?;
        expires(&table)
    })
}

/// Runs a check on a thread of its own. `overdue` is the fault if it does not return.
pub fn in_time<T: Send + 'static>(
    overdue: &'static str,
    check: impl FnOnce() -> Checked<T> + Send + 'static,
) -> Checked<T> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(check()));
    match receiver.recv_timeout(TIMEOUT) {
        Ok(checked) => checked,
        Err(RecvTimeoutError::Disconnected) => Err("one of its methods has panicked"),
        Err(RecvTimeoutError::Timeout) => Err(overdue),
    }
}

fn all<K: ?Sized, B: Borrow<K> + Sync>(
    table: &impl Contender<K>,
    keys: &[B; 3],
) -> Checked<Abilities> {
    let [first, second, third] = keys.each_ref().map(B::borrow);
    excludes(table, first, second)?;
    excludes_threads(table, &keys[0])?;
    let abilities = Abilities {
        renews: renews(table, first)?,
        has_transactions: transacts(table, keys)?,
    };
    table.keep(grant(table, third, REFUSES_FREE)?);
    let fault = "`keep` frees the key, which has to stay held";
    ensure(is_held(table, third), fault)?;
    Ok(abilities)
}

const WAITS: &str =
    "a call does not return: `acquire` has to refuse a held key, and not wait for it";
const REFUSES_FREE: &str = "`acquire` refuses a key that nobody holds";
const TOKENS_FALL: &str = "its tokens do not rise: a later lease of a key needs a greater `token`";

fn ensure(holds: bool, fault: &'static str) -> Checked {
    holds.then_some(()).ok_or(fault)
}

fn grant<'t, K: ?Sized, C: Contender<K>>(
    table: &'t C,
    key: &K,
    fault: &'static str,
) -> Checked<C::Lease<'t>> {
    table.acquire(0, key, 1, TTL).map_err(|_| fault)
}

fn release<K: ?Sized, C: Contender<K>>(table: &C, lease: C::Lease<'_>) -> Checked {
    let fault = "`release` returns false for a live lease, or another call has taken its key";
    ensure(table.release(lease), fault)
}

/// Whether another owner is refused.
fn is_held<K: ?Sized>(table: &impl Contender<K>, key: &K) -> bool {
    let released = table
        .acquire(0, key, 2, TTL)
        .map(|lease| table.release(lease));
    released.is_err()
}

fn excludes<K: ?Sized, C: Contender<K>>(table: &C, key: &K, other: &K) -> Checked {
    let first = grant(table, key, REFUSES_FREE)?;
    ensure(is_held(table, key), "`acquire` grants a key that is held")?;
    let beside = grant(
        table,
        other,
        "`acquire` refuses a free key while another is held",
    )?;
    let token = C::token(&first);
    release(table, first)?;
    ensure(is_held(table, other), "`release` frees another key too")?;
    let second = grant(table, key, "a key is still refused after its `release`")?;
    let next = C::token(&second);
    ensure(next > token || (token, next) == (0, 0), TOKENS_FALL)?;
    release(table, second)?;
    release(table, beside)
}

/// Holds more keys than there are shards. They differ only at their end, and each call has its own
/// copy of a key.
fn tells_keys_apart<C: Contender>(table: &C) -> Checked {
    let key = |number: u32| format!("{number:040}").into_bytes();
    let hold = |number| {
        grant(
            table,
            &key(number)[..],
            "`acquire` refuses a key that differs from a held one only at its end",
        )
    };
    let leases = (1..=4 * SHARDS).map(hold).collect::<Checked<Vec<_>>>()?;
    let mut last = 0;
    for _ in 0..300 {
        let lease = hold(0)?;
        let token = C::token(&lease);
        ensure(token > last || (last, token) == (0, 0), TOKENS_FALL)?;
        last = token;
        release(table, lease)?;
    }
    let are_held = (1..=4 * SHARDS).all(|number| is_held(table, &key(number)[..]));
    ensure(
        are_held,
        "one of many held keys is granted again: it was freed with another, or its shard has changed",
    )?;
    let is_refused = table.acquire(0, &key(1), 1, TTL).is_err();
    ensure(
        is_refused,
        "`acquire` grants a held key to its own owner, which it has to refuse too",
    )?;
    leases
        .into_iter()
        .try_for_each(|lease| release(table, lease))
}

/// Lets two short leases reach their deadline, of which one is renewed.
fn expires<C: Contender>(table: &C) -> Checked<bool> {
    const SHORT: Duration = Duration::from_millis(200);
    let (key, renewed): (&[u8], &[u8]) = (b"expires", b"is renewed");
    let start = Instant::now();
    let short = |key| table.acquire(0, key, 1, SHORT).map_err(|_| REFUSES_FREE);
    let (stale, other) = (short(key)?, short(renewed)?);
    let renew = |key, lease, ttl| table.renew(0, key, C::token(lease), ttl);
    let is_renewed = renew(renewed, &other, TTL) == Some(true);
    renew(renewed, &other, SHORT);
    thread::sleep(SHORT / 10);
    // This thread may have been descheduled.
    ensure(
        is_held(table, key) || start.elapsed() > SHORT / 2,
        "a lease ends before its `ttl`",
    )?;
    thread::sleep(2 * SHORT);
    let fault = "a renewed lease ends early: `renew` has to move the deadline, and only forwards";
    ensure(!is_renewed || is_held(table, renewed), fault)?;
    let is_revived = renew(key, &stale, SHORT) == Some(true);
    if is_revived {
        thread::sleep(2 * SHORT);
    }
    let Ok(next) = table.acquire(0, key, 3, TTL) else {
        return Ok(false);
    };
    ensure(!is_revived, "`renew` accepts a lease that has expired")?;
    let is_safe = !table.release(stale) && is_held(table, key);
    ensure(
        is_safe,
        "`release` of an expired lease succeeds, or frees the key of the next holder",
    )?;
    release(table, next).map(|()| true)
}

/// Two threads compete for a key. That finds a race only by chance.
fn excludes_threads<K: ?Sized>(
    table: &impl Contender<K>,
    key: &(impl Borrow<K> + Sync),
) -> Checked {
    let is_taken = AtomicBool::new(false);
    let compete = |owner| {
        let start = Instant::now();
        while start.elapsed() < Duration::from_millis(10) {
            if let Ok(lease) = table.acquire(0, key.borrow(), owner, TTL) {
                let fault = "`acquire` grants a key to two threads at once";
                ensure(!is_taken.swap(true, Ordering::SeqCst), fault)?;
                thread::yield_now();
                is_taken.store(false, Ordering::SeqCst);
                release(table, lease)?;
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let other = scope.spawn(|| compete(2));
        compete(1).and(other.join().expect("no panic"))
    })
}

fn renews<K: ?Sized, C: Contender<K>>(table: &C, key: &K) -> Checked<bool> {
    let lease = grant(table, key, REFUSES_FREE)?;
    let token = C::token(&lease);
    let renew = |token| table.renew(0, key, token, 2 * TTL);
    let (own, wrong) = (renew(token), renew(token.wrapping_add(1)));
    ensure(
        own != Some(false),
        "`renew` refuses the `token` of the holder",
    )?;
    ensure(wrong != Some(true), "`renew` accepts a wrong token")?;
    release(table, lease)?;
    ensure(
        renew(token) != Some(true),
        "`renew` accepts a released lease",
    )?;
    Ok(own.is_some())
}

fn transacts<K: ?Sized, B: Borrow<K> + Sync>(
    table: &impl Contender<K>,
    keys: &[B; 3],
) -> Checked<bool> {
    let rows = || keys[1..].iter().map(B::borrow);
    let transaction = || table.transaction(0, 3, keys[0].borrow(), rows());
    let Some(has_all) = transaction() else {
        return Ok(false);
    };
    ensure(has_all, "`transaction` fails though all its keys are free")?;
    let lease = grant(table, keys[2].borrow(), "`transaction` leaves a row locked")?;
    thread::scope(|scope| {
        let other = scope.spawn(transaction);
        thread::sleep(Duration::from_millis(50));
        let has_ended = other.is_finished();
        release(table, lease)?;
        let has_all = other.join().expect("no panic") == Some(true);
        ensure(
            !(has_ended && has_all),
            "`transaction` locks a row that is held",
        )
    })?;
    let are_free = keys.iter().all(|key| !is_held(table, key.borrow()));
    ensure(are_free, "`transaction` leaves a key locked")?;
    Ok(true)
}
