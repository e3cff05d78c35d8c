//! The process that is killed: it grants leases, and prints every token.
//!
//! Each line is written, by one system call, while the lease is held. So the pipe has the grants of
//! one key in the order of their tokens, and a token that is not in the pipe was not seen outside
//! of the process.

use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tenure::{AcquireError, Lease, LockManager};

/// No lease expires: it is released as soon as its token is printed, and those of a crowd soon
/// after.
const TTL: Duration = Duration::from_secs(10);

/// One thread holds a crowd of leases during so many of its grants, and none during as many.
const CROWDED: u32 = 16;

/// Grants from so many threads, on so many keys, until the standard input ends. Meanwhile one of
/// the threads takes a crowd of leases, on keys of its own, and gives it back, again and again.
///
/// # Errors
///
/// Standard output is closed, or a grant was refused for a reason that there should not be.
pub(crate) fn grant(locks: &LockManager, keys: u64, threads: u64, crowd: u64) -> io::Result<()> {
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..threads)
            .map(|thread| {
                let over = &over;
                scope.spawn(move || {
                    let crowd = if thread == 0 {
                        keys..keys + crowd
                    } else {
                        0..0
                    };
                    let outcome = grant_some(locks, keys, thread, crowd, over);
                    over.store(true, Ordering::Relaxed);
                    outcome
                })
            })
            .collect();
        let input = scope.spawn(|| io::stdin().read_to_end(&mut Vec::new()));
        while !input.is_finished() && !over.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(1));
        }
        over.store(true, Ordering::Relaxed);
        threads
            .into_iter()
            .try_for_each(|thread| match thread.join() {
                Ok(outcome) => outcome,
                Err(_) => Err(io::Error::other("a thread panicked")),
            })
    })
}

fn grant_some(
    locks: &LockManager,
    keys: u64,
    thread: u64,
    crowd: Range<u64>,
    over: &AtomicBool,
) -> io::Result<()> {
    let mut line = String::new();
    let mut key = thread;
    let mut crowding = Vec::new();
    let mut turns = 0;
    while !over.load(Ordering::Relaxed) {
        turns += 1;
        let size = |leases| print_line(&format!("crowd {leases} {}\n", locks.stats().buckets));
        if turns == CROWDED && !crowd.is_empty() {
            size(0)?;
            take(locks, thread + 1, crowd.clone(), &mut crowding)?;
        } else if turns == 2 * CROWDED && !crowd.is_empty() {
            size(crowding.len())?;
            crowding.clear();
            turns = 0;
        }
        key = (key + thread + 1) % keys;
        let lease = match locks.try_acquire(key, thread + 1, TTL) {
            Ok(lease) => lease,
            Err(AcquireError::Held { .. }) => continue,
            Err(AcquireError::TokensNotReserved { .. }) => {
                thread::sleep(Duration::from_micros(20));
                continue;
            }
            Err(AcquireError::AuthorityLost) => {
                // The manager campaigns for it. If that fails, the parent sees no grants.
                let _ = locks.wait_for_authority(Duration::from_millis(20));
                continue;
            }
            Err(error) => return Err(io::Error::other(error)),
        };
        line.clear();
        let _ = writeln!(line, "grant {key} {}", lease.token());
        print_line(&line)?;
        // This fails if the authority has ended meanwhile.
        let _ = lease.release();
    }
    Ok(())
}

/// Takes as many of the keys as get tokens in good time.
fn take<'m>(
    locks: &'m LockManager,
    owner: u64,
    keys: Range<u64>,
    taken: &mut Vec<Lease<'m>>,
) -> io::Result<()> {
    let mut retries = 100;
    for key in keys {
        loop {
            match locks.try_acquire(key, owner, TTL) {
                Ok(lease) => taken.push(lease),
                Err(AcquireError::TokensNotReserved { .. }) if retries > 0 => {
                    retries -= 1;
                    thread::sleep(Duration::from_micros(20));
                    continue;
                }
                Err(AcquireError::TokensNotReserved { .. } | AcquireError::AuthorityLost) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
            break;
        }
    }
    Ok(())
}

/// Waits for the authority, and prints the block with which the manager begins.
///
/// # Errors
///
/// Standard output is closed.
pub(crate) fn begin(locks: &LockManager) -> io::Result<()> {
    // Without authority there is no block, and the parent gives up after a while.
    while locks.wait_for_authority(Duration::from_secs(60)) {
        // A manager without a reservation has none.
        let Some(standing) = locks.standing() else {
            break;
        };
        if let Some(block) = standing.block {
            return print_line(&format!("block {} {}\n", block.first(), block.last()));
        }
        // The authority was lost again.
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn print_line(line: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(line.as_bytes())?;
    out.flush()
}
