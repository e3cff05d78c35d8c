//! Which writes an object has taken, so that a writer recognises its own.
//!
//! A client retries a put if its answer is lost. If the first one was done, the store refuses the
//! second, as if another writer had come first. So each put leaves an id in an attribute of the
//! object, before the ids that were there already. After a refusal the writer reads the object
//! again and looks for its id.
//!
//! The ids are no part of the content. Objects without them are read and written as ever; only, a
//! writer that is refused may then have to say that it does not know the outcome.

use std::borrow::Cow;
use std::hash::{BuildHasher, RandomState};
use std::process;

use object_store::{Attribute, Attributes, Error};

/// One lower-case word is a valid name in every store.
const NAME: Attribute = Attribute::Metadata(Cow::Borrowed("tenurewrites"));
/// How many ids are kept, of 17 bytes each. S3 has 2 KB for all attributes of an object.
const KEPT: usize = 32;

/// The id of one call's write.
#[derive(Debug)]
pub(super) struct WriteId(String);

impl WriteId {
    pub(super) fn new() -> Self {
        // Each `RandomState` has keys of its own. A forked process has a copy of its parent's.
        let id = RandomState::new().hash_one(process::id());
        Self(format!("{id:016x}"))
    }
}

/// The ids of an object's last writes, the newest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Writes(String);

impl Writes {
    /// Those of an object that was read.
    ///
    /// If its last writer left no id, its version stands for that write.
    pub(super) fn of(attributes: &Attributes, version: Option<&str>) -> Self {
        match attributes.get(&NAME) {
            Some(ids) if !ids.is_empty() => Self(ids.to_string()),
            _ => {
                let version = version.unwrap_or_default().chars();
                let version: String = version.filter(char::is_ascii_alphanumeric).collect();
                Self(format!("version-{version}"))
            }
        }
    }

    /// Those of an object that is not there.
    pub(super) fn none() -> Self {
        Self("none".to_owned())
    }

    fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.split(' ')
    }

    pub(super) fn include(&self, write: &WriteId) -> bool {
        self.ids().any(|id| id == write.0)
    }

    /// Whether these go back to the newest of the others, so that every write since is among them.
    pub(super) fn go_back_to(&self, others: &Self) -> bool {
        let newest = others.ids().next();
        self.ids().any(|id| Some(id) == newest)
    }

    /// The attributes of an object that takes this write next, and had these before.
    pub(super) fn followed_by(&self, write: &WriteId, before: &Attributes) -> Attributes {
        let ids = std::iter::once(write.0.as_str()).chain(self.ids());
        let ids: Vec<_> = ids.take(KEPT).collect();
        let mut attributes = before.clone();
        attributes.insert(NAME, ids.join(" ").into());
        attributes
    }
}

/// Whether a refused put was sent once, so that it can't have been refused because of itself.
///
/// The clients of `object_store` show it in the text of their errors, and nowhere else. A text that
/// is not theirs proves nothing.
pub(super) fn was_sent_once(refusal: &Error) -> bool {
    let text = refusal.to_string();
    text.contains("Error performing PUT ") && !text.contains(" retries, max_retries: ")
}

#[cfg(test)]
mod tests;
