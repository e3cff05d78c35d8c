//! Any script of the simulator in `tests/support`, beside its specification. The first byte chooses
//! the subject.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run simulation -- -max_total_time=60`

#![no_main]

use tenure_test_support::simulator::script::Script;
use tenure_test_support::simulator::{self, SUBJECTS};

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Some((&subject, bytes)) = bytes.split_first() {
        let subject = SUBJECTS[usize::from(subject) % SUBJECTS.len()];
        simulator::run(&Script::from_bytes(bytes), subject);
    }
});
