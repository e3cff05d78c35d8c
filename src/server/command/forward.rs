//! The requests by which a node of a group forwards a command to the leader. A transaction is
//! queued here, and sent whole.

use std::time::Instant;

use super::call::{Client, Forward, Next};
use crate::server::group::{Request, Watching};
use crate::server::resp::Replies;

fn request(
    client: &Client,
    is_resp3: bool,
    commands: &[&[impl AsRef<[u8]>]],
    watching: Watching,
) -> Request {
    let mut encoded = Replies::default();
    for words in commands {
        encoded.bulks(words.iter());
    }
    Request {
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

/// A command outside of a transaction.
pub(crate) fn command(client: &mut Client, is_resp3: bool, words: &[&[u8]]) -> Next {
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let may_wait = ["BLPOP", "BRPOP", "BLMOVE", "BRPOPLPUSH"]
        .iter()
        .any(|name| is(words[0], name))
        || is(words[0], "TENURE.LOCK") && words[3..].iter().any(|word| is(word, "WAIT"));
    let mut request = if is(words[0], "WATCH")
        && !std::mem::replace(&mut client.transaction.is_watching_remotely, true)
    {
        // The leader may still have the watches of a transaction that was discarded here.
        request(
            client,
            is_resp3,
            &[&[&b"UNWATCH"[..]], words],
            Watching::Begins,
        )
    } else {
        request(client, is_resp3, &[words], Watching::Unrelated)
    };
    request.has_receipt = !is(words[0], "TENURE.GROUP") && !is(words[0], "SENTINEL");
    request.waits_since = may_wait.then(Instant::now);
    Next::Forward(Box::new(Forward {
        request,
        is_transaction: false,
    }))
}

pub(super) fn transaction<'q>(
    client: &Client,
    is_resp3: bool,
    queue: impl Iterator<Item = &'q [Vec<u8>]>,
    is_watching: bool,
) -> Next {
    let [unwatch, multi, exec] =
        ["UNWATCH", "MULTI", "EXEC"].map(|name| [name.as_bytes().to_vec()]);
    let mut commands: Vec<&[Vec<u8>]> = if is_watching {
        vec![&multi]
    } else {
        vec![&unwatch, &multi]
    };
    for words in queue {
        commands.push(words);
    }
    commands.push(&exec);
    let watching = if is_watching {
        Watching::Needed
    } else {
        Watching::Unrelated
    };
    let request = request(client, is_resp3, &commands, watching);
    Next::Forward(Box::new(Forward {
        request,
        is_transaction: true,
    }))
}
