//! Secrets from files, as Docker and Kubernetes mount them.
//!
//! `--password-file` is another way to set `--password`, so the two have the same precedence. No
//! error names the file: its name may be the secret in the wrong place.

use clap::Arg;
use tenure::secret::files;

use super::credentials::reads_as_list;
use super::declaration::Options;
use super::error::Error;
use super::layer::{FILE_SUFFIX, Layer};

/// Leaves each secret to the last layer that sets it in either way.
pub(super) fn choose(declared: &[Arg], layers: &mut [Layer]) -> Result<(), Error> {
    for file in declared.iter().map(|option| option.get_id().as_str()) {
        let Some(field) = file.strip_suffix(FILE_SUFFIX) else {
            continue;
        };
        let mut is_set = false;
        for layer in layers.iter_mut().rev() {
            if is_set {
                layer.unset(field);
                layer.unset(file);
            }
            match (layer.origin(field), layer.origin(file)) {
                (None, None) => {}
                (Some(other), Some(origin)) => return Err(Error::repeated(origin, other)),
                _ => is_set = true,
            }
        }
    }
    Ok(())
}

/// The secrets in the files that the options name. Each is read once, since it may be a pipe.
pub(super) fn layer(declared: &[Arg], options: &Options, layers: &[Layer]) -> Result<Layer, Error> {
    let mut layer = Layer::default();
    for option in declared {
        let field = option.get_id().as_str();
        let file = format!("{field}{FILE_SUFFIX}");
        let origin = layers.iter().find_map(|layer| layer.origin(&file));
        let (Some(origin), Some(path)) = (origin, options.secret_file(field)) else {
            continue;
        };
        let text = files::read_text(path).map_err(|error| Error::SecretFile {
            origin: origin.to_owned(),
            cause: error.to_string(),
        })?;
        let texts =
            texts(field, &text, path.is_file()).map_err(|cause| Error::invalid(origin, cause))?;
        layer.set(option, origin.to_owned(), &texts)?;
    }
    Ok(layer)
}

/// The content of a file as flags would give it.
fn texts(field: &str, text: &str, is_regular: bool) -> Result<Vec<String>, &'static str> {
    let lines: Vec<_> = tenure::secret::lines(text).collect();
    match (field, &lines[..]) {
        (_, []) => Err("the file is empty: fill it, or leave the option out"),
        ("users", _) if lines.iter().any(|line| reads_as_list(line)) => Err(
            "a line may be one user or several: write one on each line, and one with such a password in --config",
        ),
        ("users", _) | (_, [_]) => Ok(lines.into_iter().map(str::to_owned).collect()),
        // Each login reads the file again, and tries all its lines.
        ("store_password", [first, ..]) if is_regular => Ok(vec![(*first).to_owned()]),
        ("group_secret", _) => Ok(vec![text.to_owned()]),
        _ => Err("the file has several lines: keep only that of the secret"),
    }
}
