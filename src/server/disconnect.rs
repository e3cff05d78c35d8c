//! Disconnects the clients of a group's node when it can't serve them: it is cut off, or shuts
//! down.
//!
//! Clients look for another node only when their connection closes. But a command that crosses the
//! close has an unknown outcome for its client. So the disconnect is graceful: a connection first
//! gets all its replies, and closes at a moment when it is quiet.
//!
//! A node that shuts down runs the commands until then, since few clients retry a release after an
//! error. It makes a busy connection quiet by *withholding* its replies, and then sends them with
//! the close. So the client learns of the close before it can send its next command.
//!
//! A command can't run if there is no leader, or if it would wait at a node that shuts down. It
//! gets an error, which says that it can be retried. Some applications stop renewing a lock after
//! one error, so a library that is known to send the command again gets the close instead.
//!
//! A close within a transaction would make a client send the rest elsewhere, without its `MULTI`.
//! One within a pipeline makes some send all of it again. So those run to their end, or get errors.

use std::future::pending;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::command::ClientContext;
use super::group::ServerGroup;
use super::node::ServerNode;
use super::sentinel::Roles;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const DRAIN_INTERVAL: Duration = Duration::from_millis(5);
/// How long a node that shuts down waits for its clients to go, and then for another master.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const MASTER_TIMEOUT: Duration = Duration::from_secs(1);
/// A master that had clients then stays for this time, with its port closed. Redisson asks for the
/// master once a second. If the node were back earlier, Redisson would use it again, and then leave
/// it in the middle of a command.
const EXIT_DELAY: Duration = Duration::from_millis(2500);

/// A connection that is being disconnected closes once it has been idle for `QUIET`. After
/// `GRACE_PERIOD`, it runs no more commands, but a transaction or pipeline may go on until
/// `MAX_GRACE_PERIOD`.
const QUIET: Duration = Duration::from_millis(100);
const GRACE_PERIOD: Duration = Duration::from_secs(1);
const MAX_GRACE_PERIOD: Duration = Duration::from_secs(4);
/// Replies are withheld until the client has sent nothing for this time. It is above `QUIET`, so
/// the idle connections of a pool have closed when its threads go on.
const WITHHOLDING: Duration = Duration::from_millis(150);
/// If a client goes on sending for this time, its connection closes once all commands have run.
const MAX_WITHHOLDING: Duration = Duration::from_millis(400);
/// For this time, a node that is cut off refuses commands by a close. Then all other nodes may be
/// down too, and clients should report that.
const SILENT_REFUSALS: Duration = Duration::from_secs(20);

/// The libraries that send unanswered commands again on their next connection, as they name
/// themselves in `CLIENT SETINFO`.
const RESENDING_LIBRARIES: [&str; 4] = ["go-redis", "ioredis", "lettuce", "redis-py"];
/// These also send the answered commands of a pipeline again.
const PIPELINE_RESENDING_LIBRARIES: [&str; 2] = ["go-redis", "redis-py"];

pub(super) fn resends(client: &ClientContext) -> bool {
    RESENDING_LIBRARIES
        .iter()
        .any(|name| client.profile.has_library(name))
}

fn resends_pipelines(client: &ClientContext) -> bool {
    PIPELINE_RESENDING_LIBRARIES
        .iter()
        .any(|name| client.profile.has_library(name))
}

/// The graceful disconnect of one connection, if one is under way.
#[derive(Debug, Default)]
pub(super) struct Disconnect {
    since: Option<Instant>,
    /// The node shuts down.
    is_final: bool,
    is_withholding: bool,
    is_overdue: bool,
    /// The number of commands that have begun since the client last had all its replies.
    pub(super) pipelined: u64,
}

impl Disconnect {
    pub(super) fn is_on(&self) -> bool {
        self.since.is_some()
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// Whether the replies wait for the close. A transaction needs them to go on.
    pub(super) fn withholds(&self, client: &ClientContext) -> bool {
        self.is_withholding && !client.is_in_transaction()
    }

    /// Call it at each poll of the connection. A disconnect is cancelled if the node recovers
    /// first. `has_input` if commands have arrived, at least in part, and have not begun.
    pub(super) fn review(&mut self, group: &ServerGroup, client: &ClientContext, has_input: bool) {
        if !client.profile.inbox.take_disconnect_request() && !self.is_on() && !self.is_final {
            return;
        }
        self.is_final = *group.has_left.borrow();
        // At a shutdown, the subscribers of Sentinel's events stay for the next master's name.
        let must_go = if self.is_final {
            !client.usage.is_observer()
        } else {
            group.isolation().is_some() && !client.usage.is_monitor()
        };
        self.since = must_go.then(|| self.since.unwrap_or_else(Instant::now));
        let elapsed = self.elapsed();
        let is_unfinished = client.is_in_transaction() || has_input;
        let grace_period = if is_unfinished && !self.is_overdue {
            MAX_GRACE_PERIOD
        } else {
            GRACE_PERIOD
        };
        self.is_overdue = elapsed > grace_period;
        // A long pipeline that goes on gets its replies meanwhile.
        let closes_soon = elapsed <= GRACE_PERIOD || self.is_overdue;
        self.is_withholding = self.is_final && client.usage.has_used_locks() && closes_soon;
    }

    fn elapsed(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// For how long the connection has to be idle before it closes. `has_replies` if some are
    /// withheld.
    pub(super) fn quiet_time(
        &self,
        client: &ClientContext,
        has_input: bool,
        has_replies: bool,
    ) -> Duration {
        if self.is_overdue {
            Duration::ZERO
        } else if client.is_in_transaction() || has_input {
            MAX_GRACE_PERIOD
        } else if has_replies {
            WITHHOLDING.min(MAX_WITHHOLDING.saturating_sub(self.elapsed()))
        } else {
            QUIET
        }
    }

    /// Call it for a command that no leader has taken. It begins a disconnect, if another node
    /// may do better. True if the command gets no error.
    pub(super) fn refuses_by_close(
        &mut self,
        group: &ServerGroup,
        client: &ClientContext,
        is_exec: bool,
    ) -> bool {
        let is_recent = match group.cut_off_for() {
            _ if *group.has_left.borrow() => true,
            Some(time) => time < SILENT_REFUSALS,
            None => return false,
        };
        self.since.get_or_insert_with(Instant::now);
        let is_part = is_exec || self.pipelined > 1 && resends_pipelines(client);
        is_recent && resends(client) && !is_part
    }
}

/// Disconnects the clients whenever the node is cut off, and the subscribers when it falls behind.
pub(super) async fn disconnect_when_unfit(node: &ServerNode) -> ! {
    let Some(group) = node.router.group() else {
        pending::<!>().await
    };
    let mut was_cut_off = false;
    loop {
        sleep(POLL_INTERVAL).await;
        let is_cut_off = group.cut_off_for().is_some();
        if is_cut_off && !was_cut_off {
            tracing::warn!("this node reaches no leader, so it disconnects its clients");
            disconnect_all(node);
        } else if group.isolation().is_some() {
            node.shards.channels.disconnect_all();
        }
        was_cut_off = is_cut_off;
    }
}

fn disconnect_all(node: &ServerNode) {
    for client in node.clients.all() {
        client.inbox.request_disconnect();
    }
}

/// For a node that has handed over: returns when its users of locks have gone, and it is not the
/// master any more. The other nodes have to stay connected meanwhile.
pub(super) async fn drain(node: &ServerNode, group: &ServerGroup) {
    let has_no_users = || node.stats.lock_users.get() == 0;
    let is_in_use = group.is_named_master() && !has_no_users();
    disconnect_all(node);
    wait_until(DRAIN_TIMEOUT, has_no_users).await;
    let is_replaced = || {
        let roles = Roles::of(group);
        !group.follows() || roles.named.is_some() && !roles.is_master()
    };
    wait_until(MASTER_TIMEOUT, is_replaced).await;
    if is_in_use {
        wait_until(EXIT_DELAY, || !group.follows()).await;
    }
}

async fn wait_until(limit: Duration, is_done: impl Fn() -> bool) {
    let done = async {
        while !is_done() {
            sleep(DRAIN_INTERVAL).await;
        }
    };
    let _ = timeout(limit, done).await;
}
