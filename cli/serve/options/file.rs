//! Options from the TOML file. Errors name a line and never quote it, since it may have a password.

use std::fs;
use std::path::Path;

use clap::Arg;
use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeTable, DeValue, ValueDeserializer};

use super::error::Error;
use super::layer::{Layer, advice, find, is_list, is_secret, refuse_action, value_name};

pub(super) fn layer(declared: &[Arg], path: &Path) -> Result<Layer, Error> {
    let unreadable = |cause| Error::File {
        path: path.to_owned(),
        cause,
    };
    let bytes = fs::read(path).map_err(|error| unreadable(error.to_string()))?;
    let line = |offset: usize| {
        bytes[..offset.min(bytes.len())]
            .split(|&byte| byte == b'\n')
            .count()
    };
    let source = str::from_utf8(&bytes).map_err(|error| {
        unreadable(format!(
            "line {}: not UTF-8: save the file in that encoding",
            line(error.valid_up_to())
        ))
    })?;
    let table = DeTable::parse(source).map_err(|error| {
        let line = line(error.span().map_or(0, |span| span.start));
        unreadable(format!("line {line}: not valid TOML: {}", error.message()))
    })?;
    if table.get_ref().is_empty() {
        // A template that has failed leaves such a file, without the passwords and the directory.
        return Err(Error::invalid(
            format!("--config {}", path.display()),
            "the file sets no option: fill it, or leave --config out",
        ));
    }
    let mut layer = Layer::default();
    for (key, value) in table.get_ref() {
        let name = key.get_ref();
        let origin = format!(
            "`{name}` in line {} of {}",
            line(key.span().start),
            path.display()
        );
        if value.get_ref().is_table() {
            return Err(Error::invalid(
                origin,
                "the file has no sections or tables: write OPTION = VALUE",
            ));
        }
        let Some(option) = find(declared, name) else {
            return Err(Error::invalid(
                origin,
                advice(declared, name, |known| format!("`{known}`")),
            ));
        };
        if option.get_id() == "config" {
            return Err(Error::invalid(
                origin,
                "a file can't include another one: put all options in one",
            ));
        }
        refuse_action(option, &origin)?;
        let texts = match value.get_ref() {
            // It leaves an option of another type unset. Where that leaves no user, the check of
            // all credentials refuses it.
            DeValue::Boolean(false)
                if value_name(option) != "BOOLEAN" && (!is_secret(option) || is_list(option)) =>
            {
                Ok(vec![])
            }
            DeValue::Array(values)
                if !values.is_empty() || !is_secret(option) || is_list(option) =>
            {
                values
                    .iter()
                    .map(|value| text(option, value, source))
                    .collect()
            }
            _ => text(option, value, source).map(|text| vec![text]),
        };
        let texts = texts.map_err(|cause| Error::invalid(&origin, cause))?;
        layer.set(option, origin, &texts)?;
    }
    Ok(layer)
}

/// A value as a flag would give it.
fn text(option: &Arg, value: &Spanned<DeValue<'_>>, source: &str) -> Result<String, String> {
    let written = source.get(value.span()).unwrap_or_default();
    let expected = || format!("write \"{}\", in quotes", value_name(option));
    match (value.get_ref(), value_name(option)) {
        (DeValue::String(text), _) => Ok(text.to_string()),
        (DeValue::Boolean(_), "BOOLEAN")
        | (DeValue::Integer(_), "MODE")
        | (DeValue::Float(_), "DURATION" | "NUMBER" | "SIZE") => Ok(written.to_owned()),
        (DeValue::Integer(_), _) => {
            let number = ValueDeserializer::parse(written).and_then(i64::deserialize);
            let decimal = number.map_err(|_| expected())?.to_string();
            // The password `0x10` is not `16`.
            if is_secret(option) && decimal != written {
                Err(expected())
            } else {
                Ok(decimal)
            }
        }
        _ => Err(expected()),
    }
}
