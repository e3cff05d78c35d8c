//! Other work for the core, in place of a busy sibling hardware thread.
//!
//! On a quiet core, the instructions of an operation run while a compare-and-swap or a cache miss is under way, and
//! seem to cost nothing. A busy sibling takes those free execution ports. Virtual machines seldom say which of their
//! processors share a core, so the measuring thread does such work itself, between any two calls. The time that the
//! work takes by itself is subtracted.

use std::hint::black_box;
use std::time::{Duration, Instant};

use super::statistics::quantile;

/// Some 200 instructions in six independent chains: more chains than a core has ports for them.
#[inline(never)]
pub(super) fn fill_ports() {
    let mut chains = black_box([1_u64, 2, 3, 4, 5, 6]);
    let addend = black_box(7_u64);
    for _ in 0..16 {
        // A different rotation for each chain keeps them out of the vector registers.
        for (chain, bits) in chains.iter_mut().zip([3, 5, 7, 11, 13, 17]) {
            *chain = chain.wrapping_add(addend).rotate_left(bits);
        }
    }
    black_box(chains.into_iter().fold(0, |all, chain| all ^ chain));
}

/// Times of [`fill_ports`] by itself, taken in the course of a slice: the speed of a shared core changes all the time.
#[derive(Debug, Default)]
pub(super) struct Probes {
    nanos: Vec<f64>,
}

impl Probes {
    /// Calls in one probe.
    const CALLS: u32 = 256;

    pub(super) fn take(&mut self) {
        let start = Instant::now();
        for _ in 0..Self::CALLS {
            fill_ports();
        }
        let nanos = start.elapsed().as_nanos() as f64;
        self.nanos.push(nanos / f64::from(Self::CALLS));
    }

    /// The time of the probes themselves, and of so many other calls. Zero if no probe was taken.
    pub(super) fn time_with(&self, calls: u64) -> Duration {
        if self.nanos.is_empty() {
            return Duration::ZERO;
        }
        // A probe that lost its processor says nothing about the work.
        let limit = 3.0 * quantile(&self.nanos, 0.5);
        let sum: f64 = self.nanos.iter().map(|nanos| nanos.min(limit)).sum();
        let each = f64::from(Self::CALLS) + calls as f64 / self.nanos.len() as f64;
        Duration::from_secs_f64(sum * each / 1e9)
    }
}
