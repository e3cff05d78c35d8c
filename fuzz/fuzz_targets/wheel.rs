//! Any sequence of registrations and turns of the timing wheel, against a sorted list.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run wheel -- -max_total_time=60`

#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|data: &[u8]| tenure::fuzzing::wheel(data));

#[cfg(not(fuzzing))]
fn main() {
    panic!("this target calls internals that only `cargo fuzz` builds");
}
