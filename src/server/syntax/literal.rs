//! Refuses the text that a failed template, or a file of variables, leaves instead of a value.

use crate::secret::{is_placeholder, lines, trim_text};

pub fn check_password(text: &str) -> Result<(), String> {
    check_literal(trim_text(text)).map_err(|cause| format!("the password {cause}"))
}

/// The secrets of a group, which have commas or line breaks between them.
pub fn check_secrets(text: &str) -> Result<Vec<String>, String> {
    let check = |secret: &str| {
        check_literal(secret).map_err(|cause| format!("the secret {cause}"))?;
        if secret.len() < 16 {
            return Err(
                "a secret needs 16 characters or more: `openssl rand -hex 16` makes one".to_owned(),
            );
        }
        Ok(secret.to_owned())
    };
    let list = lines(text).collect::<Vec<_>>().join(",");
    list.split(',').map(trim_text).map(check).collect()
}

pub fn check_user_name(text: &str) -> Result<(), String> {
    check_literal(text).map_err(|cause| format!("the name {cause}"))?;
    if text.trim() != text || text.starts_with(['[', '"', '\'']) || text.contains(',') {
        return Err(
            "write the name without spaces, commas, quotes or brackets around it".to_owned(),
        );
    }
    Ok(())
}

/// A node with a mangled name would form a second cluster, and grant the same locks.
pub fn check_cluster_name(text: &str) -> Result<(), String> {
    check_literal(text).map_err(|cause| format!("the name {cause}"))?;
    if text.trim() != text {
        return Err("the name begins or ends with a space: remove it".to_owned());
    }
    Ok(())
}

pub fn check_literal_path(text: &str) -> Result<(), String> {
    check_literal(text).map_err(|cause| format!("the path {cause}"))
}

/// Refuses a path that a shell has not expanded or unquoted.
pub fn check_plain_path(text: &str) -> Result<(), String> {
    if text.contains("://")
        || text.contains("${")
        || text.starts_with(['~', '$', '"', '\''])
        || text.trim() != text
    {
        return Err(
            "write a plain path: no URL, no variable, and no quotes or spaces around it".to_owned(),
        );
    }
    Ok(())
}

fn check_literal(text: &str) -> Result<(), &'static str> {
    if ["", "\"\"", "''"].contains(&text.trim()) {
        Err("is empty: give one, or leave the option out")
    } else if text.contains(['\n', '\r']) {
        Err("contains a line break: remove it")
    } else if is_placeholder(text) {
        Err("is a placeholder that was not replaced: give the value itself")
    } else {
        Ok(())
    }
}
