//! The scripts of lock clients.
//!
//! Clients that need several commands to be atomic send Lua. Those of lock clients are a few dozen short texts with a
//! dozen meanings, so this server matches them by SHA-1 (`scripts.txt`), and runs no Lua. Any other script is refused:
//! a guess at what it means could lose a lock.

use std::collections::HashMap;

use foldhash::fast::RandomState;
use parking_lot::RwLock;
use sha1_smol::Sha1;

/// Texts that were sent and are not in the table word for word. A client whose text is forgotten sends it again.
const LEARNED: usize = 1_000;

/// What a script does to its keys. `ARGV[1]` is the value of the client's lock, `ARGV[2]` the TTL in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Does {
    /// Deletes the keys that the client has.
    Delete,
    /// Deletes all keys if the client has all.
    DeleteAll,
    /// Sets the TTL of all keys if the client has all.
    Expire,
    /// The same, but a TTL that is not positive changes nothing.
    ExpireIfPositive,
    /// The same by `SET`, so a TTL that is not positive is an error.
    SetAgain,
    /// `Expire` in seconds.
    ExpireSeconds,
    /// The same in seconds, and 0 is for no TTL.
    ExpireOrPersist,
    /// Adds to the TTL if the client has the key. Nothing if the key has no TTL.
    Add,
    /// The same if `ARGV[3]` is 0; otherwise it sets the TTL.
    Extend,
    /// The same, but a TTL that is not positive changes nothing.
    ExtendIfPositive,
    /// Takes all keys if all are free.
    Take,
    /// The same, and no TTL if the argument is empty.
    TakeForever,
    /// Takes all keys if all are free, or sets their TTL if the client has all.
    TakeOrExpire,
    /// The same, but takes free keys only if `ARGV[3]` is `yes`.
    TakeIfYes,
    /// The same, where a value is the client's if it has the same beginning. `ARGV[2]` is the length of the beginning,
    /// and `ARGV[3]` the TTL.
    Obtain,
    /// Reads the shortest TTL if the client has all keys.
    Ttl,
    /// The same in seconds.
    TtlSeconds,
    /// Reads value and TTL of a key, whoever has it.
    Values,
    /// Deletes the first key if the client has it, and leaves a signal under the second for `ARGV[2]` milliseconds.
    Unlock,
    /// The same, whoever has the first key.
    Reset,
    /// The same with all keys that begin with `lock:`. Their signals begin with `lock-signal:`.
    ResetAll,
    /// Sets the TTL of the first key to `ARGV[2]` seconds if the client has it. It must have a TTL.
    Renew,
}

/// What a script answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// The number of keys, or the TTL.
    Count,
    Number(i64),
    Ok,
    Nil,
    /// The text `ERR`, which is no error.
    Err,
    Error,
}

/// The meaning of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meaning {
    /// The number of keys that its text names. Further keys of a call are left alone.
    pub(super) keys: usize,
    pub(super) does: Does,
    /// If it did so.
    pub(super) done: Answer,
    /// If another client has a key.
    pub(super) other: Answer,
    /// If nobody has.
    pub(super) free: Answer,
}

/// The SHA-1 sum of a text, in hexadecimal, as clients send it.
pub(super) type Sum = [u8; 40];
type Table = HashMap<Sum, Meaning, RandomState>;

/// The known scripts by their SHA-1.
#[derive(Debug)]
pub(super) struct Scripts {
    known: Table,
    learned: RwLock<Table>,
}

impl Scripts {
    pub(super) fn new() -> Self {
        Self {
            known: lines().filter_map(read).collect(),
            learned: RwLock::default(),
        }
    }

    /// By the text of the script.
    pub(super) fn of_text(&self, text: &[u8]) -> Option<Meaning> {
        let sum = from_hex(sum(text).as_bytes())?;
        if let Some(meaning) = self.find(&sum) {
            return Some(meaning);
        }
        let words = words(text)?;
        let meaning = self.of_sum(self::sum(words.as_bytes()).as_bytes())?;
        let mut learned = self.learned.write();
        if learned.len() >= LEARNED {
            learned.clear();
        }
        learned.insert(sum, meaning);
        Some(meaning)
    }

    /// By its sum, in hexadecimal.
    pub(super) fn of_sum(&self, sum: &[u8]) -> Option<Meaning> {
        self.find(&from_hex(sum)?)
    }

    fn find(&self, sum: &Sum) -> Option<Meaning> {
        let known = self.known.get(sum).copied();
        known.or_else(|| self.learned.read().get(sum).copied())
    }
}

fn from_hex(text: &[u8]) -> Option<Sum> {
    let mut sum: Sum = text.try_into().ok()?;
    sum.make_ascii_lowercase();
    Some(sum)
}

/// The sum by which clients name a script.
pub(super) fn sum(text: &[u8]) -> String {
    Sha1::from(text).digest().to_string()
}

/// The words of a text with one space between them. Texts with the same words are the same program. `None` if there is
/// something in it that no lock client uses, such as an escape in a string.
fn words(text: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(text).ok()?;
    let mut rest = text.trim_start_matches('\u{feff}').trim_ascii_start();
    let mut words = String::new();
    while let Some(first) = rest.chars().next() {
        if let Some(comment) = rest.strip_prefix("--") {
            // One that may have several lines.
            if comment.starts_with('[') {
                return None;
            }
            rest = comment
                .split_once(['\n', '\r'])
                .map_or("", |(_, next)| next);
        } else if first == ';' {
            rest = &rest[1..];
        } else {
            let is_command = words.ends_with("redis . call (");
            if !words.is_empty() {
                words.push(' ');
            }
            if matches!(first, '"' | '\'') {
                let (inside, next) = rest[1..].split_once(first)?;
                if inside.contains(['\\', '\n', '"']) {
                    return None;
                }
                words.push('"');
                if is_command {
                    words.push_str(&inside.to_ascii_lowercase());
                } else {
                    words.push_str(inside);
                }
                words.push('"');
                rest = next;
            } else {
                let is_word = |it: char| it.is_ascii_alphanumeric() || it == '_';
                let length = rest.find(|it| !is_word(it)).unwrap_or(rest.len());
                let (word, next) = rest.split_at(length.max(first.len_utf8()));
                words.push_str(word);
                rest = next;
            }
        }
        rest = rest.trim_ascii_start();
    }
    Some(words)
}

fn lines() -> impl Iterator<Item = &'static str> {
    let lines = include_str!("scripts.txt").lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

fn read(line: &str) -> Option<(Sum, Meaning)> {
    let mut words = line.split(' ');
    let sum = from_hex(words.next()?.as_bytes())?;
    let keys = match words.next()? {
        "all" => usize::MAX,
        number => number.parse().ok()?,
    };
    let does = match words.next()? {
        "delete" => Does::Delete,
        "delete-all" => Does::DeleteAll,
        "expire" => Does::Expire,
        "expire-seconds" => Does::ExpireSeconds,
        "expire-or-persist" => Does::ExpireOrPersist,
        "expire-if-positive" => Does::ExpireIfPositive,
        "set-again" => Does::SetAgain,
        "add" => Does::Add,
        "extend-if-positive" => Does::ExtendIfPositive,
        "extend" => Does::Extend,
        "take" => Does::Take,
        "take-forever" => Does::TakeForever,
        "take-or-expire" => Does::TakeOrExpire,
        "take-if-yes" => Does::TakeIfYes,
        "obtain" => Does::Obtain,
        "ttl" => Does::Ttl,
        "ttl-seconds" => Does::TtlSeconds,
        "values" => Does::Values,
        "unlock" => Does::Unlock,
        "reset" => Does::Reset,
        "reset-all" => Does::ResetAll,
        "renew" => Does::Renew,
        _ => return None,
    };
    let mut answer = || {
        Some(match words.next()? {
            "n" => Answer::Count,
            "OK" => Answer::Ok,
            "nil" => Answer::Nil,
            "ERR" => Answer::Err,
            "error" => Answer::Error,
            number => Answer::Number(number.parse().ok()?),
        })
    };
    let meaning = Meaning {
        keys,
        does,
        done: answer()?,
        other: answer()?,
        free: answer()?,
    };
    Some((sum, meaning))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_the_table_is_a_script() {
        for line in lines() {
            let (sum, _) = read(line).expect(line);
            assert!(sum.iter().all(u8::is_ascii_hexdigit));
        }
        let known = Scripts::new().known.len();
        assert_eq!(known, lines().count(), "a sum is there twice");
    }

    #[test]
    fn a_script_is_known_by_its_words() {
        let does = |scripts: &Scripts, text: &str| {
            let meaning = scripts.of_text(text.as_bytes());
            meaning.map(|meaning| meaning.does)
        };
        let scripts = Scripts::new();
        for text in [
            r#"if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end"#,
            "-- Mine?\nif redis.call('GET', KEYS[1])==ARGV[1] then\n\treturn redis.call('DEL', KEYS[1]);\nelse return 0 end\n",
        ] {
            assert_eq!(does(&scripts, text), Some(Does::Delete), "{text}");
            let sum = sum(text.as_bytes()).to_uppercase();
            assert!(scripts.of_sum(sum.as_bytes()).is_some(), "it is learned");
        }
        for text in [
            "",
            "return 1",
            "'",
            "--[[ if redis",
            "é",
            // A carriage return ends a comment.
            "--\rdo return 0 end\nif redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) end",
            // Others have the lock, or it is another's argument.
            r#"if redis.call("get",KEYS[1]) ~= ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end"#,
            r#"if redis.call("get",KEYS[1]) == ARGV[2] then return redis.call("del",KEYS[1]) else return 0 end"#,
            r#"if redis.call("get",KEYS[1]) == "ARGV[1]" then return redis.call("del",KEYS[1]) else return 0 end"#,
        ] {
            assert_eq!(does(&scripts, text), None, "{text}");
        }
        assert_eq!(scripts.of_sum(b"\xff"), None);
    }

    #[test]
    fn no_more_texts_are_learned_than_there_is_room_for() {
        let scripts = Scripts::new();
        let text =
            "if redis.call('get',KEYS[1]) == ARGV[1] then return redis.call('del',KEYS[1]) end";
        for spaces in 0..=2 * LEARNED {
            let text = text.to_owned() + &" ".repeat(spaces);
            assert!(scripts.of_text(text.as_bytes()).is_some());
        }
        assert!(scripts.learned.read().len() <= LEARNED);
    }
}
