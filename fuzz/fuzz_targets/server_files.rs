//! Any bytes in the data directory of `tenure serve`: nothing panics, and a synced change is read
//! or reported as damage.
//!
//! `bash .ci/fuzz 60 server_files`

#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|input: (u8, &[u8])| tenure::server::fuzzing::files(input.0, input.1));

#[cfg(not(fuzzing))]
fn main() {
    panic!("this target calls internals that only `cargo fuzz` builds");
}
