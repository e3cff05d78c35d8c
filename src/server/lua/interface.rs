//! The types that the interpreter and the rest of the server exchange.

use std::time::Duration;

use crate::server::resp::Replies;

/// The SHA-1 digest of a script, in lower-case hexadecimal.
pub(crate) type Sha = [u8; 40];

pub(crate) fn sha(source: &[u8]) -> Sha {
    let digest = sha1_smol::Sha1::from(source).digest().bytes();
    std::array::from_fn(|at| {
        let shift = if at % 2 == 0 { 4 } else { 0 };
        b"0123456789abcdef"[usize::from((digest[at / 2] >> shift) & 15)]
    })
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ScriptLimits {
    /// The CPU time of one run, or of one compilation.
    pub(crate) time: Duration,
    /// A run with many arguments or elements gets up to this many times as much.
    pub(crate) max_extension: u32,
    /// The bytes that one run or compilation may add to the Lua state. Uncollected garbage counts.
    pub(crate) memory: usize,
    /// The bytes of all compiled scripts and their sources.
    pub(crate) cache: usize,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        Self {
            time: Duration::from_millis(200),
            max_extension: 25,
            memory: 64 << 20,
            cache: 16 << 20,
        }
    }
}

/// The flags in the first line of a script: `#!lua flags=…`.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct ScriptFlags {
    pub(crate) has_shebang: bool,
    pub(crate) no_writes: bool,
    pub(crate) allow_oom: bool,
    pub(crate) no_cluster: bool,
}

/// Runs the commands of a script.
pub(crate) trait LuaHost {
    /// Appends one reply, which may be an error. `words` is never empty.
    ///
    /// `Err` stops the script like a limit, with that error reply.
    fn call(&mut self, words: &[&[u8]], replies: &mut Replies) -> Result<(), &'static str>;

    /// The CPU time after which the run is [preempted](ScriptOutcome::Preempted).
    fn quantum(&self) -> Option<Duration> {
        None
    }
}

/// How a run has ended. In each case it has appended one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScriptOutcome {
    Returned,
    /// The script has raised an error. Its effects stay, as in Redis.
    Failed,
    /// A limit or the host has stopped the script. The caller has to undo its effects.
    Stopped,
    /// As `Stopped`, at the end of its quantum. It may succeed with a longer one.
    Preempted,
}
