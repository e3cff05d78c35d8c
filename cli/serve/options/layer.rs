//! The texts that one source gives for options, and the merge of all sources.

use std::ffi::OsStr;

use clap::Arg;
use config::{Config, ConfigError, Map, Source, Value, ValueKind};

use super::declaration::Options;
use super::error::Error;
use crate::secrets::redact;

/// The field of a secret's file has the name of the secret's field, with this suffix.
pub(super) const FILE_SUFFIX: &str = "_file";

/// Texts under the names of the fields of [`Options`]. Each has its origin: a flag, a variable or a
/// line.
#[derive(Clone, Default)]
pub(super) struct Layer(Map<String, Value>);

impl Layer {
    pub(super) fn defaults(declared: &[Arg]) -> Result<Self, Error> {
        let mut layer = Self::default();
        for option in declared {
            if let [default] = option.get_default_values() {
                layer.set(option, "a default".to_owned(), &[default])?;
            }
        }
        Ok(layer)
    }

    /// The flag, variable or line that sets the field of that name.
    pub(super) fn origin(&self, field: &str) -> Option<&str> {
        self.0.get(field)?.origin()
    }

    /// Sets an option, which this source must not have set under another spelling.
    pub(super) fn set(
        &mut self,
        option: &Arg,
        origin: String,
        texts: &[impl AsRef<OsStr>],
    ) -> Result<(), Error> {
        let convert = |text: &OsStr| match text.to_str() {
            Some(text) => Ok(ValueKind::from(text)),
            None if cfg!(unix) && matches!(value_name(option), "FILE" | "DIRECTORY") => {
                Ok(text.as_encoded_bytes().to_vec().into())
            }
            None => Err(Error::invalid(&origin, "the value is not UTF-8")),
        };
        let value = match texts {
            _ if is_list(option) => {
                let values = texts.iter().map(|text| convert(text.as_ref()));
                values.collect::<Result<Vec<_>, _>>()?.into()
            }
            [] => return Ok(()),
            [text] => convert(text.as_ref())?,
            _ => return Err(Error::invalid(origin, "give one value, not several")),
        };
        let value = Value::new(Some(&origin), value);
        match self.0.insert(option.get_id().to_string(), value) {
            None => Ok(()),
            Some(other) => Err(Error::repeated(&origin, other.origin().unwrap_or_default())),
        }
    }

    pub(super) fn unset(&mut self, field: &str) {
        self.0.remove(field);
    }
}

impl Source for Layer {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, ConfigError> {
        Ok(self.0.clone())
    }
}

impl std::fmt::Debug for Layer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Parses the value that each option has in the last layer that sets it. A list replaces another
/// list as a whole.
pub(super) fn merge(declared: &[Arg], layers: &[Layer]) -> Result<Options, Error> {
    let merged = Config::builder().add_source(layers.to_vec()).build();
    merged.and_then(Config::try_deserialize).map_err(|error| {
        if let ConfigError::At {
            error,
            key: Some(key),
            ..
        } = &error
            && let Some(option) = declared.iter().find(|option| option.get_id() == key)
            && let Some(value) = layers.iter().rev().find_map(|layer| layer.0.get(key))
        {
            let file = format!("{}{FILE_SUFFIX}", key.trim_end_matches(FILE_SUFFIX));
            let is_hidden =
                is_secret(option) || layers.iter().any(|layer| layer.origin(&file).is_some());
            let cause = match &value.kind {
                ValueKind::String(text) if !is_hidden && !super::values::is_content(text) => {
                    format!("invalid value {:?}: {error}", redact(text))
                }
                _ => error.to_string(),
            };
            return Error::invalid(value.origin().unwrap_or(key), cause);
        }
        Error::invalid("the options", error.to_string())
    })
}

/// The kind of an option's value, as the help names it.
pub(super) fn value_name(option: &Arg) -> &str {
    let name = option.get_value_names().and_then(<[_]>::first);
    name.map_or("", |name| name.as_str())
}

pub(super) fn is_secret(option: &Arg) -> bool {
    value_name(option).ends_with("PASSWORD")
}

pub(super) fn is_list(option: &Arg) -> bool {
    option.get_id() == "users" || option.get_id() == "peers"
}

/// The option with this name, in which `_` stands for `-`.
pub(super) fn find<'a>(declared: &'a [Arg], name: &str) -> Option<&'a Arg> {
    let name = name.replace('_', "-");
    declared.iter().find(|option| {
        option.get_long() == Some(&name)
            || option
                .get_all_aliases()
                .is_some_and(|all| all.contains(&&*name))
    })
}

/// Refuses an option that would repeat its action at every start if a variable or the file gave it.
pub(super) fn refuse_action(option: &Arg, origin: &str) -> Result<(), Error> {
    if option.get_env().is_some() {
        return Ok(());
    }
    let flag = option.get_long().unwrap_or_default();
    Err(Error::invalid(
        origin,
        format!("this is for one run only: give it as the flag --{flag}"),
    ))
}

/// Advice about a name that no option has. `spell` writes the name of an option as the source does.
pub(super) fn advice(declared: &[Arg], name: &str, spell: impl Fn(&str) -> String) -> String {
    let name = name.to_lowercase().replace('_', "-");
    if !cfg!(feature = "cluster")
        && (["cluster", "store", "announce", "shards", "term"].contains(&&*name)
            || name.starts_with("store-"))
    {
        return "this program was built without the feature `cluster`".to_owned();
    }
    let known = declared.iter().filter_map(Arg::get_long);
    let similar = known.map(|known| (strsim::jaro(known, &name), known));
    match similar.max_by(|one, other| one.0.total_cmp(&other.0)) {
        Some((0.8.., known)) => format!("there is no such option: did you mean {}?", spell(known)),
        _ => "there is no such option: `tenure serve --help` lists all".to_owned(),
    }
}
