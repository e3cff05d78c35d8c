//! Options from the environment.
//!
//! Other programs also set variables that begin with `TENURE_`, so an unknown one is only a
//! warning. But it stops the start if the server would be unsafe without it: if it looks like
//! credentials, TLS, the file of options, a group or a cluster.

use std::ffi::{OsStr, OsString};

use clap::Arg;

use super::credentials;
use super::error::Error;
use super::layer::{Layer, advice, find, refuse_action};
use crate::secrets::HIDDEN;

const PREFIX: &str = "TENURE_";
/// A name is suspicious if one of its words begins with one of these.
const STEMS: [&str; 15] = [
    "ACL",
    "AUTH",
    "CERT",
    "CFG",
    "CONF",
    "CRED",
    "KEYFILE",
    "LOGIN",
    "PASS",
    "PW",
    "REQUIREPASS",
    "SECRET",
    "SSL",
    "TLS",
    "USER",
];
/// A name is suspicious if it is within this edit distance of one of these.
const GUARDED: [(&str, usize); 12] = [
    ("TENURE_CLUSTER", 1),
    ("TENURE_CONFIG", 2),
    ("TENURE_GROUP", 1),
    ("TENURE_GROUP_NAME", 0),
    ("TENURE_KEY_FILE", 0),
    ("TENURE_PASSWORD", 3),
    ("TENURE_STORE", 1),
    ("TENURE_STORE_CA", 0),
    ("TENURE_TLS_CERT", 2),
    ("TENURE_TLS_KEY", 2),
    ("TENURE_USER", 1),
    ("TENURE_USERS", 1),
];

pub(super) fn layer(
    declared: &[Arg],
    environment: &[(OsString, OsString)],
    warnings: &mut Vec<String>,
) -> Result<Layer, Error> {
    let spell = |option: &str| format!("{PREFIX}{}", option.to_uppercase().replace('-', "_"));
    let mut layer = Layer::default();
    for (name, value) in environment {
        let name = name.to_string_lossy();
        // A file of variables may leave a byte order mark or spaces around a name.
        let normal = name.trim_matches(|character: char| !character.is_alphanumeric());
        let normal = normal.to_uppercase().replace(['-', '.'], "_");
        let rest = normal.strip_prefix(PREFIX);
        let option = rest.and_then(|rest| find(declared, &rest.to_lowercase()));
        if let Some(option) = option.filter(|_| name == normal || cfg!(windows)) {
            refuse_action(option, &name)?;
            layer.set(option, name.into_owned(), &texts(&normal, value)?)?;
        } else if !is_foreign(&normal, value) {
            // With a colon or a space in the place of `=`, the value is part of the name.
            let name = match name.trim().split_once([':', ' ', '\t']) {
                Some((start, _)) => format!("{start} {HIDDEN}").into(),
                None => name,
            };
            let advice = || advice(declared, rest.unwrap_or(&normal), spell);
            if is_suspicious(&normal) {
                let origin = format!("the variable {name:?} must be corrected or unset");
                return Err(Error::invalid(origin, advice()));
            }
            if rest.is_some() {
                warnings.push(format!("{name} is ignored: {}", advice()));
            }
        }
    }
    Ok(layer)
}

fn texts<'a>(name: &str, value: &'a OsStr) -> Result<Vec<&'a OsStr>, Error> {
    match (name, value.to_str()) {
        ("TENURE_USERS", Some(list)) => Ok(list.split(',').map(OsStr::new).collect()),
        ("TENURE_USER", Some(user)) if credentials::reads_as_list(user) => Err(Error::invalid(
            name,
            "this may be one user or several: put several in TENURE_USERS, and one with such a password in the file",
        )),
        _ => Ok(vec![value]),
    }
}

/// Whether the variable belongs to tests, `tenure run` or `tenure cluster`, or is one that
/// Kubernetes sets for a service such as `tenure` or `tenure-tls`.
fn is_foreign(name: &str, value: &OsStr) -> bool {
    let is_numbered =
        |(_, port): (&str, &str)| port.starts_with(|character: char| character.is_ascii_digit());
    let of_run = [
        "TENURE_SERVER",
        "TENURE_DB",
        "TENURE_CA_FILE",
        "TENURE_LOCK",
        "TENURE_TOKEN",
        "TENURE_HOLDERS",
        "TENURE_NODES",
        "TENURE_NETWORK_SECRET",
        "TENURE_NETWORK_SECRET_FILE",
    ];
    name.starts_with("TENURE_TEST_")
        || of_run.contains(&name)
        || name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.split_once("_PORT_").is_some_and(is_numbered)
        || name.ends_with("_PORT") && value.to_string_lossy().contains("://")
}

fn is_suspicious(name: &str) -> bool {
    let rest = name.strip_prefix("TENURE");
    let has_stem = |word: &str| STEMS.iter().any(|stem| word.starts_with(stem));
    let is_near = |&(known, errors): &(&str, usize)| {
        // With two errors in the prefix, it is another word: `SECURE_PASSWORD`.
        strsim::osa_distance(known, name)
            <= if rest.is_some() {
                errors
            } else {
                errors.min(1)
            }
    };
    rest.is_some_and(|rest| {
        rest.split('_').any(has_stem) || rest.contains("PASSW") || rest.ends_with("_KEY")
    }) || GUARDED.iter().any(is_near)
}
