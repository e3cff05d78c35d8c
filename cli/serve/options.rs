//! The options of the server. A flag comes first, then a variable, then the file, then the default.
//!
//! Each option is one field of [`Options`]. `#[arg]` declares its flag, variable, default and help,
//! and `#[serde]` its parser. The sources give texts, which the crate `config` merges and
//! deserializes. So a value means the same wherever it is written. An option without a variable is
//! a flag only.
//!
//! ```text
//! declaration.rs   the options, and the server that they describe
//! flags.rs         the command line
//! variables.rs     the environment, and misspelt variables
//! file.rs          the TOML file
//! layer.rs         the texts of one source, and their merge
//! values.rs        numbers, durations, sizes, booleans, paths, addresses
//! cluster.rs       the values of a cluster node
//! group.rs         the values of a group's node
//! credentials.rs   users and passwords
//! secret_files.rs  secrets from files
//! location.rs      where a relative data directory was last used
//! storage.rs       mistakes by which a server would forget its tokens and locks
//! ```

#[cfg(feature = "cluster")]
mod cluster;
mod credentials;
mod declaration;
mod error;
mod file;
mod flags;
mod group;
mod layer;
mod location;
mod secret_files;
mod storage;
#[cfg(test)]
mod tests;
mod values;
mod variables;

use std::ffi::OsString;

pub(super) use self::declaration::Options;
pub(super) use self::error::Error;
pub(crate) use self::flags::Flags;
use self::layer::Layer;
pub(super) use self::location::locate_data;
pub(crate) use self::values::Log;

/// Merges the flags, the variables, the file that one of them names, and the defaults.
pub(super) fn read(
    flags: &Flags,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Options, Error> {
    let declared = declaration::declared();
    let mut warnings = vec![];
    let flags = flags.layer(&declared, &mut warnings)?;
    let environment: Vec<_> = environment.into_iter().collect();
    let variables = variables::layer(&declared, &environment, &mut warnings)?;
    let mut layers = vec![Layer::defaults(&declared)?, variables, flags];
    secret_files::choose(&declared, &mut layers)?;
    let mut options: Options = layer::merge(&declared, &layers)?;
    if let Some(path) = &options.config {
        layers.insert(1, file::layer(&declared, path)?);
        secret_files::choose(&declared, &mut layers)?;
        options = layer::merge(&declared, &layers)?;
    }
    layers.push(secret_files::layer(&declared, &options, &layers)?);
    options = layer::merge(&declared, &layers)?;
    options.check()?;
    warnings.extend(storage::check(&options, &layers, &environment)?);
    options.warnings = warnings;
    Ok(options)
}
