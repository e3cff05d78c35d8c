//! Any bytes from a client of `tenure serve`: a command is read when it is whole, and never before.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run resp -- -max_total_time=60 -dict=fuzz/dictionaries/resp`

#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|data: &[u8]| tenure::server::fuzzing::requests(data));

#[cfg(not(fuzzing))]
fn main() {
    panic!("this target calls internals that only `cargo fuzz` builds");
}
