//! Any bytes as the map of a cluster, and a change of it. What is read has to survive a round trip.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run cluster_map -- -max_total_time=60`

#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|data: &[u8]| tenure::fuzzing::cluster_map(data));

#[cfg(not(fuzzing))]
fn main() {
    panic!("this target calls internals that only `cargo fuzz` builds");
}
