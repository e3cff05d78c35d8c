use super::*;

fn plain(key: u128) -> Arc<Waiter> {
    let plain = PlainRequest::blank(Key::from_raw(key));
    let request = (&plain, Mode::Exclusive, WaitPolicy::default());
    Waiter::spare(request, (None, false), None, (0, Timestamp::ZERO), None)
}

fn finish(waiter: Arc<Waiter>) {
    waiter.answer.give(Err(AcquireError::Closed));
    assert!(waiter.take().is_some());
    waiter.recycle();
}

#[test]
fn a_waiter_is_reused_unless_another_thread_can_still_read_it() {
    let first = plain(1);
    let place = Arc::as_ptr(&first);
    finish(first);
    // It would take the memory of a waiter that was freed.
    let _other = Waiter::for_request(&plain_request(), 0, Timestamp::ZERO);
    let second = plain(2);
    assert!(Arc::as_ptr(&second) == place && !second.is_answered());
    let of_search = Arc::clone(&second);
    finish(second);
    let third = plain(3);
    assert_eq!((of_search.key().as_raw(), third.key().as_raw()), (2, 3));
    assert!(of_search.is_answered() && !third.is_answered());
}

fn plain_request() -> AcquireRequest {
    AcquireRequest::plain(PlainRequest::blank(Key::from_raw(0)))
}
