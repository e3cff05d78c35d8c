//! Any script of the simulator in `tests/simulator`, beside its specification, and any plan for its
//! remote callers. The first byte chooses the subject.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run simulation -- -max_total_time=60`

#![no_main]

use tenure_simulator::remote::{self, Arbiter, Plan};
use tenure_simulator::script::Script;
use tenure_simulator::{self as simulator, SUBJECTS};

use libfuzzer_sys::fuzz_target;

/// A first byte from this one on chooses the remote callers.
const REMOTE: u8 = 224;

fuzz_target!(|bytes: &[u8]| {
    match bytes.split_first() {
        Some((&(REMOTE..), bytes)) => _ = remote::run::<Arbiter>(&Plan::from_bytes(bytes)),
        Some((&subject, bytes)) => {
            let subject = SUBJECTS[usize::from(subject) % SUBJECTS.len()];
            simulator::run(&Script::from_bytes(bytes), subject);
        }
        None => {}
    }
});
