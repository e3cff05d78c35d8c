//! The exit codes and messages of `tenure run`.

use std::ffi::OsStr;
use std::io::{self, Write};

use crate::shell::escape::Word;

/// The code of invalid arguments. A nested run is a mistake in the script too, and no retry helps.
pub(super) const NESTED: i32 = 2;
// The next three are those of `sysexits.h`, which few commands use. The others are those of shells.
pub(super) const UNAVAILABLE: i32 = 69;
pub(super) const BUSY: u8 = 75;
pub(super) const LOST: i32 = 76;
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;
/// The number of a signal is added to it.
pub(super) const SIGNALLED: i32 = 128;

/// Writes a line to standard error, which may be closed. It blocks if that is a full pipe or a
/// stopped terminal.
pub(super) fn print(text: &str) {
    // In one write, so that the lines of several processes don't mix.
    let _ = io::stderr().write_all(format!("tenure: {text}\n").as_bytes());
}

/// Reports an error of `tenure run` itself.
pub(super) fn exit_code(result: io::Result<i32>) -> i32 {
    result.unwrap_or_else(|error| {
        print(&error.to_string());
        UNAVAILABLE
    })
}

/// Reports that the command has not started, and returns the exit code.
pub(super) fn not_started(program: &OsStr, error: &io::Error) -> i32 {
    print(&format!("{}: {error}", Word(program.as_encoded_bytes())));
    match error.kind() {
        io::ErrorKind::NotFound => NOT_FOUND,
        _ => NOT_EXECUTABLE,
    }
}
