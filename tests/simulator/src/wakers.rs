//! Wakers that panic. That must reach neither the call that wakes them nor the other waiters (I10).

use std::future::poll_fn;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use super::world::Call;

struct Panicking(Waker);

impl Wake for Panicking {
    fn wake(self: Arc<Self>) {
        self.0.wake_by_ref();
        // Unlike `panic!`, this skips the panic hook, in which the fuzzer aborts.
        resume_unwind(Box::new("the panic of a waker has reached a caller (I10)"));
    }
}

/// The same call with a waker that wakes its task, and then panics.
pub(crate) fn with_panicking_waker(mut call: Call) -> Call {
    Box::pin(poll_fn(move |context| {
        let waker = Waker::from(Arc::new(Panicking(context.waker().clone())));
        call.as_mut().poll(&mut Context::from_waker(&waker))
    }))
}
