//! Error replies. The first word of each is a code that clients match.

use crate::server::keyspace::{LockError, Unserved, WrongType};
use crate::server::node::{CLOSED, ServerNode};
use crate::server::refusals::RefusingLimit;
use crate::server::router::{CommandRoute, Deployment};

pub(super) const SYNTAX: &str = "ERR syntax error";
pub(super) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub(super) const OVERFLOW: &str = "ERR increment or decrement would overflow";
pub(super) const NOT_IN_TRANSACTION: &str = "ERR Command not allowed inside a transaction";
pub(super) const SLOW_PATTERN: &str = "ERR the pattern takes too long to match: shorten it";
pub(super) const WRONG_TYPE: &str = WrongType::REPLY;

/// An error reply.
pub(super) struct CommandError(pub(super) String);

impl CommandError {
    /// The error of a limit, which is counted and logged. The text must not quote the request.
    pub(super) fn at_limit(node: &ServerNode, limit: RefusingLimit, text: &str) -> Self {
        node.stats.refusals.add(limit, text);
        text.into()
    }

    /// The error of a keyspace that refuses all commands.
    pub(super) fn of_keyspace(node: &ServerNode, refusal: &str) -> Self {
        if refusal.starts_with("MISCONF") {
            return Self::at_limit(node, RefusingLimit::Disk, refusal);
        }
        refusal.into()
    }

    /// An error that quotes a word of the request.
    pub(super) fn quoting(before: &str, word: &[u8], after: &str) -> Self {
        Self([before, &String::from_utf8_lossy(word), after].concat())
    }

    pub(super) fn wrong_arity(command: &str) -> Self {
        let name = command.to_lowercase();
        Self(format!(
            "ERR wrong number of arguments for '{name}' command"
        ))
    }
}

impl From<&str> for CommandError {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<WrongType> for CommandError {
    fn from(_: WrongType) -> Self {
        WRONG_TYPE.into()
    }
}

impl From<LockError> for CommandError {
    fn from(error: LockError) -> Self {
        error.reply().into()
    }
}

/// The error for a command whose shard is not served here. `None` if a group's leader has to run
/// it.
pub(super) fn unserved(
    node: &ServerNode,
    cause: Unserved,
    route: CommandRoute,
) -> Option<CommandError> {
    match (cause, &node.router.placement) {
        (Unserved::Refused(refusal), _) => Some(CommandError::of_keyspace(node, refusal)),
        (Unserved::Absent, Deployment::Standalone) => Some(CLOSED.into()),
        (Unserved::Absent, Deployment::Cluster(cluster)) => {
            Some(CommandError(cluster.redirect(route)))
        }
        (Unserved::Absent, Deployment::Group(_)) => None,
    }
}
