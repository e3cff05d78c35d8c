//! The command table: names, arities and keys. A command is checked against it before it is routed, queued or run.

use super::Failed;
use super::arguments::{few, integer, upper};
use crate::serve::resp::Replies;

/// Which arguments of a command are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keys {
    None,
    First,
    All,
    AllButLast,
    /// The second argument is the number of keys that follow it.
    Counted,
}

/// A row of the table.
#[derive(Debug)]
pub(super) struct Command {
    pub(super) name: &'static str,
    /// The number of words, the name included. A negative number is a minimum, as in Redis.
    arity: isize,
    keys: Keys,
}

const fn row(name: &'static str, arity: isize, keys: Keys) -> Command {
    Command { name, arity, keys }
}

/// The search is linear, so the frequent commands come first.
const COMMANDS: &[Command] = &[
    row("SET", -3, Keys::First),
    row("EVALSHA", -3, Keys::Counted),
    row("TENURE.LOCK", -5, Keys::First),
    row("TENURE.UNLOCK", 3, Keys::First),
    row("TENURE.RENEW", -5, Keys::First),
    row("GET", 2, Keys::First),
    row("MGET", -2, Keys::All),
    row("DEL", -2, Keys::All),
    row("EVAL", -3, Keys::Counted),
    row("TENURE.TOKEN", 3, Keys::First),
    row("UNLINK", -2, Keys::All),
    row("EXISTS", -2, Keys::All),
    row("DELEX", -2, Keys::First),
    row("DELIFEQ", 3, Keys::First),
    row("TYPE", 2, Keys::First),
    row("EXPIRE", -3, Keys::First),
    row("PEXPIRE", -3, Keys::First),
    row("TTL", 2, Keys::First),
    row("PTTL", 2, Keys::First),
    row("PERSIST", 2, Keys::First),
    row("LLEN", 2, Keys::First),
    row("SADD", -3, Keys::First),
    row("BLPOP", -3, Keys::AllButLast),
    row("WATCH", -2, Keys::All),
    row("UNWATCH", 1, Keys::None),
    row("MULTI", 1, Keys::None),
    row("EXEC", 1, Keys::None),
    row("DISCARD", 1, Keys::None),
    row("SCRIPT", -2, Keys::None),
    row("KEYS", 2, Keys::None),
    row("DBSIZE", 1, Keys::None),
    row("FLUSHDB", -1, Keys::None),
    row("FLUSHALL", -1, Keys::None),
    row("PING", -1, Keys::None),
    row("ECHO", 2, Keys::None),
    row("SELECT", 2, Keys::None),
    row("AUTH", -2, Keys::None),
    row("HELLO", -1, Keys::None),
    row("QUIT", -1, Keys::None),
    row("RESET", 1, Keys::None),
    row("INFO", -1, Keys::None),
    row("CLIENT", -2, Keys::None),
    row("CONFIG", -2, Keys::None),
    row("COMMAND", -1, Keys::None),
    row("CLUSTER", -2, Keys::None),
    row("ASKING", 1, Keys::None),
    row("READONLY", 1, Keys::None),
    row("READWRITE", 1, Keys::None),
];

/// Commands whose second word is a subcommand, and the arities of those.
fn subcommands(command: &str) -> &'static [(&'static str, isize)] {
    match command {
        "SCRIPT" => &[("LOAD", 3), ("EXISTS", -3), ("FLUSH", -2), ("KILL", 2)],
        "CLIENT" => &[("SETNAME", 3), ("GETNAME", 2), ("ID", 2), ("SETINFO", 4)],
        "CONFIG" => &[("GET", -3)],
        "COMMAND" => &[
            ("COUNT", 2),
            ("INFO", -2),
            ("LIST", 2),
            ("DOCS", -2),
            ("GETKEYS", -3),
        ],
        "CLUSTER" => &[
            ("SLOTS", 2),
            ("SHARDS", 2),
            ("NODES", 2),
            ("INFO", 2),
            ("MYID", 2),
            ("KEYSLOT", 3),
        ],
        _ => &[],
    }
}

/// Errors repeat so many bytes of what the client has sent.
const EXCERPT: usize = 128;

fn named(name: &[u8]) -> Option<&'static Command> {
    let name = upper(name);
    COMMANDS.iter().find(|row| row.name.as_bytes() == &*name)
}

/// The row of a command, if it is known and has the right number of words.
pub(super) fn find(words: &[&[u8]]) -> Result<&'static Command, Failed> {
    let fits = |arity: isize| {
        words.len() == arity.unsigned_abs() || arity < 0 && words.len() > arity.unsigned_abs()
    };
    let command = named(words[0]).ok_or_else(|| unknown(words))?;
    let name = command.name;
    if !fits(command.arity) {
        return Err(few(name));
    }
    if let (known @ [_, ..], Some(word)) = (subcommands(name), words.get(1)) {
        match known
            .iter()
            .find(|it| word.eq_ignore_ascii_case(it.0.as_bytes()))
        {
            Some((_, arity)) if fits(*arity) => {}
            Some((subcommand, _)) => return Err(few(&format!("{name}|{subcommand}"))),
            None if command.is_asked_for_help(&words[1..]) => {}
            None => {
                let word = excerpt(word, EXCERPT);
                return Err(Failed(format!(
                    "ERR unknown subcommand '{word}'. Try {name} HELP."
                )));
            }
        }
    }
    Ok(command)
}

fn excerpt(word: &[u8], most: usize) -> String {
    String::from_utf8_lossy(&word[..word.len().min(most)]).into_owned()
}

fn unknown(words: &[&[u8]]) -> Failed {
    let mut arguments = String::new();
    for word in &words[1..] {
        if arguments.len() < EXCERPT {
            arguments.extend(["'", &excerpt(word, EXCERPT - arguments.len()), "' "]);
        }
    }
    let name = excerpt(words[0], EXCERPT);
    Failed(format!(
        "ERR unknown command '{name}', with args beginning with: {arguments}"
    ))
}

impl Command {
    /// The keys among the arguments, which [`find`] has counted.
    pub(super) fn keys<'r, W: AsRef<[u8]>>(&self, rest: &'r [W]) -> &'r [W] {
        match self.keys {
            Keys::None => &[],
            Keys::First => &rest[..1],
            Keys::All => rest,
            Keys::AllButLast => &rest[..rest.len() - 1],
            Keys::Counted => {
                let count = integer(rest[1].as_ref()).ok();
                let keys = count.and_then(|count| rest[2..].get(..usize::try_from(count).ok()?));
                keys.unwrap_or_default()
            }
        }
    }

    pub(super) fn is_asked_for_help(&self, rest: &[&[u8]]) -> bool {
        matches!(rest, [word] if word.eq_ignore_ascii_case(b"HELP"))
            && !subcommands(self.name).is_empty()
    }

    pub(super) fn help(&self, replies: &mut Replies) {
        replies.bulks(
            subcommands(self.name)
                .iter()
                .map(|(word, _)| format!("{} {word}", self.name)),
        );
    }

    /// The ten fields of Redis 7.
    fn describe(&self, replies: &mut Replies) {
        replies.array(10);
        replies.text(&self.name.to_lowercase());
        replies.number(self.arity as i64);
        let (flag, first_last_step) = match self.keys {
            Keys::None => ("fast", [0, 0, 0]),
            Keys::First => ("fast", [1, 1, 1]),
            Keys::All => ("fast", [1, -1, 1]),
            Keys::AllButLast => ("blocking", [1, -2, 1]),
            Keys::Counted => ("movablekeys", [0, 0, 0]),
        };
        replies.array(1);
        replies.simple(flag);
        for number in first_last_step {
            replies.number(number);
        }
        // ACL categories, tips, key specifications and subcommands.
        for _ in 0..4 {
            replies.array(0);
        }
    }
}

/// `COMMAND` and its subcommands. Clients of a cluster learn from it which words are keys.
pub(super) fn command(rest: &[&[u8]], replies: &mut Replies) -> Result<(), Failed> {
    let subcommand = rest.first().map(|word| upper(word));
    match (subcommand.as_deref(), rest.get(1..).unwrap_or_default()) {
        (Some(b"COUNT"), _) => replies.count(COMMANDS.len()),
        (Some(b"DOCS"), _) => replies.map(0),
        (Some(b"LIST"), _) => replies.bulks(COMMANDS.iter().map(|row| row.name.to_lowercase())),
        (Some(b"GETKEYS"), words) => {
            named(words[0]).ok_or("ERR Invalid command specified")?;
            let row =
                find(words).map_err(|_| "ERR Invalid number of arguments specified for command")?;
            if row.keys == Keys::None {
                return Err("ERR The command has no key arguments".into());
            }
            replies.bulks(row.keys(&words[1..]).iter());
        }
        (_, []) => {
            replies.array(COMMANDS.len());
            for row in COMMANDS {
                row.describe(replies);
            }
        }
        (_, names) => {
            replies.array(names.len());
            for name in names {
                match named(name) {
                    Some(row) => row.describe(replies),
                    None => replies.nil(),
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_among_the_words() {
        for (command, found) in [
            ("SET a b NX", "a"),
            ("del a b", "a b"),
            ("EVAL text 2 a b c", "a b"),
            ("EVAL text 9 a", ""),
            ("TENURE.LOCK a v PX 1", "a"),
            ("PING a", ""),
            ("BLPOP a b 1", "a b"),
            ("GET", ""),
        ] {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let keys = find(&words).map_or(&[][..], |row| row.keys(&words[1..]));
            assert_eq!(keys.join(&b' '), found.as_bytes(), "{command}");
        }
    }
}
