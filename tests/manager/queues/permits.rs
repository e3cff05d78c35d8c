//! Leases of which as many may be held as there are permits.

use tenure::AcquireError;
use tenure_test_support::setup::{assert_idle, manual, ms, pass};
use tenure_test_support::task::Task;

#[test]
fn a_semaphore_has_as_many_permits_as_it_says() {
    let (manager, clock) = manual();
    let permit = |owner| manager.acquire("k", owner, ms(20)).permit(3);
    let mut held: Vec<_> = (0..3)
        .map(|owner| permit(owner).try_now().expect("a permit is left"))
        .collect();
    assert!(
        held.windows(2)
            .all(|pair| pair[0].token() < pair[1].token())
    );
    assert!(matches!(
        permit(4).try_now(),
        Err(AcquireError::Held { .. })
    ));
    assert!(manager.acquire("k", 4, ms(20)).shared().try_now().is_err());
    let mut first = Task::pending(permit(5));
    let mut second = Task::pending(permit(6));
    held.pop();
    let fifth = first.granted();
    assert!(second.poll().is_none());
    // The others crash.
    held.drain(..).for_each(std::mem::forget);
    pass(&manager, &clock, 20);
    let sixth = second.granted();
    assert!(fifth.token() < sixth.token());
    assert_eq!(
        permit(7).permit(0).try_now().map(drop),
        Err(AcquireError::Permits { of: 0 })
    );
    drop((fifth, sixth));
    assert_idle(&manager);
}

#[test]
fn a_refused_permit_is_told_when_the_next_one_is_free() {
    let (manager, _) = manual();
    let ask = |owner, ttl| manager.acquire("k", owner, ms(ttl)).permit(2).try_now();
    let _short = ask(1, 10).expect("free");
    let _long = ask(2, 10_000).expect("free");
    let refused = ask(3, 10).map(drop);
    assert!(
        matches!(refused, Err(AcquireError::Held { remaining, .. }) if remaining == ms(10)),
        "{refused:?}"
    );
}

/// I1, for permits in the table, in a queue, and in both.
#[test]
fn a_caller_with_a_higher_limit_does_not_exceed_that_of_the_holders() {
    for limit in [1, 2, 16, 40, 100] {
        for (higher, lock_delay) in [(limit + 1, 0), (1_000, 0), (limit + 1, 1)] {
            let (manager, _) = manual();
            let permit = |of| manager.acquire("k", 1, ms(20)).permit(of);
            let mut held = vec![permit(limit).try_now().expect("free")];
            for _ in 1..limit {
                let request = permit(higher).lock_delay(ms(lock_delay));
                held.push(request.try_now().expect("a permit is left"));
            }
            let refused = permit(higher).try_now().map(drop);
            assert!(
                matches!(refused, Err(AcquireError::Held { .. })),
                "{limit}, {higher}: {refused:?}"
            );
            let mut waiters = [(); 2].map(|()| Task::pending(permit(higher)));
            // The limit ends with its last holder.
            held.swap_remove(0).release().expect("in force");
            held.extend(waiters.iter_mut().map(Task::granted));
            drop((held, waiters));
            assert_idle(&manager);
        }
    }
}
