//! Transactions that lock positions of a space and ranges over them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use tenure::{AcquireError, Mode, Transaction};
use tenure_test_support::setup::{HOUR, assert_idle, manual};
use tenure_test_support::threads::on_threads;

use crate::threads::{THREADS, scaled};

const ROWS: u64 = 12;

/// Under an exclusive lock, rows are read and written in two steps. Under a shared one, the rows
/// are the same at two looks. Each is an update that is lost, or a phantom, if two locks meet that
/// exclude each other.
#[test]
fn locks_on_ranges_and_positions_lose_no_update_and_see_no_phantom() {
    let (manager, _clock) = manual();
    let space = manager.space("rows");
    let rows: [AtomicU64; ROWS as usize] = Default::default();
    let (added, granted) = (AtomicU64::new(0), AtomicU64::new(0));
    on_threads(0..THREADS, |number| {
        let mut random = fastrand::Rng::with_seed(number);
        let mut below = |limit: u64| random.u64(..limit);
        let rows_of = |first: u64, last: u64| &rows[first as usize..=last as usize];
        for turn in 0..scaled(10_000) {
            let mut transaction = manager.transaction(turn * THREADS + number + 1, HOUR);
            for _ in 0..=below(3) {
                let (one, other) = (below(ROWS), below(ROWS));
                let is_range = below(2) == 0;
                let (first, last) = if is_range {
                    (one.min(other), one.max(other))
                } else {
                    (one, one)
                };
                let mode = [Mode::Shared, Mode::Exclusive][below(2) as usize];
                let waits = below(4) > 0;
                let lock = |transaction: &mut Transaction<'_>| match (is_range, waits) {
                    (true, false) => transaction.try_lock_range(&space, first..=last, mode),
                    (false, false) => transaction.try_lock_at(&space, first, mode),
                    (true, true) => transaction
                        .lock_range(&space, first..=last, mode)
                        .wait_timeout(Duration::from_secs(60)),
                    (false, true) => transaction
                        .lock_at(&space, first, mode)
                        .wait_timeout(Duration::from_secs(60)),
                };
                match lock(&mut transaction) {
                    Ok(_) => {}
                    Err(AcquireError::Deadlock { .. }) => break,
                    Err(AcquireError::Held { .. } | AcquireError::Delayed { .. }) if !waits => {
                        break;
                    }
                    Err(error) => panic!("{mode:?} on {first} to {last}: {error:?}"),
                }
                granted.fetch_add(1, Ordering::Relaxed);
                let read = || -> Vec<u64> {
                    let rows = rows_of(first, last).iter();
                    rows.map(|row| row.load(Ordering::Relaxed)).collect()
                };
                let before = read();
                if below(8) == 0 {
                    thread::yield_now();
                }
                if mode == Mode::Exclusive {
                    for (row, before) in rows_of(first, last).iter().zip(&before) {
                        row.store(before + 1, Ordering::Relaxed);
                    }
                    added.fetch_add(last - first + 1, Ordering::Relaxed);
                } else {
                    assert_eq!(read(), before, "a phantom");
                }
            }
            if below(2) == 0 {
                transaction.commit().expect("no lock has ended");
            }
        }
    });
    let sum: u64 = rows.iter().map(|row| row.load(Ordering::Relaxed)).sum();
    assert_eq!(sum, added.into_inner(), "an update was lost");
    assert!(granted.into_inner() > scaled(10_000));
    assert_idle(&manager);
}
