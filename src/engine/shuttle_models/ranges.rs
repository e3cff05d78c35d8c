//! Ranges of a space, against positions in them.

use super::*;

/// Two writers lock positions, and a reader the range. One writer locks two, and so may pass the
/// range that waits for it.
///
/// Has found: a position does not check the ranges.
#[test]
fn shuttle_a_range_and_positions_exclude_each_other() {
    check(|| {
        let world = World::new();
        let writing = Arc::new(StdAtomicU64::new(0));
        let writers = [vec![1, 2], vec![3]].map(|positions| {
            let writing = Arc::clone(&writing);
            world.spawn(move |world| {
                let space = world.locks.space(KEY);
                let mut writer = world.locks.transaction(positions.len() as u64, LONG);
                for at in positions {
                    let locked = match toss() {
                        true => writer.lock_at(&space, at, Mode::Exclusive).wait(),
                        false => writer.try_lock_at(&space, at, Mode::Exclusive),
                    };
                    if locked.is_ok() {
                        writing.fetch_add(1, StdOrdering::SeqCst);
                        thread::yield_now();
                        writing.fetch_sub(1, StdOrdering::SeqCst);
                    }
                }
                assert_eq!(writer.commit(), Ok(()));
            })
        });
        let reader = world.spawn(move |world| {
            let space = world.locks.space(KEY);
            let mut reader = world.locks.transaction(3, LONG);
            if reader.lock_range(&space, 0..9, Mode::Shared).wait().is_ok() {
                for _ in 0..3 {
                    assert_eq!(writing.load(StdOrdering::SeqCst), 0, "I1");
                    thread::yield_now();
                }
            }
            assert_eq!(reader.commit(), Ok(()));
        });
        writers.into_iter().for_each(join);
        join(reader);
        world.settle();
    });
}
