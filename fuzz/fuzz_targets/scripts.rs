//! Any bytes as a Lua script, a Lua pattern or JSON: nothing panics or hangs, and the next script
//! is not affected.
//!
//! `bash .ci/fuzz 60 scripts`

#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|data: &[u8]| tenure::server::fuzzing::scripts(data));

#[cfg(not(fuzzing))]
fn main() {
    panic!("this target calls internals that only `cargo fuzz` builds");
}
