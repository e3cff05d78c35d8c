//! Lua 5.1 as in `EVAL` of Redis 7.0, with limits on time and memory.
//!
//! The scripts that a thread runs share one Lua state, since a new one costs as much as hundreds of
//! runs. Two rules make that safe:
//!
//! 1. No script changes anything that a later script sees (`sandbox.lua`).
//! 2. A script that is over a limit is stopped and cannot catch that (`budget.rs`).
//!
//! A state that moves between threads needs atomic operations for each value that Rust touches. So
//! each thread has its own, and compiles a script when it first runs it. This file is the cache of
//! sources that they share.

mod bit;
mod budget;
mod concat;
mod convert;
mod digits;
mod fields;
mod interface;
mod json;
mod native;
mod pattern;
mod random;
mod redis;
mod sandbox;
mod settings;
mod shebang;
mod strings;

use std::cell::RefCell;
use std::collections::hash_map::Entry;
use std::fmt;
use std::sync::{Arc, Weak};

use foldhash::HashMap;

use self::digits::Digits;
pub(super) use self::interface::{LuaHost, ScriptFlags, ScriptLimits, ScriptOutcome, Sha, sha};
use self::sandbox::{Compiled, Sandbox};
use crate::server::resp::Replies;

const COMPILATION_FAILED: &str = "ERR Error compiling script (new function): ";

/// Whether an error of [`Interpreter::load`] comes from a limit. It then quotes no part of the
/// script.
pub(super) fn is_limit(error: &str) -> bool {
    let reason = error.strip_prefix(COMPILATION_FAILED);
    reason.is_some_and(|reason| reason.starts_with(budget::COMPILATION_STOPPED))
}

struct CachedScript {
    /// Without the shebang.
    body: Box<[u8]>,
    flags: ScriptFlags,
    /// The bytes of its source and of one compiled copy.
    size: usize,
    last_use: u64,
}

/// The Lua state of one thread for one interpreter.
struct ThreadLua {
    owner: Weak<()>,
    compiled: HashMap<Sha, Compiled>,
    sandbox: Sandbox,
}

thread_local! {
    static STATES: RefCell<Vec<ThreadLua>> = const { RefCell::new(vec![]) };
}

impl ThreadLua {
    /// An error is the text of an error reply.
    fn compile(&mut self, sha: &Sha, body: &[u8]) -> Result<(&Compiled, &mut Sandbox), String> {
        let compiled = match self.compiled.entry(*sha) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let compiled = self.sandbox.compile(body);
                entry.insert(compiled.map_err(|error| format!("{COMPILATION_FAILED}{error}"))?)
            }
        };
        Ok((compiled, &mut self.sandbox))
    }
}

/// Compiles, caches and runs scripts.
pub(super) struct Interpreter {
    limits: ScriptLimits,
    digits: Digits,
    scripts: HashMap<Sha, CachedScript>,
    /// The sum of the sizes of `scripts`.
    bytes: usize,
    /// Counts loads and runs.
    uses: u64,
    /// Replaced when scripts are forgotten, or `digits` changes. Each thread then drops its state
    /// before it makes the next one.
    identity: Arc<()>,
}

impl Interpreter {
    pub(super) fn new(limits: ScriptLimits) -> Self {
        Self {
            limits,
            digits: Digits::Rounded,
            scripts: HashMap::default(),
            bytes: 0,
            uses: 0,
            identity: Arc::default(),
        }
    }

    /// Makes later runs print tokens up to this one exactly. True if earlier runs did not.
    pub(super) fn expect_token(&mut self, token: u64) -> bool {
        let digits = Digits::for_token(token);
        if digits <= self.digits {
            return false;
        }
        self.digits = digits;
        self.identity = Arc::default();
        true
    }

    fn owns(&self, state: &ThreadLua) -> bool {
        std::ptr::eq(state.owner.as_ptr(), Arc::as_ptr(&self.identity))
    }

    /// Works with this thread's state. `work` must not use an interpreter.
    fn with_state<T>(
        &self,
        work: impl FnOnce(&mut ThreadLua) -> Result<T, String>,
    ) -> Result<T, String> {
        STATES.with_borrow_mut(|states| {
            if let Some(state) = states.iter_mut().find(|state| self.owns(state)) {
                return work(state);
            }
            states.retain(|state| state.owner.strong_count() > 0);
            let sandbox = Sandbox::new(self.limits, self.digits)
                .map_err(|error| format!("ERR Lua could not start: {error}"))?;
            let at = states.len();
            states.push(ThreadLua {
                owner: Arc::downgrade(&self.identity),
                compiled: HashMap::default(),
                sandbox,
            });
            work(&mut states[at])
        })
    }

    /// Compiles and caches a script, and may evict others. An error is the text of an error reply.
    pub(super) fn load(&mut self, source: &[u8]) -> Result<Sha, String> {
        let sha = sha(source);
        self.uses += 1;
        if let Some(script) = self.scripts.get_mut(&sha) {
            script.last_use = self.uses;
            return Ok(sha);
        }
        let (flags, body) = shebang::split(source)?;
        let size = self.with_state(|state| Ok(state.compile(&sha, body)?.0.size()))?;
        self.bytes += size;
        if self.bytes > self.limits.cache {
            self.evict();
        }
        self.scripts.insert(
            sha,
            CachedScript {
                body: body.into(),
                flags,
                size,
                last_use: self.uses,
            },
        );
        Ok(sha)
    }

    /// Evicts the least recently used scripts. It frees a quarter of the cache, so that it is rare.
    #[cold]
    fn evict(&mut self) {
        let scripts = self.scripts.iter();
        let mut by_age: Vec<_> = scripts
            .map(|(sha, script)| (script.last_use, *sha))
            .collect();
        by_age.sort_unstable();
        for (_, sha) in by_age {
            if self.bytes <= self.limits.cache / 4 * 3 {
                break;
            }
            self.bytes -= self.scripts.remove(&sha).map_or(0, |script| script.size);
        }
        self.identity = Arc::default();
    }

    /// `None` if the script is not cached.
    pub(super) fn flags(&self, sha: &Sha) -> Option<ScriptFlags> {
        self.scripts.get(sha).map(|script| script.flags)
    }

    /// Forgets all scripts.
    pub(super) fn flush(&mut self) {
        *self = Self::new(self.limits);
    }

    /// The number of cached scripts.
    pub(super) fn cached(&self) -> usize {
        self.scripts.len()
    }

    /// The bytes of this thread's Lua state, with its compiled scripts.
    pub(super) fn memory(&self) -> usize {
        STATES.with_borrow(|states| {
            states
                .iter()
                .filter(|state| self.owns(state))
                .map(|state| state.sandbox.live_memory())
                .sum()
        })
    }

    /// Runs a script and appends one reply. That is `NOSCRIPT` if the script is not cached.
    pub(super) fn run(
        &mut self,
        sha: &Sha,
        keys: &[&[u8]],
        args: &[&[u8]],
        host: &mut dyn LuaHost,
        replies: &mut Replies,
    ) -> ScriptOutcome {
        let Some(script) = self.scripts.get_mut(sha) else {
            replies.error("NOSCRIPT No matching script. Please use EVAL.");
            return ScriptOutcome::Failed;
        };
        self.uses += 1;
        script.last_use = self.uses;
        let outcome = self.with_state(|state| {
            if let Some(compiled) = state.compiled.get(sha) {
                return Ok(state
                    .sandbox
                    .run(compiled, sha, [keys, args], host, replies));
            }
            let (compiled, sandbox) = state.compile(sha, &self.scripts[sha].body)?;
            Ok(sandbox.run(compiled, sha, [keys, args], host, replies))
        });
        outcome.unwrap_or_else(|error| {
            replies.error(&error);
            ScriptOutcome::Failed
        })
    }
}

impl fmt::Debug for Interpreter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Interpreter")
            .field("limits", &self.limits)
            .field("cached", &self.cached())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
