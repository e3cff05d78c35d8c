//! The numbers of `math.random`.

use std::cell::Cell;

/// The generator `lrand48` of POSIX. As in Redis 7.0, one fixed sequence goes on from run to run.
pub(super) struct Random {
    shared: Cell<u64>,
    /// The state after `math.randomseed`. Unlike in Redis it ends with the run, so it cannot steer
    /// other scripts.
    seeded: Cell<Option<u64>>,
}

impl Random {
    pub(super) fn new() -> Self {
        Self {
            shared: Cell::new(0x1234_ABCD_330E),
            seeded: Cell::new(None),
        }
    }

    pub(super) fn seed(&self, seed: i32) {
        let state = (u64::from(seed.cast_unsigned()) << 16) | 0x330E;
        self.seeded.set(Some(state));
    }

    pub(super) fn forget_seed(&self) {
        self.seeded.set(None);
    }

    /// A number from 0 up to, but not including, 1.
    pub(super) fn next(&self) -> f64 {
        let state = self.seeded.get().unwrap_or(self.shared.get());
        let state = state.wrapping_mul(0x5_DEEC_E66D).wrapping_add(11) % (1 << 48);
        match self.seeded.get() {
            Some(_) => self.seeded.set(Some(state)),
            None => self.shared.set(state),
        }
        f64::from((state >> 17) as i32 % i32::MAX) / f64::from(i32::MAX)
    }
}
