//! Tips for arguments in the form of `flock`. For these, clap would suggest passing the flag as the
//! command.

use std::ffi::OsStr;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Command};

/// The position of the command: after the name and the hidden arguments.
pub(super) const COMMAND_INDEX: usize = 4;

/// Hidden arguments, each of which fails with a tip.
pub(super) fn arguments() -> [Arg; 6] {
    let hidden = |id, tip| Arg::new(id).hide(true).value_parser(Tip(tip));
    let flag = |name, tip| {
        let flag = hidden(name, tip).long(name);
        flag.num_args(0..=1).default_missing_value("")
    };
    let separator = "put '--' before the command: tenure run NAME [OPTIONS] -- COMMAND";
    [
        hidden("program", separator).index(2),
        // Otherwise clap would report the `-l` of `tenure run NAME ls -l` first.
        hidden("argument", separator)
            .index(3)
            .allow_hyphen_values(true),
        flag("command", "to run a script, write: -- sh -c 'SCRIPT'")
            .id("script")
            .short('c'),
        flag("exclusive", "omit -x and --exclusive: that is the default").short('x'),
        flag("nonblock", "write --no-wait instead of --nonblock").alias("nb"),
        flag("timeout", "write --wait instead of --timeout"),
    ]
}

/// Refuses each value. It does not show the value, which may be part of a password.
#[derive(Clone)]
struct Tip(&'static str);

impl TypedValueParser for Tip {
    type Value = !;

    fn parse_ref(&self, _: &Command, _: Option<&Arg>, _: &OsStr) -> Result<!, clap::Error> {
        let text = format!("{}\n", self.0);
        Err(clap::Error::raw(ErrorKind::UnknownArgument, text))
    }
}
