//! Any bytes as a control frame of the network. What is read has to survive a round trip.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run network -- -max_total_time=60`

#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|data: &[u8]| tenure::fuzzing::network(data));

#[cfg(not(fuzzing))]
fn main() {
    panic!("this target calls internals that only `cargo fuzz` builds");
}
