//! The Lua state: how it is set up, and how a script is compiled and run in it.

use std::panic::resume_unwind;

use mlua::{
    BString, Function, Lua, LuaOptions, LuaString, RegistryKey, Result, StdLib, Table, Value,
};

use super::budget::{RunBudget, Stop};
use super::concat::{CONVERTER, convert_operands};
use super::digits::{Digits, LONG};
use super::interface::{LuaHost, ScriptLimits, ScriptOutcome, Sha};
use super::native::{self, LuaCall, LuaRun, OUT_OF_MEMORY, RUN, SANDBOX, define};
use super::redis::HOST;
use super::{bit, convert, json, redis, strings};
use crate::server::resp::Replies;

/// After a run that leaves more bytes than this, they are collected at once. They would raise the
/// next run's limit.
const MAX_GARBAGE: usize = 1 << 20;
/// The bytes of a script's closure and its entries in the tables, roughly.
const SCRIPT_OVERHEAD: usize = 384;

/// A compiled script. It lives as long as its state.
pub(super) struct Compiled {
    /// Not a `Function`: `mlua` has only 8,000 slots for those.
    function: RegistryKey,
    source_size: usize,
    code_size: usize,
    has_concat: bool,
}

impl Compiled {
    pub(super) fn size(&self) -> usize {
        self.source_size + self.code_size + SCRIPT_OVERHEAD
    }
}

pub(super) struct Sandbox {
    run: LuaRun,
    /// The table behind the read-only `_G`.
    globals: Table,
    /// "KEYS" and "ARGV".
    inputs: [LuaString; 2],
    compile: Function,
    /// Lua's own `xpcall`.
    xpcall: Function,
    on_error: Function,
    lua: Lua,
}

impl Sandbox {
    pub(super) fn new(limits: ScriptLimits, digits: Digits) -> Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let run = LuaRun::new(&lua, limits, digits)?;
        let xpcall = lua.globals().get("xpcall")?;

        let helpers = helpers(&lua)?;
        let globals = lua.create_table()?;
        if digits == Digits::All {
            install_all_digits(&lua, &helpers, &globals)?;
        }
        redis::install(&lua)?;
        strings::install(&lua, &helpers)?;
        json::install(&lua)?;
        bit::install(&lua)?;
        let setup = lua.load(include_str!("sandbox.lua")).set_name(SANDBOX);
        let compile = setup.call((helpers, &globals))?;
        Ok(Self {
            run,
            globals,
            inputs: [lua.create_string("KEYS")?, lua.create_string("ARGV")?],
            compile,
            xpcall,
            on_error: native::function(&lua, on_error)?,
            lua,
        })
    }

    fn memory(&self) -> usize {
        self.lua.used_memory()
    }

    /// The memory in use, after a garbage collection if the state is so small that one is quick.
    pub(super) fn live_memory(&self) -> usize {
        if self.memory() < MAX_GARBAGE {
            let _ = self.lua.gc_collect();
        }
        self.memory()
    }

    pub(super) fn compile(&mut self, source: &[u8]) -> std::result::Result<Compiled, String> {
        let Self { lua, run, .. } = &*self;
        let result = RUN.set(run, || {
            run.budget.start(lua, 0, false)?;
            run.budget.reserve(lua, source.len())?;
            let text = lua.create_string(source)?;
            run.budget.enforce(lua)?;
            let result = self.compile.call((text, "@user_script"));
            RunBudget::lift(lua)?;
            Ok(match result? {
                (Some::<Function>(function), _) => Ok(Compiled {
                    source_size: source.len(),
                    code_size: function.dump(false).len(),
                    has_concat: memchr::memmem::find(source, b"..").is_some(),
                    function: lua.create_registry_value(function)?,
                }),
                (None, message) => Err(Option::<BString>::unwrap_or_default(message).to_string()),
            })
        });
        let result = result.unwrap_or_else(|error| {
            let stop = self.stop_for(&error);
            Err(self.run.budget.explain_compilation(stop))
        });
        self.clean_up();
        result
    }

    /// `inputs` are the keys and the other arguments.
    pub(super) fn run(
        &mut self,
        script: &Compiled,
        sha: &Sha,
        inputs: [&[&[u8]]; 2],
        host: &mut dyn LuaHost,
        replies: &mut Replies,
    ) -> ScriptOutcome {
        let start = replies.bytes.len();
        self.run.budget.quantum.set(host.quantum());
        let result = RUN.set(&self.run, || {
            HOST.set(host, || self.run_to_reply(script, sha, inputs, replies))
        });
        self.run.budget.quantum.set(None);
        let outcome = result.unwrap_or_else(|error| {
            replies.bytes.truncate(start);
            replies.bytes.shrink_to(2 * start + MAX_GARBAGE);
            let stop = self.stop_for(&error);
            replies.error(&self.run.budget.explain_run(stop));
            match stop {
                Stop::Quantum => ScriptOutcome::Preempted,
                _ => ScriptOutcome::Stopped,
            }
        });
        self.clean_up();
        if let Some(panic) = self.run.panic.take() {
            resume_unwind(panic);
        }
        outcome
    }

    fn run_to_reply(
        &self,
        script: &Compiled,
        sha: &Sha,
        inputs: [&[&[u8]]; 2],
        replies: &mut Replies,
    ) -> Result<ScriptOutcome> {
        let Self { lua, run, .. } = self;
        run.budget.start(lua, script.code_size, script.has_concat)?;
        run.budget.expect_items(inputs[0].len() + inputs[1].len());
        for (name, words) in self.inputs.iter().zip(inputs) {
            let table = convert::words_to_lua(lua, &run.budget, words)?;
            self.globals.raw_set(name, table)?;
        }

        run.budget.enforce(lua)?;
        let result = self.xpcall.call((&script.function, &self.on_error));
        RunBudget::lift(lua)?;
        let (has_returned, value): (bool, Value) = result?;
        // The last instructions may have been the long ones.
        run.budget.check(lua)?;
        if has_returned {
            convert::write_reply(lua, run, &value, replies)?;
            return Ok(ScriptOutcome::Returned);
        }

        let text = match value {
            Value::Table(parts) => {
                let mut text: BString = parts.raw_get(1)?;
                if let Some(position) = parts.raw_get::<Option<BString>>(2)? {
                    text.extend([b" script: ", &sha[..], b", on ", &position, b"."].concat());
                }
                text
            }
            Value::String(text) if text == OUT_OF_MEMORY => {
                return Err(run.budget.stop(Stop::Memory));
            }
            // The stack had no space for `on_error`.
            _ => "ERR stack overflow".into(),
        };
        convert::write_line(b'-', &text, &mut replies.bytes);
        Ok(ScriptOutcome::Failed)
    }

    /// An error that is not the script's own comes from a limit.
    fn stop_for(&self, error: &mlua::Error) -> Stop {
        self.run.budget.stopped().unwrap_or_else(|| {
            if !native::is_out_of_memory(error) {
                tracing::debug!(%error, "Lua has run out of a resource");
            }
            Stop::Memory
        })
    }

    fn clean_up(&mut self) {
        self.run.reset();
        if self.run.budget.growth(self.memory()) > MAX_GARBAGE {
            self.collect_garbage();
        }
    }

    #[cold]
    fn collect_garbage(&mut self) {
        // These fail only at the memory limit, which is lifted.
        for name in &self.inputs {
            let _ = self.globals.raw_set(name, false);
        }
        let _ = self.lua.gc_collect();
    }
}

/// Call it while the libraries are still Lua's own.
fn install_all_digits(lua: &Lua, helpers: &Table, globals: &Table) -> Result<()> {
    let setup = lua.load(include_str!("digits.lua")).set_name(SANDBOX);
    globals.raw_set(CONVERTER, setup.call::<Function>(LONG.into_inner())?)?;
    define(lua, helpers, "convert_operands", |call| {
        let mut output = strings::StringBuilder::new(call);
        convert_operands(&call.string(0)?, |piece| output.push(piece))?;
        output.finish()
    })
}

/// The Rust functions that `sandbox.lua` uses.
fn helpers(lua: &Lua) -> Result<Table> {
    let helpers = lua.create_table()?;
    define(lua, &helpers, "check", |_| Ok(()))?;
    define(lua, &helpers, "caught", |call| call.caught(call.value(0)))?;
    define(lua, &helpers, "expect_concat", |call| {
        call.run.budget.expect_concat();
        Ok(())
    })?;
    define(lua, &helpers, "expect_coroutine", |call| {
        call.run.budget.expect_coroutine();
        Ok(())
    })?;
    define(lua, &helpers, "expect_elements", |call| {
        // A slot of a table has 16 bytes, which the script may own already.
        let count = usize::try_from(call.integer(0)?).unwrap_or(usize::MAX);
        call.reserve(count.saturating_mul(8))
    })?;
    Ok(helpers)
}

/// Handles an error that the script has not caught, while its stack still exists. Returns the text
/// and the position.
fn on_error(call: &LuaCall<'_>) -> Result<Table> {
    let string = |value| call.coerce_string(value);
    let text = match call.caught(call.value(0))? {
        Value::Table(table) => match string(table.raw_get(&call.run.fields.err)?)? {
            Some(text) => text.as_bytes().to_vec(),
            None => b"ERR unknown error".to_vec(),
        },
        other => match string(other.clone())? {
            Some(text) => [b"ERR ", &*text.as_bytes()].concat(),
            None => format!("ERR {}", other.to_string()?).into_bytes(),
        },
    };
    let position = call.position();
    let position = position.map(|position| format!("{}:{}", position.source, position.line).into());
    let parts = [Some(text), position].into_iter().flatten();
    call.lua.create_sequence_from(parts.map(BString::from))
}
