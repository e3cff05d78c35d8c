//! Hints to the compiler and the CPU. None of them changes what a program does.

use super::AtomicU64;

/// Marks the branch that calls this as cold.
#[cold]
#[inline]
pub(crate) fn unlikely() {}

/// Prefetches the cache line of that word.
///
/// On x86-64 no later instruction waits for it. Elsewhere it is a load, which overlaps with fewer
/// instructions.
#[inline]
pub(crate) fn prefetch(word: &AtomicU64) {
    #[cfg(all(target_arch = "x86_64", target_feature = "sse"))]
    safe_arch::prefetch_t0(word);
    #[cfg(not(all(target_arch = "x86_64", target_feature = "sse")))]
    if !super::MODELLED {
        std::hint::black_box(word.load(super::Ordering::Relaxed));
    }
}
