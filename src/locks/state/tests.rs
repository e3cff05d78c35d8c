use super::*;

fn capacity(state: &PlainLockState) -> Option<usize> {
    Some(state.queue.as_ref()?.waiters.capacity())
}

/// I9: behind a holder and a waiter that stay, others time out for ever.
#[test]
fn waiters_that_give_up_leave_no_memory() {
    let mut state = PlainLockState::default();
    let mut wakes = Wakes::default();
    assert!(state.try_lock(Access::Write));
    let first = state.wait(Access::Write, Waker::noop());
    let crowd: Vec<_> = (0..10_000)
        .map(|_| state.wait(Access::Read, Waker::noop()))
        .collect();
    let last = state.wait(Access::Write, Waker::noop());
    for (gone, ticket) in crowd.into_iter().enumerate() {
        assert_eq!(state.usage().waiters, 10_002 - gone);
        assert!(state.cancel(ticket, &mut wakes).is_some());
    }
    assert!(capacity(&state) <= Some(64));
    for ticket in [first, last] {
        assert!(!state.poll(ticket, None, &mut None));
        state.unlock(&mut wakes);
        assert!(state.poll(ticket, None, &mut None));
    }
    state.unlock(&mut wakes);
    assert!(state.is_free() && capacity(&state).is_none());
}
