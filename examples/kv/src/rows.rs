//! The data: rows that refuse stale tokens, and the steps of a two-phase commit. `client.rs` has
//! their order.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Row {
    pub(crate) value: Option<i64>,
    /// The highest token that has read or written the row.
    fence: u64,
    pub(crate) intent: Option<Intent>,
}

/// A value that counts only if its transaction commits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) value: i64,
    /// The key of the row that has the transaction's outcome.
    pub(crate) record: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// Returns the row. From now on it refuses lower tokens.
    Read {
        token: u64,
    },
    Stage {
        token: u64,
        intent: Intent,
    },
    /// Stores a transaction's outcome in its record, unless that has one. Returns the record.
    Decide {
        commit: bool,
    },
    /// Turns the intent of that transaction into the value, or drops it.
    Resolve {
        record: String,
        commit: bool,
    },
    /// Removes a record whose intents are resolved.
    Remove,
}

impl Change {
    /// Returns the row, unless it was removed. The error describes a stale token.
    pub(crate) fn apply(
        self,
        key: String,
        rows: &mut BTreeMap<String, Row>,
    ) -> Result<Option<Row>, String> {
        if let Self::Remove = self {
            rows.remove(&key);
            return Ok(None);
        }
        let row = rows.entry(key).or_default();
        if let Self::Read { token } | Self::Stage { token, .. } = self {
            if token < row.fence {
                return Err(format!(
                    "token {token} is stale: the row has seen {}",
                    row.fence
                ));
            }
            row.fence = token;
        }
        match self {
            Self::Stage { intent, .. } => row.intent = Some(intent),
            Self::Decide { commit } => _ = row.value.get_or_insert(commit.into()),
            Self::Resolve { record, commit } => {
                let intent = row.intent.take_if(|intent| intent.record == record);
                row.value = intent
                    .filter(|_| commit)
                    .map(|intent| intent.value)
                    .or(row.value);
            }
            Self::Read { .. } | Self::Remove => {}
        }
        Ok(Some(row.clone()))
    }
}
