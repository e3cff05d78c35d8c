//! Mistakes by which a server would start without the tokens and locks that it should have, and
//! grant them again.

use std::ffi::OsString;

use super::declaration::Options;
use super::error::Error;
use super::layer::Layer;

/// The file by which a used data directory is recognised.
pub(super) const TOKENS: &str = "tokens";

/// Likely names for `TENURE_DATA` and for the variables of a cluster. Scripts may also use them to
/// fill in flags.
const FOR_DATA: [&str; 5] = [
    "TENURE_DATADIR",
    "TENURE_DATA_DIR",
    "TENURE_DATA_DIRECTORY",
    "TENURE_DATA_PATH",
    "TENURE_DIR",
];
const FOR_CLUSTER: [&str; 4] = [
    "TENURE_CLUSTER_ID",
    "TENURE_CLUSTER_NAME",
    "TENURE_STORE_URI",
    "TENURE_STORE_URL",
];

/// Refuses such a mistake, or returns a warning if it may be none. `layers` begins with the
/// defaults.
pub(super) fn check(
    options: &Options,
    layers: &[Layer],
    environment: &[(OsString, OsString)],
) -> Result<Option<String>, Error> {
    let rank = |field| {
        layers
            .iter()
            .rposition(|layer| layer.origin(field).is_some())
    };
    let names_data = rank("data") > Some(0);
    let uses_data = options.uses_data();
    for (is_unset, names, meant) in [
        (uses_data && !names_data, &FOR_DATA[..], "TENURE_DATA"),
        (
            !options.is_node(),
            &FOR_CLUSTER[..],
            "TENURE_CLUSTER and TENURE_STORE",
        ),
    ] {
        let is_set = |name: &&&str| environment.iter().any(|(set, _)| set == **name);
        if is_unset && let Some(name) = names.iter().find(is_set) {
            let cause = format!("there is no such option: unset it, or set {meant}");
            return Err(Error::invalid(*name, cause));
        }
    }

    if uses_data || !options.data.join(TOKENS).exists() {
        return Ok(None);
    }
    let (flag, is_overridden) = if options.is_node() {
        ("--cluster", false)
    } else {
        ("--in-memory", rank("in_memory") > rank("data"))
    };
    let cause = format!(
        "{} has the tokens and locks of an earlier server. With {flag} they are ignored",
        options.data.display()
    );
    if names_data && !is_overridden {
        let advice = "remove one of the two options";
        return Err(Error::invalid("--data", format!("{cause}: {advice}")));
    }
    Ok(Some(cause))
}
