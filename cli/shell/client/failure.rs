//! Failed requests, and whether to retry them.

use std::io;

use crate::shell::escape;

/// The beginnings of the error replies that may be gone at the next try.
const TRANSIENT: [&str; 6] = [
    "CLUSTERDOWN",
    "ERR max number of clients",
    "LOADING",
    "MISCONF",
    "OOM",
    "TRYAGAIN",
];

const INDEPENDENT: &str = "--server lists independent servers, and each would grant the lock: give one \
                           server, or the nodes of one group or cluster";

#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) text: String,
    /// A later try, or another node, may succeed.
    pub(crate) is_transient: bool,
}

impl Failure {
    pub(crate) fn transient(text: &str) -> Self {
        Self {
            text: escape::message(text),
            is_transient: true,
        }
    }

    /// A reply of the wrong shape.
    pub(crate) fn unexpected() -> Self {
        Self {
            text: "the reply is not that of a lock server".to_owned(),
            is_transient: false,
        }
    }

    /// The listed addresses do not serve the same locks.
    pub(super) fn independent() -> Self {
        Self {
            text: INDEPENDENT.to_owned(),
            is_transient: false,
        }
    }

    pub(super) fn is_independent(&self) -> bool {
        self.text == INDEPENDENT
    }

    pub(super) fn timeout() -> Self {
        Self::transient("no reply in time")
    }

    /// An error reply.
    pub(super) fn reply(error: &str) -> Self {
        let text = if error.starts_with("NOAUTH") {
            "the server needs a password: set TENURE_PASSWORD, or give a --password-file that is not empty".to_owned()
        } else if error.starts_with("ERR unknown command") {
            // The rest of the reply repeats the arguments, which may be a password.
            "the server lacks a command: it is not `tenure serve`, or an older version".to_owned()
        } else {
            escape::message(error)
        };
        Self {
            text,
            is_transient: TRANSIENT.iter().any(|prefix| error.starts_with(prefix)),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::transient(&error.to_string())
    }
}
