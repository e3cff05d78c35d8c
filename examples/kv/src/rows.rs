//! The data: rows that refuse stale tokens, and the steps of a two-phase commit. `client.rs` has
//! their order.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::{Answer, Keys, Refusal, Reply};

/// The rows of one group.
#[derive(Serialize, Deserialize)]
pub(crate) struct Rows {
    own: Option<Table>,
    /// The tables that have left, by their first keys, for a request that is repeated.
    given: BTreeMap<String, Table>,
}

/// All rows in a range of keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Table {
    pub(crate) keys: Keys,
    rows: BTreeMap<String, Row>,
}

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

impl Rows {
    pub(crate) fn new(keys: Option<Keys>) -> Self {
        let rows = BTreeMap::new();
        Self {
            own: keys.map(|keys| Table { keys, rows }),
            given: BTreeMap::new(),
        }
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.own.as_ref().is_some_and(|own| own.keys.has(key))
    }

    pub(crate) fn change(&mut self, key: String, change: Change) -> Reply {
        match &mut self.own {
            Some(own) if own.keys.has(&key) => change.apply(key, &mut own.rows),
            _ => Err(Refusal::Elsewhere),
        }
    }

    /// Removes the rows from that key on, and returns them for another group to take.
    pub(crate) fn give(&mut self, start: String) -> Reply {
        if let Some(own) = &mut self.own
            && own.keys.has(&start)
            && own.keys.start != start
        {
            let rows = own.rows.split_off(&start);
            let end = std::mem::replace(&mut own.keys.end, start.clone());
            let keys = Keys {
                start: start.clone(),
                end,
            };
            self.given.insert(start.clone(), Table { keys, rows });
        }
        let given = self.given.get(&start).cloned().map(Answer::Table);
        given.ok_or_else(|| Refusal::Failed(start + " is not inside the group's keys"))
    }

    pub(crate) fn take(&mut self, table: Table) -> Reply {
        match &self.own {
            None => self.own = Some(table),
            Some(own) if own.keys.start == table.keys.start => {}
            Some(_) => return Err(Refusal::Failed("the group has other keys".into())),
        }
        Ok(Answer::Done)
    }
}

impl Change {
    /// Returns the row, unless it was removed.
    fn apply(self, key: String, rows: &mut BTreeMap<String, Row>) -> Reply {
        if let Self::Remove = self {
            rows.remove(&key);
            return Ok(Answer::Done);
        }
        let row = rows.entry(key).or_default();
        if let Self::Read { token } | Self::Stage { token, .. } = self {
            if token < row.fence {
                let reason = format!("token {token} is stale: the row has seen {}", row.fence);
                return Err(Refusal::Over(reason));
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
        Ok(Answer::Row(row.clone()))
    }
}
