//! The table `bit`: operations on 32-bit integers, with the interface of Lua `BitOp`.

use mlua::{Lua, Result};

use super::native::{LuaCall, define};

type BitOperation = fn(u32, u32) -> u32;

pub(super) fn install(lua: &Lua) -> Result<()> {
    let bit = lua.create_table()?;
    // With the number of operands, where `None` is one or more.
    let operations: [(&str, Option<usize>, BitOperation); 8] = [
        ("band", None, |a, b| a & b),
        ("bor", None, |a, b| a | b),
        ("bxor", None, |a, b| a ^ b),
        ("lshift", Some(2), u32::wrapping_shl),
        ("rshift", Some(2), u32::wrapping_shr),
        ("arshift", Some(2), |a, b| {
            a.cast_signed().wrapping_shr(b).cast_unsigned()
        }),
        ("rol", Some(2), u32::rotate_left),
        ("ror", Some(2), u32::rotate_right),
    ];
    for (name, operands, operation) in operations {
        define(lua, &bit, name, move |call| {
            let mut result = bits(call, 0)?;
            for at in 1..operands.unwrap_or(call.args.len()) {
                result = operation(result, bits(call, at)?);
            }
            Ok(result.cast_signed())
        })?;
    }
    define(lua, &bit, "tobit", |call| Ok(bits(call, 0)?.cast_signed()))?;
    define(lua, &bit, "bnot", |call| Ok(!bits(call, 0)?.cast_signed()))?;
    define(lua, &bit, "bswap", |call| {
        Ok(bits(call, 0)?.cast_signed().swap_bytes())
    })?;
    define(lua, &bit, "tohex", to_hex)?;
    lua.globals().raw_set("bit", bit)
}

/// An argument, rounded to an integer, modulo 2^32.
fn bits(call: &LuaCall<'_>, at: usize) -> Result<u32> {
    // In this sum the unit is the lowest bit of the mantissa, and the sign is fixed.
    Ok((call.number(at)? + 1.5 * 2f64.powi(52)).to_bits() as u32)
}

/// A negative number of digits asks for upper case.
fn to_hex(call: &LuaCall<'_>) -> Result<String> {
    let all = format!("{:08x}", bits(call, 0)?);
    let digits = if call.args.len() > 1 {
        bits(call, 1)?.cast_signed()
    } else {
        8
    };
    let text = &all[8 - digits.unsigned_abs().min(8) as usize..];
    Ok(if digits < 0 {
        text.to_ascii_uppercase()
    } else {
        text.to_owned()
    })
}
