//! The requests by which a node of a group forwards a command to the leader. A transaction is
//! queued here, and sent whole.

use std::time::Instant;

use super::call::{AfterCommand, ClientContext, Forward, MultiState, WaitingClient};
use crate::server::group::{ForwardedRequest, WatchUse};
use crate::server::resp::Replies;

/// About the bytes that the protocol adds to a word.
const WORD_OVERHEAD: usize = 11;

/// What a leader does about a command of its own client, if the command's batch is lost.
#[derive(Debug)]
pub(crate) enum Repetition {
    Forward(Forward),
    /// Replies nil to an `EXEC` whose watches have ended with the keyspace.
    Abort {
        is_resp3: bool,
    },
    /// Disconnects the client, since a transaction has changed the state of its connection.
    Close,
}

impl Repetition {
    /// Call it before the command runs. `None` if its reply holds whatever becomes of the batch.
    pub(crate) fn of(client: &ClientContext, is_resp3: bool, words: &[&[u8]]) -> Option<Self> {
        let name = words.first()?;
        let open = &client.transaction;
        if !open.is_open {
            return (!is(name, "WATCH")).then(|| Self::Forward(single(client, is_resp3, words)));
        } else if !is(name, "EXEC") {
            return None;
        }
        Some(
            if open.has(|command| matches!(command.name, "SELECT" | "HELLO" | "AUTH")) {
                Self::Close
            } else if open.is_dirty || !open.watches.is_empty() {
                Self::Abort { is_resp3 }
            } else {
                Self::Forward(transaction(client, is_resp3, open))
            },
        )
    }

    pub(crate) fn memory(&self) -> usize {
        match self {
            Self::Forward(forward) => forward.request.bytes.capacity(),
            Self::Abort { .. } | Self::Close => 0,
        }
    }
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn request(
    client: &ClientContext,
    is_resp3: bool,
    commands: &[&[impl AsRef<[u8]>]],
    watching: WatchUse,
) -> ForwardedRequest {
    let mut encoded = Replies::default();
    let words = commands.iter().flat_map(|words| words.iter());
    encoded
        .bytes
        .reserve_exact(words.map(|word| word.as_ref().len() + WORD_OVERHEAD).sum());
    for words in commands {
        encoded.bulks(words.iter());
    }
    ForwardedRequest {
        bytes: encoded.bytes,
        commands: commands.len(),
        db: client.db,
        is_resp3,
        watching,
        is_operator: client.is_operator,
        needs_operator: client.needs_operator,
        waits_since: None,
        has_receipt: true,
        is_in_doubt: false,
    }
}

fn single(client: &ClientContext, is_resp3: bool, words: &[&[u8]]) -> Forward {
    let may_wait = ["BLPOP", "BRPOP", "BLMOVE", "BRPOPLPUSH"]
        .iter()
        .any(|name| is(words[0], name))
        || is(words[0], "TENURE.LOCK") && words.iter().skip(3).any(|word| is(word, "WAIT"));
    let mut request = request(client, is_resp3, &[words], WatchUse::Unrelated);
    request.has_receipt = !is(words[0], "TENURE.GROUP") && !is(words[0], "SENTINEL");
    request.waits_since = may_wait.then(Instant::now);
    Forward {
        request,
        is_transaction: false,
    }
}

/// A command outside of a transaction.
pub(super) fn command(client: &mut ClientContext, is_resp3: bool, words: &[&[u8]]) -> AfterCommand {
    let forward = if is(words[0], "WATCH")
        && !std::mem::replace(&mut client.transaction.is_watching_remotely, true)
    {
        // The leader may still have the watches of a transaction that was discarded here.
        let commands = [&[&b"UNWATCH"[..]], words];
        Forward {
            request: request(client, is_resp3, &commands, WatchUse::Begins),
            is_transaction: false,
        }
    } else {
        single(client, is_resp3, words)
    };
    AfterCommand::Forward(Box::new(forward))
}

/// The rest of a wait.
pub(crate) fn wait(client: &ClientContext, is_resp3: bool, waiting: &WaitingClient) -> Forward {
    let words: Vec<&[u8]> = waiting.words.iter().map(Vec::as_slice).collect();
    let mut forward = single(client, is_resp3, &words);
    forward.request.waits_since = Some(waiting.since);
    forward
}

pub(super) fn transaction(
    client: &ClientContext,
    is_resp3: bool,
    transaction: &MultiState,
) -> Forward {
    let is_watching = transaction.is_watching_remotely;
    let [unwatch, multi, exec] =
        ["UNWATCH", "MULTI", "EXEC"].map(|name| [name.as_bytes().to_vec()]);
    let mut commands: Vec<&[Vec<u8>]> = if is_watching {
        vec![&multi]
    } else {
        vec![&unwatch, &multi]
    };
    for (_, words) in &transaction.queue {
        commands.push(words);
    }
    commands.push(&exec);
    let watching = if is_watching {
        WatchUse::Needed
    } else {
        WatchUse::Unrelated
    };
    let request = request(client, is_resp3, &commands, watching);
    Forward {
        request,
        is_transaction: true,
    }
}
