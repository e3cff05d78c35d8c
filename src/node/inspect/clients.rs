//! The clients of a cluster, and the choice of the one that an operator ends.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::found::Ended;
use super::messages::{ClientTally, Whom};
use crate::node::label::cut_label;

/// Names one run of a node that coordinates. A restart has the same label, and another id.
///
/// It prints as 16 hexadecimal digits, and parses from those.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId(pub(super) u64);

impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for ProcessId {
    type Err = ParseProcessIdError;

    fn from_str(text: &str) -> Result<Self, ParseProcessIdError> {
        let has_form = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| has_form);
        number.map(Self).ok_or(ParseProcessIdError)
    }
}

/// The text is not that of a [`ProcessId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParseProcessIdError;

impl fmt::Display for ParseProcessIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a process has 16 hexadecimal digits: take them from the list of clients")
    }
}

impl std::error::Error for ParseProcessIdError {}

/// One run of a node that coordinates, with what it has on all shards.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Client {
    /// Its [label](crate::node::NodeBuilder::label).
    pub label: String,
    /// Tells it from the others with that label.
    pub process: ProcessId,
    /// The number of its locks. A range counts once for each of its shards, and a reentrant lease
    /// once for each hold.
    pub locks: u64,
    /// The number of those locks that prepared transactions have.
    pub prepared: u64,
    /// The number of its waits.
    pub waits: u64,
    /// The age of its oldest lock.
    pub oldest: Option<Duration>,
    /// The time since its last call. `None` if only its locks have come to the nodes, by a move or
    /// a failover. A live client that has nothing to ask or renew is silent too.
    pub silent_for: Option<Duration>,
}

impl Client {
    pub(super) fn new(tally: ClientTally) -> Self {
        Self {
            label: tally.label,
            process: ProcessId(tally.origin),
            locks: tally.locks,
            prepared: tally.prepared,
            waits: tally.waits,
            oldest: tally.oldest,
            silent_for: tally.silent_for,
        }
    }

    /// Those that have called last come first.
    pub(super) fn silence(&self) -> Duration {
        self.silent_for.unwrap_or(Duration::MAX)
    }
}

/// The client that [`end_client`](super::Inspector::end_client) ends. It is made from a label or a
/// [`ProcessId`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientName(pub(super) Whom);

impl From<&str> for ClientName {
    fn from(label: &str) -> Self {
        Self(Whom::Label(cut_label(label).to_owned()))
    }
}

impl From<&String> for ClientName {
    fn from(label: &String) -> Self {
        label.as_str().into()
    }
}

impl From<ProcessId> for ClientName {
    fn from(process: ProcessId) -> Self {
        Self(Whom::Origin(process.0))
    }
}

/// The result of [`end_client`](super::Inspector::end_client).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EndedClient {
    /// The processes with that name, as they were before the call.
    pub found: Vec<Client>,
    /// Whether nothing was ended, since the label does not say which of those is dead. Repeat the
    /// call with a [`ProcessId`].
    pub is_ambiguous: bool,
    /// The process whose holders it has ended.
    pub process: Option<ProcessId>,
    /// What it has ended, and which shards have confirmed that.
    pub ended: Ended,
    /// The number of locks whose client no node knows. They stay. An earlier release may have
    /// granted them, or a node that does not coordinate.
    pub unnamed: u64,
}

impl EndedClient {
    /// Returns `true` if the client has nothing left, and all shards have confirmed that.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        !self.is_ambiguous && self.ended.is_complete()
    }
}

/// Which process a name stands for.
pub(super) enum ClientChoice {
    Process(ProcessId),
    /// None has a lock or a wait.
    Idle,
    Ambiguous,
}

impl ClientName {
    /// `found` has the processes with that name.
    pub(super) fn choose(&self, found: &[Client]) -> ClientChoice {
        if let Whom::Origin(origin) = self.0 {
            return ClientChoice::Process(ProcessId(origin));
        }
        let busy = found.iter().filter(|own| own.locks > 0 || own.waits > 0);
        // The last of several to call may be the restart of one that has nothing left.
        let is_succeeded = |own: &Client| found.iter().any(|other| other.silence() < own.silence());
        match busy.collect::<Vec<_>>()[..] {
            [] => ClientChoice::Idle,
            [only] if found.len() == 1 || is_succeeded(only) => ClientChoice::Process(only.process),
            _ => ClientChoice::Ambiguous,
        }
    }
}
