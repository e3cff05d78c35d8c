//! The names of the fields by which a Lua table stands for a reply.

use mlua::{Lua, LuaString, Result};

/// The keys that give a table a RESP type. They are made once, since short scripts use them.
pub(super) struct RespFields {
    pub(super) err: LuaString,
    pub(super) ok: LuaString,
    pub(super) double: LuaString,
    pub(super) big_number: LuaString,
    pub(super) verbatim_string: LuaString,
    pub(super) map: LuaString,
    pub(super) set: LuaString,
}

impl RespFields {
    pub(super) fn new(lua: &Lua) -> Result<Self> {
        Ok(Self {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim_string: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
        })
    }
}
