//! The holders that are at work under a key's lease, as the threads count them (I1, I2).

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use tenure::FencingToken;

#[derive(Default)]
pub(crate) struct Occupancy {
    readers: AtomicU64,
    writers: AtomicU64,
    highest: AtomicU64,
    writes: AtomicU64,
}

impl Occupancy {
    /// Runs `work` as the only holder, whose token is above those of all writers before it.
    pub(crate) fn write(&self, token: FencingToken, work: impl FnOnce()) {
        assert_eq!(self.writers.fetch_add(1, SeqCst), 0, "I1: writers");
        assert_eq!(self.readers.load(SeqCst), 0, "I1: readers");
        let token = token.get();
        let before = self.highest.swap(token, SeqCst);
        assert!(before < token, "I2: {token} after {before}");
        self.writes.fetch_add(1, SeqCst);
        work();
        self.writers.fetch_sub(1, SeqCst);
    }

    /// Runs `work` beside no writer.
    pub(crate) fn read(&self, work: impl FnOnce()) {
        self.readers.fetch_add(1, SeqCst);
        assert_eq!(self.writers.load(SeqCst), 0, "I1: a writer");
        work();
        self.readers.fetch_sub(1, SeqCst);
    }

    pub(crate) fn writes(&self) -> u64 {
        self.writes.load(SeqCst)
    }
}
