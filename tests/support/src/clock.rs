//! A manual clock that counts its readings, and can run code of the test at each.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tenure::{Clock, ManualClock, Timestamp};

#[derive(Clone, Default)]
pub struct ProbedClock {
    pub time: ManualClock,
    readings: Arc<AtomicUsize>,
    hook: Option<Arc<Hook>>,
}

type Hook = dyn Fn(&ProbedClock) + Send + Sync;

impl ProbedClock {
    /// The hook runs when a reading has been counted, and before the time is read.
    pub fn with_hook(hook: impl Fn(&Self) + Send + Sync + 'static) -> Self {
        Self {
            hook: Some(Arc::new(hook)),
            ..Self::default()
        }
    }

    pub fn readings(&self) -> usize {
        self.readings.load(Ordering::SeqCst)
    }
}

impl Clock for ProbedClock {
    fn now(&self) -> Timestamp {
        self.readings.fetch_add(1, Ordering::SeqCst);
        if let Some(hook) = &self.hook {
            hook(self);
        }
        self.time.now()
    }

    fn is_real_time(&self) -> bool {
        false
    }
}

impl fmt::Debug for ProbedClock {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.time.fmt(formatter)
    }
}
