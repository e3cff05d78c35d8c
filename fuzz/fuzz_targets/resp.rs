//! Any bytes from a client of `tenure serve`: a command is read when it is whole, and never before.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run resp -- -max_total_time=60 -dict=fuzz/dictionaries/resp`

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| tenure::server::fuzzing::requests(data));
