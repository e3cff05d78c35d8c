//! Checks that a contender is a lock table, before its speed means anything.

#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use crate::contender::Contender;
use crate::nodes::TTL;

/// A call that takes longer is taken to wait forever.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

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
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(all(&table, &[1, 2, 3].map(key))));
    match receiver.recv_timeout(PATIENCE) {
        Ok(checked) => checked,
        Err(RecvTimeoutError::Disconnected) => Err("one of its methods has panicked"),
        Err(RecvTimeoutError::Timeout) => {
            Err("a call does not return: `acquire` has to refuse a held key, and not wait for it")
        }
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

const REFUSES_FREE: &str = "`acquire` refuses a key that nobody holds";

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
    let fault = "`release` returns false for a lease that holds its key";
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
    let fault = "its tokens do not rise: a later lease of a key needs a greater `token`";
    ensure(next > token || (token, next) == (0, 0), fault)?;
    release(table, second)?;
    release(table, beside)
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
