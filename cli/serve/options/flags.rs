//! Options from the command line.

use std::ffi::OsStr;

use clap::builder::ValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use super::credentials;
use super::declaration::Options;
use super::error::Error;
use super::layer::Layer;

/// The flags of `tenure serve`, as texts. They are parsed after the merge, where errors can leave
/// secrets out.
pub(crate) struct Flags(ArgMatches);

impl Flags {
    pub(super) fn layer(
        &self,
        declared: &[Arg],
        warnings: &mut Vec<String>,
    ) -> Result<Layer, Error> {
        let mut layer = Layer::default();
        for option in declared {
            let id = option.get_id().as_str();
            if self.0.value_source(id) != Some(ValueSource::CommandLine) {
                continue;
            }
            let flag = format!("--{}", option.get_long().unwrap_or(id));
            let mut texts = vec![];
            for text in self.0.get_raw(id).into_iter().flatten() {
                match text.to_str() {
                    Some(list) if id == "users" && credentials::reads_as_list(list) => {
                        warnings.push(format!(
                            "{flag} is read as several users: if a comma is part of a password, put the user in the file"
                        ));
                        texts.extend(list.split(',').map(OsStr::new));
                    }
                    _ => texts.push(text),
                }
            }
            layer.set(option, flag, &texts)?;
        }
        Ok(layer)
    }
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        Options::augment_args(command).mut_args(|option| {
            option
                .value_parser(ValueParser::os_string())
                .allow_negative_numbers(true)
                .hide_env_values(true)
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.clone_from(matches);
        Ok(())
    }
}

impl std::fmt::Debug for Flags {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Flags").finish_non_exhaustive()
    }
}
