//! Any bytes in the data directory of `tenure serve`: nothing panics, and a synced change is read
//! or reported as damage.
//!
//! `bash .ci/fuzz 60 server_files`

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (u8, &[u8])| tenure::server::fuzzing::files(input.0, input.1));
