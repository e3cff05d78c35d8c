//! Any bytes as a Lua script, a Lua pattern or JSON: nothing panics or hangs, and the next script
//! is not affected.
//!
//! `bash .ci/fuzz 60 scripts`

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| tenure::server::fuzzing::scripts(data));
