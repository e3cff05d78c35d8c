//! Lua functions that are written in Rust: their arguments, their errors, and the state of the run.
//!
//! The functions are made once and find the current run in a thread-local, since new closures would
//! cost more than a short script.
//!
//! `mlua` raises the error of a Rust function as a userdata, but scripts expect a string or a
//! table. So a function leaves that value in [`LuaRun::raised`], and all code that catches errors
//! gets it from [`LuaCall::caught`].

use std::any::Any;
use std::cell::{Cell, RefCell};

use mlua::{
    BorrowedBytes, Error, Function, IntoLuaMulti, Lua, LuaString, MaybeSend, MultiValue, Result,
    Table, Value,
};
use scoped_tls_hkt::scoped_thread_local;

use super::budget::{RunBudget, Stop};
use super::digits::Digits;
use super::fields::RespFields;
use super::interface::ScriptLimits;
use super::random::Random;
use super::settings::JsonSettings;
use crate::server::resp::Replies;

scoped_thread_local!(pub(super) static RUN: LuaRun);

/// The chunk name of `sandbox.lua` and `digits.lua`.
pub(super) const SANDBOX: &str = "=sandbox";
/// Lua's error when the allocator refuses.
pub(super) const OUT_OF_MEMORY: &str = "not enough memory";
/// How deep Rust and Lua may call each other. Each level takes kilobytes of the thread's stack.
const MAX_CALLBACKS: u8 = 16;

/// The state of the current run. The next run reuses it.
pub(super) struct LuaRun {
    pub(super) budget: RunBudget,
    pub(super) digits: Digits,
    pub(super) fields: RespFields,
    /// The reply of the latest command, in the protocol that the script has chosen.
    pub(super) reply: RefCell<Replies>,
    pub(super) random: Random,
    pub(super) json: Cell<JsonSettings>,
    /// A panic of the host. It must not pass through Lua, where the script could catch it.
    pub(super) panic: Cell<Option<Box<dyn Any + Send>>>,
    /// The value of the error that a Rust function is raising.
    raised: Cell<Option<Value>>,
    callbacks: Cell<u8>,
    /// Lua's own `pcall`.
    pcall: Function,
}

impl LuaRun {
    pub(super) fn new(lua: &Lua, limits: ScriptLimits, digits: Digits) -> Result<Self> {
        Ok(Self {
            budget: RunBudget::new(limits, |lua| RUN.with(|run| run.budget.check(lua))),
            digits,
            fields: RespFields::new(lua)?,
            reply: RefCell::default(),
            random: Random::new(),
            json: Cell::default(),
            panic: Cell::new(None),
            raised: Cell::new(None),
            callbacks: Cell::new(0),
            pcall: lua.globals().get("pcall")?,
        })
    }

    /// Forgets all that a script has set.
    pub(super) fn reset(&mut self) {
        let reply = self.reply.get_mut();
        reply.is_resp3 = false;
        reply.bytes.clear();
        reply.bytes.shrink_to(16 << 10);
        self.random.forget_seed();
        self.json.take();
        self.raised.take();
    }
}

/// Makes a Lua function. It checks the budget after `body`.
pub(super) fn function<R: IntoLuaMulti>(
    lua: &Lua,
    body: impl Fn(&LuaCall<'_>) -> Result<R> + MaybeSend + 'static,
) -> Result<Function> {
    lua.create_function(move |lua, args: MultiValue| {
        RUN.with(|run| {
            RunBudget::lift(lua)?;
            let result = body(&LuaCall { lua, run, args });
            run.budget.enforce(lua)?;
            run.budget.check(lua)?;
            result
        })
    })
}

/// Puts a [`function`] into a table.
pub(super) fn define<R: IntoLuaMulti>(
    lua: &Lua,
    table: &Table,
    name: &str,
    body: impl Fn(&LuaCall<'_>) -> Result<R> + MaybeSend + 'static,
) -> Result<()> {
    table.raw_set(name, function(lua, body)?)
}

/// A line of a script.
pub(super) struct ScriptLine {
    /// As in `@user_script`.
    pub(super) source: String,
    pub(super) line: usize,
    /// As in `user_script:1: `.
    prefix: String,
}

/// One call of a [`function`]. Arguments count from 0.
pub(super) struct LuaCall<'a> {
    pub(super) lua: &'a Lua,
    pub(super) run: &'a LuaRun,
    pub(super) args: MultiValue,
}

impl LuaCall<'_> {
    pub(super) fn check(&self) -> Result<()> {
        self.run.budget.check(self.lua)
    }

    pub(super) fn reserve(&self, bytes: usize) -> Result<()> {
        self.run.budget.reserve(self.lua, bytes)
    }

    pub(super) fn value(&self, at: usize) -> &Value {
        self.args.get(at).unwrap_or(&Value::Nil)
    }

    /// The text of a string or a number.
    pub(super) fn coerce_string(&self, value: Value) -> Result<Option<LuaString>> {
        match self.run.digits.of(&value) {
            Some(digits) => self.lua.create_string(digits).map(Some),
            None => self.lua.coerce_string(value),
        }
    }

    /// An argument that is a string or a number.
    pub(super) fn string(&self, at: usize) -> Result<BorrowedBytes> {
        let string = self.coerce_string(self.value(at).clone())?;
        let string = string.ok_or_else(|| self.wrong_type(at, "string"))?;
        Ok(string.as_bytes())
    }

    /// An argument that is a number, or a string with a number.
    pub(super) fn number(&self, at: usize) -> Result<f64> {
        let number = self.lua.coerce_number(self.value(at).clone())?;
        number.ok_or_else(|| self.wrong_type(at, "number"))
    }

    pub(super) fn integer(&self, at: usize) -> Result<i64> {
        Ok(self.number(at)? as i64)
    }

    pub(super) fn integer_or(&self, at: usize, default: i64) -> Result<i64> {
        match self.value(at) {
            Value::Nil => Ok(default),
            _ => self.integer(at),
        }
    }

    /// Makes a string whose size the script controls.
    pub(super) fn new_string(&self, bytes: &[u8]) -> Result<Value> {
        if bytes.len() > 1024 {
            self.reserve(bytes.len())?;
        }
        self.lua.create_string(bytes).map(Value::String)
    }

    /// Calls a function of the script, and returns its first result.
    pub(super) fn call_back(&self, function: &Value, args: Vec<Value>) -> Result<Value> {
        let LuaRun {
            budget,
            callbacks,
            pcall,
            ..
        } = self.run;
        if callbacks.get() == MAX_CALLBACKS {
            return Err(self.error("C stack overflow"));
        }
        budget.enforce(self.lua)?;
        callbacks.set(callbacks.get() + 1);
        let result = pcall.call::<(bool, Value)>((function, MultiValue::from(args)));
        callbacks.set(callbacks.get() - 1);
        RunBudget::lift(self.lua)?;
        match result? {
            (true, value) => self.check().map(|()| value),
            (false, error) => Err(self.raise(self.caught(&error)?)),
        }
    }

    /// Returns the error to raise, which the script will see as `value`.
    pub(super) fn raise(&self, value: Value) -> Error {
        self.run.raised.set(Some(value));
        Error::runtime("an error of the script")
    }

    /// An error message that starts with the position of the caller, as those of Lua's libraries
    /// do.
    pub(super) fn error(&self, message: &str) -> Error {
        let caller = self.lua.inspect_stack(1, |frame| frame.source().what);
        let position = self.position().filter(|_| caller != Some("C"));
        let prefix = position.map_or_default(|position| position.prefix);
        match self.new_string((prefix + message).as_bytes()) {
            Ok(message) => self.raise(message),
            Err(error) => error,
        }
    }

    pub(super) fn bad_argument(&self, at: usize, problem: &str) -> Error {
        let named = self.lua.inspect_stack(0, |frame| {
            let names = frame.names();
            let name = names.name.unwrap_or("?".into()).into_owned();
            (name, names.name_what == Some("method"))
        });
        let (name, is_method) = named.unwrap_or_default();
        self.error(&match at + usize::from(!is_method) {
            0 => format!("calling '{name}' on bad self ({problem})"),
            number => format!("bad argument #{number} to '{name}' ({problem})"),
        })
    }

    pub(super) fn wrong_type(&self, at: usize, expected: &str) -> Error {
        let found = self.args.get(at).map_or("no value", type_name);
        self.bad_argument(at, &format!("{expected} expected, got {found}"))
    }

    /// The innermost line of the script on the stack. A tail call can have removed it.
    pub(super) fn position(&self) -> Option<ScriptLine> {
        (1..16).find_map(|level| {
            self.lua.inspect_stack(level, |frame| {
                let line = frame.current_line()?;
                let names = frame.source();
                let source = names.source.filter(|source| source != SANDBOX)?;
                Some(ScriptLine {
                    source: source.chars().take(256).collect(),
                    line,
                    prefix: format!("{}:{line}: ", names.short_src?),
                })
            })?
        })
    }

    /// Turns an error that Lua has caught into the value that the script should see. Fails if the
    /// script has to stop.
    pub(super) fn caught(&self, error: &Value) -> Result<Value> {
        self.check()?;
        match error {
            Value::Error(error) => match self.run.raised.take() {
                Some(raised) => Ok(raised),
                None if is_out_of_memory(error) => Err(self.run.budget.stop(Stop::Memory)),
                // `mlua` has no slots left for values.
                None => self.new_string(b"stack overflow"),
            },
            Value::String(text) if text == OUT_OF_MEMORY => Err(self.run.budget.stop(Stop::Memory)),
            Value::String(text) => self.relocate(text),
            other => Ok(other.clone()),
        }
    }

    /// Replaces a position in `sandbox.lua` at the start of a message with the position in the
    /// script.
    fn relocate(&self, message: &LuaString) -> Result<Value> {
        let bytes = message.as_bytes();
        let rest = bytes.strip_prefix(b"sandbox:");
        let Some(text) = rest.and_then(|rest| rest.splitn(2, |&byte| byte == b' ').nth(1)) else {
            return Ok(Value::String(message.clone()));
        };
        let prefix = self.position().map_or_default(|position| position.prefix);
        self.new_string(&[prefix.as_bytes(), text].concat())
    }
}

pub(super) fn is_out_of_memory(error: &Error) -> bool {
    match error {
        Error::CallbackError { cause, .. } => is_out_of_memory(cause),
        other => matches!(other, Error::MemoryError(_)),
    }
}

/// The name of a type in Lua 5.1.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// The value of a number. `mlua` presents whole numbers as integers, but Lua 5.1 has only doubles.
#[expect(clippy::cast_precision_loss, reason = "the integer came from a double")]
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(integer) => Some(integer as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}
