//! A row of the command table, and what its handler works with.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::arguments::{integer, upper};
use super::error::CommandError;
use crate::server::group::Request;
use crate::server::keyspace::{Access, LockError, Tickets, View, Wait, Want, Watch};
use crate::server::node::Node;
use crate::server::resp::Replies;
use crate::server::table::Kind;

pub(super) type CommandResult = Result<(), CommandError>;
/// Writes the reply, or returns an error, which replaces all that it has written.
pub(super) type Handler = fn(&mut Call<'_>) -> CommandResult;

pub(super) type Flags = u8;
/// Allowed before the client has authenticated.
pub(super) const NO_AUTH: Flags = 1;
/// Runs at once between `MULTI` and `EXEC`.
pub(super) const NO_QUEUE: Flags = 1 << 1;
/// It needs the locks, or a group's leader, even if it names no key.
pub(super) const USES_LOCKS: Flags = 1 << 2;
/// `COMMAND` reports it as blocking.
pub(super) const BLOCKING: Flags = 1 << 3;

/// `MGET` and `EXEC` stop at a reply of this size.
pub(super) const MAX_REPLY: usize = 64 << 20;
pub(super) const REPLY_TOO_LARGE: &str = "OOM the reply takes more than 64 MiB: split the request";

/// Errors quote at most this many bytes of a request.
const EXCERPT: usize = 128;

/// Which arguments of a command are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keys {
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
    pub(super) arity: isize,
    pub(super) keys: Keys,
    pub(super) flags: Flags,
    /// With subcommands, it runs for `HELP` and if there is no argument.
    pub(super) handler: Handler,
    pub(super) subcommands: &'static [Command],
}

impl Command {
    pub(super) const fn with(self, subcommands: &'static [Self]) -> Self {
        Self {
            subcommands,
            ..self
        }
    }

    pub(super) fn has(&self, flag: Flags) -> bool {
        self.flags & flag != 0
    }

    pub(super) fn uses_locks(&self) -> bool {
        self.keys != Keys::None || self.has(USES_LOCKS)
    }

    pub(super) fn named(table: &'static [Self], name: &[u8]) -> Option<&'static Self> {
        let name = upper(name);
        table.iter().find(|row| row.name.as_bytes() == &*name)
    }

    /// The row of a command or its subcommand, if it is known and has the right number of words.
    pub(super) fn find(
        table: &'static [Self],
        words: &[&[u8]],
    ) -> Result<&'static Self, CommandError> {
        let fits = |row: &Self| {
            let count = row.arity.unsigned_abs();
            words.len() == count || row.arity < 0 && words.len() > count
        };
        let command = Self::named(table, words[0]).ok_or_else(|| unknown(words))?;
        let name = command.name;
        if !fits(command) {
            return Err(CommandError::wrong_arity(name));
        }
        let ([_, ..], Some(word)) = (command.subcommands, words.get(1)) else {
            return Ok(command);
        };
        match Self::named(command.subcommands, word) {
            Some(subcommand) if fits(subcommand) => Ok(subcommand),
            Some(subcommand) => Err(CommandError::wrong_arity(&format!(
                "{name}|{}",
                subcommand.name
            ))),
            None if words.len() == 2 && word.eq_ignore_ascii_case(b"HELP") => Ok(command),
            None => {
                let word = excerpt(word, EXCERPT);
                Err(CommandError(format!(
                    "ERR unknown subcommand '{word}'. Try {name} HELP."
                )))
            }
        }
    }

    /// The keys among the arguments, which [`find`](Self::find) has counted.
    pub(super) fn keys<'a, W: AsRef<[u8]>>(&self, args: &'a [W]) -> &'a [W] {
        match self.keys {
            Keys::None => &[],
            Keys::First => &args[..1],
            Keys::All => args,
            Keys::AllButLast => &args[..args.len() - 1],
            Keys::Counted => {
                let count = integer(args[1].as_ref()).ok();
                let keys = count.and_then(|count| args[2..].get(..usize::try_from(count).ok()?));
                keys.unwrap_or_default()
            }
        }
    }
}

fn excerpt(word: &[u8], max: usize) -> String {
    String::from_utf8_lossy(&word[..word.len().min(max)]).into_owned()
}

fn unknown(words: &[&[u8]]) -> CommandError {
    let mut arguments = String::new();
    for word in &words[1..] {
        if arguments.len() < EXCERPT {
            arguments.extend(["'", &excerpt(word, EXCERPT - arguments.len()), "' "]);
        }
    }
    let name = excerpt(words[0], EXCERPT);
    CommandError(format!(
        "ERR unknown command '{name}', with args beginning with: {arguments}"
    ))
}

/// One execution of a command.
pub(super) struct Call<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) access: &'a Access<'a>,
    /// The shard that has the command's keys. If there are any, it is served.
    pub(super) shard: usize,
    pub(super) client: &'a mut Client,
    pub(super) table: &'static [Command],
    pub(super) command: &'static Command,
    /// The words after the name of the command. The name of a subcommand is the first.
    pub(super) args: &'a [&'a [u8]],
    pub(super) replies: &'a mut Replies,
    /// It is a part of `EXEC`, and so must not wait.
    pub(super) is_queued: bool,
    pub(super) next: Next,
}

impl<'a> Call<'a> {
    pub(super) fn execute(mut self) -> Next {
        let before = self.replies.bytes.len();
        if let Err(CommandError(text)) = (self.command.handler)(&mut self) {
            self.replies.bytes.truncate(before);
            self.replies.error(&text);
        }
        self.next
    }

    pub(super) fn keys(&self) -> &'a [&'a [u8]] {
        self.command.keys(self.args)
    }

    /// The client's database in the shard of the keys. A handler has one view at a time.
    pub(super) fn view(&self) -> View<'a> {
        View::new(
            self.access
                .keyspace(self.shard)
                .expect("dispatch has checked it"),
            self.client.db,
        )
    }

    /// Has the connection wait for the command's keys.
    pub(super) fn wait(
        &mut self,
        view: &mut View<'_>,
        want: &Want,
        ttl: Duration,
        timeout: Option<Duration>,
    ) -> CommandResult {
        if self.node.stats.waiting.get() >= self.node.config.max_waiting as u64 {
            return Err(LockError::Waiters.into());
        }
        let words = [self.command.name.as_bytes()]
            .into_iter()
            .chain(self.args.iter().copied());
        self.next = Next::Wait(Box::new(Waiting {
            shard: self.shard,
            wait: view.wait(self.keys(), want, ttl),
            timeout,
            since: Instant::now(),
            is_for_signal: want.kind == Kind::Signal,
            words: words.map(<[u8]>::to_vec).collect(),
        }));
        Ok(())
    }

    /// The name that `GET name` reads. A real value takes precedence over the token of another lock.
    pub(super) fn source_of<'n>(&self, view: &mut View<'_>, name: &'n [u8]) -> &'n [u8] {
        let lock = self.node.router.lock_of(name);
        let is_token = lock.len() < name.len() && !view.exists(name) && view.holders(lock).is_ok();
        if is_token { lock } else { name }
    }
}

/// The state of a connection.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) db: u32,
    pub(crate) authenticated: bool,
    /// Another node has commands of this client that are not answered yet. No command may run here before they are.
    pub(crate) is_forwarding: bool,
    pub(super) name: Vec<u8>,
    pub(super) transaction: Transaction,
}

impl Client {
    pub(crate) fn new(id: u64, node: &Node) -> Self {
        Self {
            id,
            db: 0,
            authenticated: !node.config.credentials.are_required(),
            is_forwarding: false,
            name: vec![],
            transaction: Transaction::default(),
        }
    }
}

/// The transaction of a connection, and its watched keys. `transaction.rs` has its methods.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Transaction {
    pub(super) is_open: bool,
    pub(super) is_aborted: bool,
    /// With all their words.
    pub(super) queue: Vec<(&'static Command, Vec<Vec<u8>>)>,
    /// By database and name, with the shard.
    pub(super) watches: HashMap<(u32, Vec<u8>), (usize, Watch)>,
    /// The leader of a group has watches of this client.
    pub(super) is_watching_remotely: bool,
    /// A key could not be watched, so it counts as changed.
    pub(super) is_dirty: bool,
    pub(super) bytes: usize,
}

/// Gives a reply, and what that has to wait for.
pub(crate) type Task = Pin<Box<dyn Future<Output = (Replies, Tickets)> + Send>>;

/// What a connection has to do after a command.
pub(crate) enum Next {
    /// The reply is written.
    Continue,
    Close,
    /// Close without sending any reply.
    Abort,
    Wait(Box<Waiting>),
    Await(Task),
    /// This node of a group is not the leader. The command has not run.
    Forward(Box<Forward>),
    /// The command has not run. Try it again when those that were forwarded are answered.
    Retry,
}

/// A client in the queue of a lock or of signals.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) shard: usize,
    pub(crate) wait: Wait,
    pub(crate) timeout: Option<Duration>,
    pub(crate) since: Instant,
    pub(crate) is_for_signal: bool,
    /// The command, for the next leader.
    pub(crate) words: Vec<Vec<u8>>,
}

#[derive(Debug)]
pub(crate) struct Forward {
    pub(crate) request: Request,
    /// It may change the state of the connection, so nothing is sent behind it.
    pub(crate) is_transaction: bool,
}
