use std::pin::Pin;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use super::*;
use crate::engine::thread_state;
use crate::queue::PlainRequest;
use crate::types::{OwnerId, Token};
use crate::{Acquire, LockManager, ManualClock};

/// I10: an operation of the search has a waker to call, which waits for a key, and so starts a
/// search too.
#[test]
fn a_waker_may_wait_for_a_key_while_its_thread_looks_for_a_cycle() {
    struct Waits(Mutex<Option<Pin<Box<Acquire<'static>>>>>);
    impl Wake for Waits {
        fn wake(self: Arc<Self>) {
            let acquire = self.0.lock().take();
            let mut acquire = acquire.expect("woken once");
            let mut context = Context::from_waker(Waker::noop());
            assert!(acquire.as_mut().poll(&mut context).is_pending());
        }
    }
    let hour = Duration::from_secs(3_600);
    let (done, is_done) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let builder = LockManager::builder().clock(ManualClock::new());
        let locks = builder.deadlock_detection(8).build().expect("in order");
        let _held = locks.try_acquire("a", 1, hour).expect("free");
        let engine = locks.engine();
        let request = AcquireRequest::plain(PlainRequest {
            key: locks.key("a"),
            owner: OwnerId(2),
            ttl: hour,
            at_least: Token::NONE,
        });
        let Ok(EnterResult::Waiting(waiter)) = engine.requests().enter(&request, true) else {
            panic!("it is held");
        };
        let acquire = Box::pin(locks.acquire("a", 3, hour).into_owned());
        let waits = Waits(Mutex::new(Some(acquire)));
        // The next operation of this thread calls it.
        let mut state = thread_state::take(engine);
        state.wakes.push(Waker::from(Arc::new(waits)));
        thread_state::put(state);
        assert!(engine.waits().begin(waiter).is_ok());
        let _ = done.send(locks.waiting());
    });
    let waiting = is_done.recv_timeout(Duration::from_secs(10));
    assert_eq!(waiting, Ok(1), "the waker has given up its place since");
}
