//! The commands.
//!
//! Each runs in one step ([`Store::at`]) and answers at once, but for `TENURE.LOCK … WAIT` and `BLPOP`, which return what the
//! connection has to wait for. Errors have the texts that clients look for.

mod about;
#[cfg(feature = "cluster")]
mod cluster;
mod lock;
mod script;
mod set;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tenure::{AcquireError, FencingToken, Mode, RenewError};

use super::options::Options;
use super::resp::Replies;
use super::scripts::{self, Scripts};
use super::store::{Record, Refused, Store, View, WrongType};

/// The version that is announced. Clients go by it to choose commands: it must be one that had no newer ones than these.
const VERSION: &str = "7.0.0";

const SYNTAX: &str = "ERR syntax error";
const NO_INTEGER: &str = "ERR value is not an integer or out of range";
pub(super) const WRONG_TYPE: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The locks that are served, or those of one shard of a cluster.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) store: Store,
    pub(super) shared: Arc<Shared>,
    /// Held while a command runs. False if the shard is not served here any more.
    #[cfg(feature = "cluster")]
    is_open: parking_lot::RwLock<bool>,
}

/// What all connections share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) scripts: Scripts,
    pub(super) options: Options,
    pub(super) started: Instant,
    pub(super) clients: AtomicU64,
    pub(super) commands: AtomicU64,
    pub(super) granted: AtomicU64,
    pub(super) waiting: AtomicU64,
    /// The number of the next client.
    pub(super) next: AtomicU64,
    #[cfg(feature = "cluster")]
    pub(super) cluster: Option<Arc<super::cluster::Cluster>>,
}

impl std::ops::Deref for Server {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// A connection, as the commands see it.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) id: u64,
    pub(super) db: u32,
    pub(super) is_known: bool,
    pub(super) name: Vec<u8>,
}

impl Client {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            id: shared.next.fetch_add(1, Ordering::Relaxed),
            db: 0,
            is_known: shared.options.is_open(),
            name: vec![],
        }
    }
}

/// What a connection has to do after a command.
#[derive(Debug)]
pub(super) enum Next {
    /// The reply is written.
    Go,
    Close,
    /// The client waits for a lock.
    Wait(Wanted),
    /// The client waits for a signal of that name, so long at the most.
    Signal(Vec<u8>, Option<Duration>),
}

/// A lock that a client waits for.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) name: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) ttl: Duration,
    pub(super) mode: Mode,
    /// `None` for as long as it takes.
    pub(super) patience: Option<Duration>,
}

/// A reply that is an error.
struct Failed(String);

impl From<&str> for Failed {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl From<WrongType> for Failed {
    fn from(_: WrongType) -> Self {
        WRONG_TYPE.into()
    }
}

impl From<Refused> for Failed {
    fn from(refused: Refused) -> Self {
        Self(text_of(&refused))
    }
}

/// What a client is told. The first word is one that clients try again after, if that is of use.
pub(super) fn text_of(refused: &Refused) -> String {
    match refused {
        Refused::Held => "TRYAGAIN the lock is held".to_owned(),
        Refused::Storage(error) => {
            format!("MISCONF the lock can't be saved, and was not granted: {error}")
        }
        Refused::Acquire(error @ AcquireError::CapacityExceeded { .. }) => format!("OOM {error}"),
        Refused::Acquire(
            error @ (AcquireError::TokensNotReserved { .. } | AcquireError::AuthorityLost),
        ) => format!("TRYAGAIN {error}"),
        Refused::Renew(
            error @ (RenewError::TokensNotReserved { .. } | RenewError::AuthorityLost),
        ) => format!("TRYAGAIN {error}"),
        Refused::Renew(error) => format!("ERR {error}"),
        Refused::Acquire(error) => format!("ERR {error}"),
    }
}

type Done = Result<Next, Failed>;

impl Server {
    pub(super) fn new(store: Store, shared: Arc<Shared>) -> Self {
        Self {
            store,
            shared,
            #[cfg(feature = "cluster")]
            is_open: parking_lot::RwLock::new(true),
        }
    }

    /// Runs `work`, unless this is a shard that is not served here any more.
    #[cfg(feature = "cluster")]
    pub(super) fn while_open<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let is_open = self.is_open.read();
        is_open.then(work)
    }

    #[cfg(not(feature = "cluster"))]
    #[expect(
        clippy::unused_self,
        clippy::unnecessary_wraps,
        reason = "a shard may be closed"
    )]
    pub(super) fn while_open<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        Some(work())
    }

    /// Runs a command, which has a name at least.
    pub(super) fn run(&self, client: &mut Client, words: &[&[u8]], replies: &mut Replies) -> Next {
        self.commands.fetch_add(1, Ordering::Relaxed);
        let before = replies.bytes.len();
        match self.dispatch(client, words, replies) {
            Ok(next) => next,
            Err(Failed(text)) => {
                replies.bytes.truncate(before);
                replies.error(&text);
                Next::Go
            }
        }
    }

    fn dispatch(&self, client: &mut Client, words: &[&[u8]], replies: &mut Replies) -> Done {
        let name = upper(words[0]);
        let (command, rest) = (&*name, &words[1..]);
        if !client.is_known && !matches!(command, b"AUTH" | b"HELLO" | b"QUIT" | b"RESET") {
            return Err("NOAUTH Authentication required.".into());
        }
        let Some(range) = arguments(command) else {
            return self.of_connection(client, command, rest, replies);
        };
        if !range.contains(&rest.len()) {
            return Err(few(words[0]));
        }
        match command {
            b"SET" => self.set(client, rest, replies)?,
            b"EXPIRE" => {
                let millis = integer(rest[1])?.saturating_mul(1000);
                self.expire(client, rest, millis, replies)?;
            }
            b"PEXPIRE" => self.expire(client, rest, integer(rest[1])?, replies)?,
            b"EVAL" | b"EVALSHA" => self.eval(client, command == b"EVAL", rest, replies)?,
            b"SCRIPT" => self.script_command(rest, replies)?,
            b"TENURE.LOCK" => return self.lock(client, rest, replies),
            b"BLPOP" => return Ok(Next::Signal(rest[0].to_vec(), seconds(rest[1])?)),
            b"KEYS" => {
                let mut names = self.names(client.db);
                names.retain(|name| matches(rest[0], name));
                replies.array(names.len());
                for name in names {
                    replies.bulk(&name);
                }
            }
            b"DBSIZE" => replies.count(self.names(client.db).len()),
            b"FLUSHDB" | b"FLUSHALL" => {
                let db = (command == b"FLUSHDB").then_some(client.db);
                self.store.clear(db)?;
                #[cfg(feature = "cluster")]
                for server in self.cluster.iter().flat_map(|cluster| cluster.here()) {
                    server.while_open(|| server.store.clear(db)).transpose()?;
                }
                replies.ok();
            }
            _ => self.of_names(client, command, rest, replies)?,
        }
        Ok(Next::Go)
    }

    /// The commands that read names, or take locks away.
    fn of_names(
        &self,
        client: &Client,
        command: &[u8],
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Result<(), Failed> {
        let takes_value = matches!(
            command,
            b"DELIFEQ" | b"DELEX" | b"SADD" | b"TENURE.UNLOCK" | b"TENURE.RENEW" | b"TENURE.TOKEN"
        );
        let names = if takes_value { &rest[..1] } else { rest };
        let mut view = self.view(client, names);
        match command {
            b"GET" => self.get(&mut view, rest[0], replies)?,
            b"MGET" => {
                replies.array(rest.len());
                for name in rest {
                    if self.get(&mut view, name, replies).is_err() {
                        replies.nil();
                    }
                }
            }
            b"DEL" | b"UNLINK" => {
                let mut gone = 0;
                for name in rest {
                    gone += i64::from(view.remove(name, None)? > 0);
                }
                replies.number(gone);
            }
            b"DELIFEQ" | b"TENURE.UNLOCK" => {
                let gone = view.remove(rest[0], Some(rest[1]))?;
                replies.count(gone);
            }
            b"DELEX" => {
                let value = match rest[1..] {
                    [] => None,
                    [how, value] if how.eq_ignore_ascii_case(b"IFEQ") => Some(value),
                    _ => return Err(SYNTAX.into()),
                };
                let gone = view.remove(rest[0], value)?;
                replies.number(i64::from(gone > 0));
            }
            b"EXISTS" => replies.count(rest.iter().filter(|name| view.exists(name)).count()),
            b"TYPE" => {
                let is_list = view.signals(rest[0]) == Ok(1);
                replies.simple(match view.holders(rest[0]) {
                    Ok([]) => "none",
                    Ok(_) => "string",
                    Err(WrongType) if is_list => "list",
                    Err(WrongType) => "set",
                });
            }
            b"TTL" | b"PTTL" => {
                let left = self.left(&mut view, rest[0]);
                replies.number(match left {
                    Some(millis) if command == b"TTL" => (millis + 500) / 1000,
                    Some(millis) => millis,
                    None if view.exists(rest[0]) => -1,
                    None => -2,
                });
            }
            b"PERSIST" => {
                let has_ttl = self.left(&mut view, rest[0]).is_some();
                let changed = has_ttl && set_ttl_of_all(&mut view, rest[0], None)?;
                replies.number(i64::from(changed));
            }
            b"LLEN" => {
                let signals = view.signals(rest[0])?;
                replies.count(signals);
            }
            b"SADD" => {
                let added = view.add_members(rest[0], &rest[1..])?;
                replies.count(added);
            }
            b"TENURE.RENEW" => {
                if !rest[2].eq_ignore_ascii_case(b"PX") {
                    return Err(SYNTAX.into());
                }
                let ttl = milliseconds(rest[3])?;
                let renewed = match rest[4..] {
                    [] => view.set_ttl(rest[0], rest[1], Some(ttl))?,
                    [first, token, second, least]
                        if first.eq_ignore_ascii_case(b"TOKEN")
                            && second.eq_ignore_ascii_case(b"ATLEAST") =>
                    {
                        let tokens = (self::token(token)?, self::token(least)?);
                        view.raise(rest[0], rest[1], tokens, ttl)?
                    }
                    _ => return Err(SYNTAX.into()),
                };
                replies.number(i64::from(renewed));
            }
            // `TENURE.TOKEN`.
            _ => {
                let mut held = view.holders(rest[0])?.iter();
                match held.find(|held| held.value() == rest[1]) {
                    Some(held) => replies.number(held.token().get().cast_signed()),
                    None => replies.nil(),
                }
            }
        }
        Ok(())
    }

    fn names(&self, db: u32) -> Vec<Box<[u8]>> {
        #[cfg(feature = "cluster")]
        if let Some(cluster) = &self.cluster {
            return cluster
                .here()
                .flat_map(|server| server.store.names(db))
                .collect();
        }
        self.store.names(db)
    }

    fn view<'s>(&'s self, client: &Client, names: &'s [&'s [u8]]) -> View<'s> {
        if let [name] = names
            && self.lock_of(name).len() == name.len()
        {
            return self.store.at_one(client.db, name);
        }
        // A token is asked for under a name of its own, and stands with the lock.
        let both = |name: &'s &'s [u8]| {
            let lock = self.lock_of(name);
            let other = (lock.len() < name.len()).then_some(lock);
            std::iter::once(*name).chain(other)
        };
        self.store.at(client.db, names.iter().flat_map(both))
    }

    /// The name of the lock whose token goes by that name, or the name itself.
    fn lock_of<'n>(&self, name: &'n [u8]) -> &'n [u8] {
        name.strip_suffix(self.options.token_suffix.as_bytes())
            .filter(|lock| !lock.is_empty() && lock.len() < name.len())
            .unwrap_or(name)
    }

    fn get(&self, view: &mut View<'_>, name: &[u8], replies: &mut Replies) -> Result<(), Failed> {
        let lock = self.lock_of(name);
        let first = view.first(lock)?;
        if lock.len() < name.len() {
            match first {
                Some(held) => replies.text(&held.token().get().to_string()),
                None => replies.nil(),
            }
        } else {
            replies.bulk_or_nil(first.map(Record::value));
        }
        Ok(())
    }

    /// How many milliseconds the lock lasts, rounded down. `None` if it has no TTL, or is not there.
    fn left(&self, view: &mut View<'_>, name: &[u8]) -> Option<i64> {
        let now = self.store.locks.now();
        let held = view.holders(name).ok()?.iter().map(Record::ends);
        let ends = held.max_by_key(|ends| (ends.is_none(), *ends))??;
        let left = ends.saturating_duration_since(now).as_millis();
        Some(i64::try_from(left).unwrap_or(i64::MAX))
    }

    pub(super) fn reply_granted(&self, token: FencingToken, replies: &mut Replies) {
        self.granted.fetch_add(1, Ordering::Relaxed);
        replies.number(token.get().cast_signed());
    }
}

/// The answer to a client that would overwrite a lock which may be there.
const QUIET: &str =
    "LOADING the last process has crashed: locks that it may have granted are waited for";

fn unknown(text: &[u8]) -> Failed {
    let sum = scripts::sum(text);
    Failed(format!(
        "ERR this server runs no Lua, and script {sum} is not one of the lock clients that it knows"
    ))
}

/// How many arguments a command about locks may have; `None` for all other commands.
fn arguments(command: &[u8]) -> Option<RangeInclusive<usize>> {
    Some(match command {
        b"DBSIZE" => 0..=0,
        b"FLUSHDB" | b"FLUSHALL" => 0..=1,
        b"GET" | b"LLEN" | b"TYPE" | b"TTL" | b"PTTL" | b"PERSIST" | b"KEYS" => 1..=1,
        b"DELEX" => 1..=3,
        b"MGET" | b"DEL" | b"UNLINK" | b"EXISTS" | b"SCRIPT" => 1..=usize::MAX,
        b"BLPOP" | b"DELIFEQ" | b"TENURE.UNLOCK" | b"TENURE.TOKEN" => 2..=2,
        b"EXPIRE" | b"PEXPIRE" => 2..=3,
        b"SET" => 2..=12,
        b"SADD" | b"EVAL" | b"EVALSHA" => 2..=usize::MAX,
        b"TENURE.RENEW" => 4..=8,
        b"TENURE.LOCK" => 4..=9,
        _ => return None,
    })
}

/// A word that is a command or an option, in capital letters.
#[derive(Clone, Copy)]
struct Upper {
    letters: [u8; 16],
    length: usize,
}

/// A word that is too long for any of them is the empty one.
fn upper(word: &[u8]) -> Upper {
    let mut upper = Upper {
        letters: [0; 16],
        length: 0,
    };
    if let Some(letters) = upper.letters.get_mut(..word.len()) {
        letters.copy_from_slice(word);
        upper.letters.make_ascii_uppercase();
        upper.length = word.len();
    }
    upper
}

impl std::ops::Deref for Upper {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.letters[..self.length]
    }
}

fn few(command: &[u8]) -> Failed {
    let name = String::from_utf8_lossy(command).to_lowercase();
    Failed(format!(
        "ERR wrong number of arguments for '{name}' command"
    ))
}

/// Of all who have the lock. False if there is none.
fn set_ttl_of_all(view: &mut View<'_>, name: &[u8], ttl: Option<Duration>) -> Result<bool, Failed> {
    let held = view.holders(name)?.iter();
    let values: Vec<Vec<u8>> = held.map(|held| held.value().to_vec()).collect();
    let mut changed = false;
    for value in values {
        changed |= view.set_ttl(name, &value, ttl)?;
    }
    Ok(changed)
}

fn integer(word: &[u8]) -> Result<i64, Failed> {
    // Most are short, and have no sign.
    if matches!(word.len(), 1..=18) && word.iter().all(u8::is_ascii_digit) {
        let add = |number, digit: &u8| number * 10 + i64::from(digit - b'0');
        return Ok(word.iter().fold(0, add));
    }
    let text = std::str::from_utf8(word).ok();
    let number = text.and_then(|text| text.parse().ok());
    number.ok_or(NO_INTEGER.into())
}

/// For how long a client waits; `None` for as long as it takes.
fn seconds(word: &[u8]) -> Result<Option<Duration>, Failed> {
    let number = std::str::from_utf8(word)
        .ok()
        .and_then(|text| text.parse().ok());
    let time = number.and_then(|number| Duration::try_from_secs_f64(number).ok());
    let time = time.ok_or("ERR timeout is not a float or out of range")?;
    Ok((!time.is_zero()).then_some(time))
}

fn token(word: &[u8]) -> Result<FencingToken, Failed> {
    FencingToken::try_from(integer(word)?).map_err(|error| Failed(format!("ERR {error}")))
}

/// A TTL.
fn milliseconds(word: &[u8]) -> Result<Duration, Failed> {
    match u64::try_from(integer(word)?) {
        Ok(millis) if millis > 0 => Ok(Duration::from_millis(millis)),
        _ => Err("ERR invalid expire time".into()),
    }
}

/// Whether a name is meant by a pattern with `*` and `?`. Takes time in the product of their lengths at most.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let (mut at, mut of) = (0, 0);
    // Where the last `*` stands, and what it has taken so far.
    let mut star: Option<(usize, usize)> = None;
    while of < name.len() {
        match pattern.get(at) {
            Some(b'*') => {
                star = Some((at, of));
                at += 1;
            }
            Some(&byte) if byte == b'?' || byte == name[of] => {
                at += 1;
                of += 1;
            }
            _ => match &mut star {
                Some((place, taken)) => {
                    *taken += 1;
                    (at, of) = (*place + 1, *taken);
                }
                None => return false,
            },
        }
    }
    pattern[at..].iter().all(|&byte| byte == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_means_what_it_says() {
        for (pattern, name, meant) in [
            ("*", "", true),
            ("*", "a", true),
            ("a*", "abc", true),
            ("a*c", "abcbc", true),
            ("a*d", "abc", false),
            ("a?c", "abc", true),
            ("a?c", "ac", false),
            ("", "a", false),
            ("*b*", "abc", true),
            ("abc", "abc", true),
            ("abc*", "ab", false),
        ] {
            assert_eq!(
                matches(pattern.as_bytes(), name.as_bytes()),
                meant,
                "{pattern} {name}"
            );
        }
        let long = "a".repeat(20_000);
        assert!(!matches(b"*a*a*a*a*b", long.as_bytes()));
    }
}
