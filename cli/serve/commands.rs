//! The commands.
//!
//! Each runs in one step ([`Store::at`]) and answers at once, but for `TENURE.LOCK … WAIT` and `BLPOP`, which return what the
//! connection has to wait for. Replies and errors are those of Redis 7.0.

mod about;
mod arguments;
#[cfg(feature = "cluster")]
mod cluster;
mod lock;
mod script;
mod set;
mod table;
mod transaction;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tenure::{AcquireError, FencingToken, Mode, RenewError};

use self::arguments::{is_flush_mode, lock_ttl, seconds, token};
use self::table::Command;
use self::transaction::Transaction;
use super::glob;
use super::options::Options;
use super::resp::Replies;
use super::scripts::{self, Scripts};
use super::store::{Record, Refused, Store, View, WrongType};

/// The version that is announced. Clients go by it to choose commands: it must be one that had no newer ones than these.
const VERSION: &str = "7.0.0";

const SYNTAX: &str = "ERR syntax error";
const NO_INTEGER: &str = "ERR value is not an integer or out of range";
pub(super) const CLOSED: &str = "TRYAGAIN the shard is moving, or the server is shutting down";
pub(super) const WRONG_TYPE: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The locks that are served, or those of one shard of a cluster.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) store: Store,
    pub(super) shared: Arc<Shared>,
    /// False if these locks are not served here any more. Read and written under [`Shared::gate`].
    is_open: AtomicBool,
}

/// What all connections share.
#[derive(Debug)]
pub(super) struct Shared {
    /// Held shared while a command runs, and exclusively to run a transaction or to close a server.
    pub(super) gate: parking_lot::RwLock<()>,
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
    transaction: Transaction,
}

impl Client {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            id: shared.next.fetch_add(1, Ordering::Relaxed),
            db: 0,
            is_known: shared.options.is_open(),
            name: vec![],
            transaction: Transaction::default(),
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
    Wait(Arc<Server>, Wanted),
    /// The client waits for a signal of one of the names, up to a timeout.
    Signal(Arc<Server>, Vec<Vec<u8>>, Option<Duration>),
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
            is_open: AtomicBool::new(true),
        }
    }

    fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Runs `work` between transactions, unless the server is closed. Calls must not be nested.
    pub(super) fn while_open<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let _shared = self.gate.read();
        self.is_open().then(work)
    }

    /// Waits until all commands have ended. No other begins.
    pub(super) fn close(&self) {
        let _alone = self.gate.write();
        self.is_open.store(false, Ordering::Relaxed);
    }

    /// The servers that have this node's locks: itself, or its open shards.
    fn parts(self: &Arc<Self>) -> Vec<Arc<Self>> {
        #[cfg(feature = "cluster")]
        if let Some(cluster) = &self.cluster {
            return cluster.here().filter(|shard| shard.is_open()).collect();
        }
        vec![Arc::clone(self)]
    }

    #[cfg(not(feature = "cluster"))]
    #[expect(
        clippy::unused_self,
        clippy::unnecessary_wraps,
        reason = "a cluster has shards"
    )]
    fn route<'k>(&self, _: impl Iterator<Item = &'k [u8]>) -> Result<Option<Arc<Self>>, Failed> {
        Ok(None)
    }

    /// Answers a request of a client.
    pub(super) fn run(
        self: &Arc<Self>,
        client: &mut Client,
        words: &[&[u8]],
        replies: &mut Replies,
    ) -> Next {
        let Some(name) = words.first() else {
            return Next::Go;
        };
        self.commands.fetch_add(1, Ordering::Relaxed);
        self.admit(client, words, replies)
            .unwrap_or_else(|Failed(text)| {
                // A web page can make a browser send a request to this port. The lines of its body would be commands.
                let is_host = name
                    .get(..5)
                    .is_some_and(|it| it.eq_ignore_ascii_case(b"Host:"));
                if is_host || name.eq_ignore_ascii_case(b"POST") {
                    tracing::warn!(
                        client = client.id,
                        "closed a connection that sent an HTTP request"
                    );
                    replies.bytes.clear();
                    return Next::Close;
                }
                replies.error(&text);
                Next::Go
            })
    }

    /// Checks and routes a command, then queues or executes it.
    fn admit(
        self: &Arc<Self>,
        client: &mut Client,
        words: &[&[u8]],
        replies: &mut Replies,
    ) -> Done {
        let (rest, transaction) = (&words[1..], &mut client.transaction);
        let command = table::find(words).map_err(|failed| transaction.reject(words[0], failed))?;
        if !client.is_known && !matches!(command.name, "AUTH" | "HELLO" | "QUIT" | "RESET") {
            return Err(transaction.reject(words[0], "NOAUTH Authentication required.".into()));
        }
        let shard = self.route(command.keys(rest).iter().copied());
        let shard = shard.map_err(|failed| transaction.reject(words[0], failed))?;
        if transaction.defers(command) {
            transaction.enqueue(command, rest)?;
            replies.simple("QUEUED");
            return Ok(Next::Go);
        }
        if command.name == "EXEC" {
            return self.exec(client, replies).map(|()| Next::Go);
        }
        let server = shard.as_ref().unwrap_or(self);
        let next = server.while_open(|| server.execute(client, command, rest, replies));
        next.ok_or_else(|| CLOSED.into())
    }

    /// Runs a command and writes its reply, unless it has to wait. The caller holds the gate.
    fn execute(
        self: &Arc<Self>,
        client: &mut Client,
        command: &Command,
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Next {
        let before = replies.bytes.len();
        self.dispatch(client, command, rest, replies)
            .unwrap_or_else(|Failed(text)| {
                replies.bytes.truncate(before);
                replies.error(&text);
                Next::Go
            })
    }

    fn dispatch(
        self: &Arc<Self>,
        client: &mut Client,
        command: &Command,
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Done {
        match command.name {
            _ if command.is_asked_for_help(rest) => command.help(replies),
            "SET" => self.set(client, rest, replies)?,
            "EXPIRE" => self.expire(client, rest, (1000, "expire"), replies)?,
            "PEXPIRE" => self.expire(client, rest, (1, "pexpire"), replies)?,
            "EVAL" | "EVALSHA" => self.eval(client, command.name == "EVAL", rest, replies)?,
            "SCRIPT" => self.script_command(rest, replies)?,
            "TENURE.LOCK" => return self.lock(client, rest, replies),
            "WATCH" => {
                self.watch(client, rest)?;
                replies.ok();
            }
            "BLPOP" => {
                let names = command.keys(rest);
                let timeout = seconds(rest[names.len()])?;
                let mut view = self.view(client, names);
                for name in names {
                    if view.take_signal(name)? {
                        reply_signal(name, replies);
                        return Ok(Next::Go);
                    }
                }
                let names = names.iter().map(|name| name.to_vec()).collect();
                return Ok(Next::Signal(Arc::clone(self), names, timeout));
            }
            "KEYS" => {
                let mut names = self.names(client.db);
                names.retain(|name| glob::matches(rest[0], name));
                replies.bulks(names.iter());
            }
            "DBSIZE" => replies.count(self.names(client.db).len()),
            "FLUSHDB" | "FLUSHALL" => {
                if !is_flush_mode(rest) {
                    return Err(SYNTAX.into());
                }
                for part in self.parts() {
                    part.store
                        .clear((command.name == "FLUSHDB").then_some(client.db))?;
                }
                replies.ok();
            }
            name if command.keys(rest).is_empty() => {
                return self.of_connection(client, name, rest, replies);
            }
            _ => self.of_names(client, command, rest, replies)?,
        }
        Ok(Next::Go)
    }

    /// The commands that read names, or take locks away.
    fn of_names(
        &self,
        client: &Client,
        command: &Command,
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Result<(), Failed> {
        let mut view = self.view(client, command.keys(rest));
        let command = command.name.as_bytes();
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
            b"DEL" | b"UNLINK" => replies.number(view.remove_all(rest, None)?),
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
                let left = view.left(rest[0]);
                replies.number(match left {
                    Some(millis) if command == b"TTL" => millis.saturating_add(500) / 1000,
                    Some(millis) => millis,
                    None if view.exists(rest[0]) => -1,
                    None => -2,
                });
            }
            b"PERSIST" => {
                let has_ttl = view.left(rest[0]).is_some();
                let changed = has_ttl && view.set_ttl_of_all(rest[0], None)?;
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
                let ttl = lock_ttl(rest[3])?;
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

    fn names(self: &Arc<Self>, db: u32) -> Vec<Box<[u8]>> {
        self.parts()
            .iter()
            .flat_map(|part| part.store.names(db))
            .collect()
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

    /// The name that `GET name` reads. A real value comes before the token of another lock.
    fn source_of<'n>(&self, view: &mut View<'_>, name: &'n [u8]) -> &'n [u8] {
        let lock = self.lock_of(name);
        let is_token = lock.len() < name.len() && !view.exists(name) && view.holders(lock).is_ok();
        if is_token { lock } else { name }
    }

    fn get(&self, view: &mut View<'_>, name: &[u8], replies: &mut Replies) -> Result<(), Failed> {
        let lock = self.source_of(view, name);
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

/// The reply to `BLPOP`.
pub(super) fn reply_signal(name: &[u8], replies: &mut Replies) {
    replies.bulks([name, b"1"].iter());
}
