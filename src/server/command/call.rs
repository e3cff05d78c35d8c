//! A row of the command table, and the context of its handler.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::arguments::upper;
use super::error::CommandError;
use super::shard_wait::ShardWait;
use super::subscriptions::Subscriptions;
use crate::server::budget::MemoryAccount;
use crate::server::clients::{Activity, ClientUsage, Profile};
use crate::server::group::ForwardedRequest;
use crate::server::keyspace::{
    ClientWait, DbView, KeyspaceAccess, LockError, NameWatch, Tickets, Want, max_changes,
};
use crate::server::node::ServerNode;
use crate::server::refusals::RefusingLimit;
use crate::server::resp::{self, Replies};
use crate::server::scheduler::Share;

pub(super) type CommandResult = Result<(), CommandError>;
/// Writes the reply, or returns an error, which replaces any partial reply.
pub(super) type Handler = fn(&mut CommandCall<'_>) -> CommandResult;

pub(super) type CommandFlags = u8;
/// Allowed before the client has authenticated.
pub(super) const NO_AUTH: CommandFlags = 1;
/// Runs at once between `MULTI` and `EXEC`.
pub(super) const NO_QUEUE: CommandFlags = 1 << 1;
/// The command needs the locks, or a group's leader, even if it names no key.
pub(super) const USES_LOCKS: CommandFlags = 1 << 2;
/// `COMMAND` reports it as blocking.
pub(super) const BLOCKING: CommandFlags = 1 << 3;
/// It may change the locks, so a read-only script may not run it.
pub(super) const WRITE: CommandFlags = 1 << 4;
pub(super) const NO_SCRIPT: CommandFlags = 1 << 5;
/// A subscriber may send it in RESP2, too.
pub(super) const SUBSCRIBER: CommandFlags = 1 << 6;
/// Its keys are shard channels. They matter only in a cluster.
pub(super) const CHANNELS: CommandFlags = 1 << 7;

/// `MGET` and `EXEC` stop at a reply of this size, however large the budget of clients is.
const MAX_REPLY: usize = 64 << 20;
pub(super) const REPLY_TOO_LARGE: &str =
    "OOM the reply takes more than 64 MiB, or half of client-memory: split the request";

pub(super) const SCRIPT_TIMEOUT: &str = "ERR the script has searched for too long, and had no effect: use SCAN outside of it, or raise script-time-limit";

/// The memory of a queue with one waiter, beside three copies of its name.
const QUEUE_MEMORY: usize = 1536;

/// Errors quote at most this many bytes of a request.
const EXCERPT: usize = 128;

/// Which arguments of a command are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeySpec {
    None,
    First,
    FirstTwo,
    All,
    AllButLast,
    /// Every second argument.
    Pairs,
    /// The second argument is the number of keys that follow it.
    Counted,
    FirstAndCounted,
}

/// A row of the table.
#[derive(Debug)]
pub(super) struct CommandSpec {
    /// A subcommand's name has the form `SCRIPT|LOAD`.
    pub(super) name: &'static str,
    /// The name as a number, for a fast lookup.
    pub(super) key: u128,
    /// The number of words, the name included. A negative number is a minimum, as in Redis.
    pub(super) arity: isize,
    pub(super) keys: KeySpec,
    pub(super) flags: CommandFlags,
    /// With subcommands, it runs for `HELP` and if there is no argument.
    pub(super) handler: Handler,
    pub(super) subcommands: &'static [CommandSpec],
}

impl CommandSpec {
    pub(super) const fn with(self, subcommands: &'static [Self]) -> Self {
        Self {
            subcommands,
            ..self
        }
    }

    pub(super) fn has(&self, flag: CommandFlags) -> bool {
        self.flags & flag != 0
    }

    pub(super) fn uses_locks(&self) -> bool {
        self.keys != KeySpec::None && !self.has(CHANNELS) || self.has(USES_LOCKS)
    }

    /// Whether the undo of a script takes back all that it does.
    pub(super) fn can_be_undone(&self) -> bool {
        self.uses_locks() || !self.has(NO_SCRIPT)
    }

    /// Whether operators, monitors and the clients of Sentinel use it.
    fn is_about_nodes(&self) -> bool {
        let names = ["SENTINEL", "TENURE.GROUP", "INFO", "ROLE"];
        self.keys == KeySpec::None && names.iter().any(|name| self.name.starts_with(name))
    }

    pub(super) fn may_run_lua(&self) -> bool {
        self.keys == KeySpec::Counted || matches!(self.name, "EXEC" | "SCRIPT|LOAD")
    }

    pub(super) fn named(table: &'static [Self], name: &[u8]) -> Option<&'static Self> {
        // A word that ends in a zero byte would have the key of a shorter word.
        let key = (!name.ends_with(&[0])).then(|| upper(name).key())?;
        // All long words have the key 0.
        let is_spelled = |row: &Self| {
            let last = row.name.rsplit('|').next().unwrap_or_default();
            name.eq_ignore_ascii_case(last.as_bytes())
        };
        table
            .iter()
            .find(|row| row.key == key && (key != 0 || is_spelled(row)))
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
            Some(subcommand) => Err(CommandError::wrong_arity(subcommand.name)),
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
    pub(super) fn keys<'a, W: AsRef<[u8]>>(
        &self,
        args: &'a [W],
    ) -> impl Iterator<Item = &'a [u8]> + use<'a, W> {
        let keys = match self.keys {
            KeySpec::None => &[],
            KeySpec::First => &args[..1],
            KeySpec::FirstTwo => &args[..2],
            KeySpec::All | KeySpec::Pairs => args,
            KeySpec::AllButLast => &args[..args.len() - 1],
            KeySpec::Counted | KeySpec::FirstAndCounted => {
                let count = resp::integer(args[1].as_ref());
                let keys = count.and_then(|count| args[2..].get(..usize::try_from(count).ok()?));
                keys.unwrap_or_default()
            }
        };
        let first = &args[..usize::from(self.keys == KeySpec::FirstAndCounted)];
        let step = 1 + usize::from(self.keys == KeySpec::Pairs);
        first
            .iter()
            .chain(keys.iter().step_by(step))
            .map(AsRef::as_ref)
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
pub(super) struct CommandCall<'a> {
    pub(super) node: &'a Arc<ServerNode>,
    pub(super) access: &'a KeyspaceAccess<'a>,
    /// The shard that has the command's keys. If there are any, it is served.
    pub(super) shard: usize,
    pub(super) client: &'a mut ClientContext,
    pub(super) table: &'static [CommandSpec],
    pub(super) command: &'static CommandSpec,
    /// The words after the name of the command. The name of a subcommand is the first.
    pub(super) args: &'a [&'a [u8]],
    pub(super) replies: &'a mut Replies,
    /// The command is part of `EXEC` or of a script, and so must not wait.
    pub(super) is_queued: bool,
    /// Set for a command of a script that may take long.
    pub(super) deadline: Option<Instant>,
    pub(super) next: AfterCommand,
}

impl<'a> CommandCall<'a> {
    pub(super) fn execute(mut self) -> AfterCommand {
        let before = self.replies.bytes.len();
        if let Err(CommandError(text)) = (self.command.handler)(&mut self) {
            self.replies.bytes.truncate(before);
            self.replies.error(&text);
        }
        self.next
    }

    pub(super) fn keys(&self) -> Vec<&'a [u8]> {
        self.command.keys(self.args).collect()
    }

    /// The size limit of a reply. It fits into the budget of clients as long as that is not tight.
    pub(super) fn max_reply(&self) -> usize {
        MAX_REPLY.min(self.node.budget.limit / 2)
    }

    /// Fails if the reply that begins at `start` has grown too large.
    pub(super) fn check_reply(&self, start: usize) -> CommandResult {
        self.check_reply_size(self.replies.bytes.len() - start)
    }

    pub(super) fn check_reply_size(&self, size: usize) -> CommandResult {
        if size > self.max_reply() {
            return Err(CommandError::at_limit(
                self.node,
                RefusingLimit::Reply,
                REPLY_TOO_LARGE,
            ));
        }
        Ok(())
    }

    /// A second account of the client, for a reply that a task builds.
    pub(super) fn account_for_reply(&self) -> MemoryAccount {
        let profile = &self.client.profile;
        let inbox = Arc::clone(&profile.inbox);
        // No client has this ID.
        MemoryAccount::new(Arc::clone(&self.node.budget), !profile.id, inbox)
    }

    /// Fails for an application, if the server has an operator's password.
    pub(super) fn check_operator(&self) -> CommandResult {
        if self.client.is_operator || !self.client.needs_operator {
            return Ok(());
        }
        let command = self.command.name.to_lowercase();
        let client = self.client.profile.id;
        tracing::warn!(command, client, "denied a command of the operator");
        Err(CommandError(format!(
            "NOPERM this user has no permissions to run the '{command}' command: send AUTH operator PASSWORD first"
        )))
    }

    pub(super) fn check_deadline(&self) -> CommandResult {
        if self
            .deadline
            .is_some_and(|deadline| Instant::now() > deadline)
        {
            return Err(CommandError::at_limit(
                self.node,
                RefusingLimit::Script,
                SCRIPT_TIMEOUT,
            ));
        }
        Ok(())
    }

    /// The client's database in the shard of the keys. A handler has one view at a time.
    pub(super) fn view(&self) -> DbView<'a> {
        DbView::new(
            self.access
                .keyspace(self.shard)
                .expect("dispatch has checked it"),
            self.client.db,
        )
    }

    /// Makes the connection wait for these names.
    pub(super) fn wait(
        &mut self,
        view: &mut DbView<'_>,
        names: &[&[u8]],
        want: &Want,
        ttl: Duration,
        timeout: Option<Duration>,
    ) -> CommandResult {
        if self.node.stats.waiting.get() >= self.node.config.max_waiting as u64 {
            return Err(LockError::Waiters.report(&self.node.stats.refusals).into());
        }
        let memory = names.iter().map(|name| QUEUE_MEMORY + 3 * name.len());
        if names.len() > 1 && memory.sum::<usize>() > max_changes(self.node.config.max_memory) {
            let text = "OOM the command waits for too many names: split it";
            return Err(CommandError::at_limit(
                self.node,
                RefusingLimit::Waiting,
                text,
            ));
        }
        let words = [self.command.name.as_bytes()]
            .into_iter()
            .chain(self.args.iter().copied());
        self.next = AfterCommand::Wait(Box::new(WaitingClient {
            shard: self.shard,
            wait: view.wait(names, want, ttl),
            timeout,
            since: Instant::now(),
            is_for_item: matches!(want, Want::Item(..)),
            memory: QUEUE_MEMORY * names.len().saturating_sub(1),
            words: words.map(<[u8]>::to_vec).collect(),
        }));
        Ok(())
    }

    /// The name that `GET name` reads. A real value takes precedence over the token of another
    /// lock.
    pub(super) fn source_of<'n>(&self, view: &mut DbView<'_>, name: &'n [u8]) -> &'n [u8] {
        let lock = self.node.router.lock_of(name);
        let is_token = lock.len() < name.len() && !view.exists(name) && view.holders(lock).is_ok();
        if is_token { lock } else { name }
    }
}

/// The state of a connection.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct ClientContext {
    pub(crate) profile: Arc<Profile>,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) db: u32,
    pub(crate) authenticated: bool,
    /// The client has sent the operator's password, here or to the node that forwards its commands.
    pub(crate) is_operator: bool,
    /// This node has an operator's password, or the one that forwards its commands has.
    pub(crate) needs_operator: bool,
    /// Another node has commands of this client that are not answered yet. No command may run here
    /// before they are.
    pub(crate) is_forwarding: bool,
    pub(super) shard_wait: ShardWait,
    pub(crate) share: Share,
    pub(crate) usage: ClientUsage,
    last_command: Option<&'static CommandSpec>,
    pub(super) transaction: MultiState,
}

impl ClientContext {
    pub(crate) fn new(profile: Arc<Profile>, node: &ServerNode) -> Self {
        Self {
            subscriptions: Subscriptions::new(&node.shards, &profile),
            share: Share::new(Arc::clone(&node.scheduler)),
            usage: ClientUsage::new(&node.stats, &profile.origin),
            shard_wait: ShardWait::default(),
            profile,
            db: 0,
            authenticated: !node.config.credentials.are_required(),
            is_operator: false,
            needs_operator: node.config.credentials.operator.is_some(),
            is_forwarding: false,
            last_command: None,
            transaction: MultiState::default(),
        }
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.transaction.is_open
    }

    /// The memory of its transaction and its labels. Subscriptions count as locks do.
    pub(crate) fn memory(&self) -> usize {
        self.transaction.memory() + self.profile.labels.lock().memory()
    }

    /// Records a command of the client.
    pub(super) fn note(&mut self, command: &'static CommandSpec) {
        self.last_command = Some(command);
        if command.is_about_nodes() {
            self.usage.note_inspection();
        } else if command.uses_locks() {
            self.usage.note_locks();
        }
    }

    /// Shows the state of the connection in `CLIENT LIST`.
    pub(crate) fn report(&self, is_resp3: bool, is_waiting: bool) {
        *self.profile.activity.lock() = Activity {
            at: Some(Instant::now()),
            command: self.last_command.map(|command| command.name),
            db: self.db,
            is_resp3,
            is_waiting,
            subscriptions: self.subscriptions.counts(),
            queued: self
                .transaction
                .is_open
                .then_some(self.transaction.queue.len()),
        };
    }
}

/// The transaction of a connection, and its watched keys. `transaction.rs` has its methods.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct MultiState {
    pub(super) is_open: bool,
    pub(super) is_aborted: bool,
    /// The queued commands, each with all its words.
    pub(super) queue: Vec<(&'static CommandSpec, Vec<Vec<u8>>)>,
    /// By database and name, with the shard.
    pub(super) watches: HashMap<(u32, Vec<u8>), (usize, NameWatch)>,
    /// The leader of a group has watches of this client.
    pub(super) is_watching_remotely: bool,
    /// A key could not be watched, so it counts as changed.
    pub(super) is_dirty: bool,
    /// The sizes of the queue and of the watches, in bytes.
    pub(super) queued_bytes: usize,
    pub(super) watched_bytes: usize,
}

/// Resolves to a reply, and the tickets that the reply has to wait for.
pub(crate) type ReplyFuture = Pin<Box<dyn Future<Output = (Replies, Tickets)> + Send>>;

/// The next step of a connection after a command.
pub(crate) enum AfterCommand {
    /// The reply is written.
    Continue,
    Close,
    /// Close without sending any reply.
    Abort,
    Wait(Box<WaitingClient>),
    Await(ReplyFuture),
    /// As `Await`, for `PUBLISH`. The number of receivers at this node is the reply if the leader
    /// fails before the task has replied.
    Publish(ReplyFuture, usize),
    /// This node of a group is not the leader. The command has not run.
    Forward(Box<Forward>),
    /// The command has not run. Try it again when those that were forwarded are answered.
    Retry,
    /// The command has not run, since the open batch is full or its shard moves. Try it again in a
    /// moment.
    Pause,
    /// The command has had no effect. Try it again in the client's turn for scripts.
    Queue,
}

/// A client in the queue of a lock or of a list.
#[derive(Debug)]
pub(crate) struct WaitingClient {
    pub(crate) shard: usize,
    pub(crate) wait: ClientWait,
    pub(crate) timeout: Option<Duration>,
    pub(crate) since: Instant,
    pub(crate) is_for_item: bool,
    /// The memory of its queues, without their names. The first queue is not counted, since the
    /// waiters for a lock share it.
    pub(crate) memory: usize,
    /// The command, for the next leader.
    pub(crate) words: Vec<Vec<u8>>,
}

#[derive(Debug)]
pub(crate) struct Forward {
    pub(crate) request: ForwardedRequest,
    /// A transaction may change the state of the connection, so no request is pipelined behind it.
    pub(crate) is_transaction: bool,
}
