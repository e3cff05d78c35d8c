//! `INFO`, `CONFIG GET` and the other commands that describe the server. The fields that Redis has
//! mean the same here, so its exporters and dashboards read them.

use std::fmt::{Display, Write};

use super::arguments::integer;
use super::call::{CommandCall, CommandResult};
use crate::server::glob;
use crate::server::keyspace::ChannelKind;
use crate::server::node::ServerNode;
use crate::server::resp::REDIS_VERSION;
use crate::server::sentinel::Roles;
use crate::server::topology::host_and_port;

pub(super) fn mode(node: &ServerNode) -> &'static str {
    if node.router.is_cluster() {
        "cluster"
    } else {
        "standalone"
    }
}

/// The role of a server as Redis names it. Only a group has replicas. All offsets are given as 0.
pub(super) enum Replication {
    /// With the addresses of its replicas that are online.
    Master(Vec<String>),
    /// With the address of the master, if it is in contact with one.
    Replica(Option<String>),
}

/// The host and the port that are reported for an unknown master.
const UNKNOWN: (&str, u16) = ("?", 0);

impl Replication {
    pub(super) fn of(node: &ServerNode) -> Self {
        let Some(roles) = node.router.group().map(|group| Roles::of(group)) else {
            return Self::Master(vec![]);
        };
        if !roles.is_master() {
            return Self::Replica(roles.named.filter(|master| roles.members[master]));
        }
        // While a group of one grows, `WAIT` replies 0. Redisson would fail each lock if it saw a
        // replica then.
        let online = roles
            .replicas()
            .filter(|&(_, is_online)| is_online && roles.quorum > 1);
        Self::Master(online.map(|(address, _)| address.to_owned()).collect())
    }

    fn add_to(&self, sections: &mut Sections<'_>) {
        match self {
            Self::Master(replicas) => {
                let fields: [(_, &dyn Display); 2] =
                    [("role", &"master"), ("connected_slaves", &replicas.len())];
                if sections.add("Replication", &fields) {
                    for (number, address) in replicas.iter().enumerate() {
                        let (host, port) = host_and_port(address);
                        let _ = write!(
                            sections.text,
                            "slave{number}:ip={host},port={port},state=online,offset=0\r\n"
                        );
                    }
                }
            }
            Self::Replica(master) => {
                let (host, port) = master.as_deref().map_or(UNKNOWN, host_and_port);
                let link = if master.is_some() { "up" } else { "down" };
                let fields: [(_, &dyn Display); 6] = [
                    ("role", &"slave"),
                    ("master_host", &host),
                    ("master_port", &port),
                    ("master_link_status", &link),
                    // A follower accepts writes, and forwards them.
                    ("slave_read_only", &0),
                    ("connected_slaves", &0),
                ];
                sections.add("Replication", &fields);
            }
        }
    }
}

/// The sections of `INFO` that were requested.
struct Sections<'r> {
    requested: &'r [&'r [u8]],
    text: String,
}

impl Sections<'_> {
    /// Adds a section. False if it was not requested.
    fn add(&mut self, title: &str, fields: &[(&str, &dyn Display)]) -> bool {
        let is_named = |title: &str| {
            self.requested
                .iter()
                .any(|section| section.eq_ignore_ascii_case(title.as_bytes()))
        };
        if !self.requested.is_empty()
            && !["all", "default", "everything", title]
                .into_iter()
                .any(is_named)
        {
            return false;
        }
        let gap = if self.text.is_empty() { "" } else { "\r\n" };
        let _ = write!(self.text, "{gap}# {title}\r\n");
        for (name, value) in fields {
            let _ = write!(self.text, "{name}:{value}\r\n");
        }
        true
    }
}

#[rustfmt::skip]
pub(super) fn info(call: &mut CommandCall<'_>) -> CommandResult {
    let node = call.node;
    let stats = &call.node.stats;
    let summary = call.node.summary(call.access);
    let uptime = node.started.elapsed().as_secs();
    let channels = node.shards.channels.sizes();
    // If a script runs this command, the interpreter is locked already.
    let (scripts, script_memory) = node.interpreter.try_lock().map_or((0, 0), |lua| (lua.cached(), lua.memory()));
    let mut sections = Sections { requested: call.args, text: String::new() };
    sections.add("Server", &[
        ("redis_version", &REDIS_VERSION),
        ("tenure_version", &env!("CARGO_PKG_VERSION")),
        ("tenure_id", &node.router.id()),
        ("redis_mode", &mode(node)),
        ("os", &std::env::consts::OS),
        ("arch_bits", &usize::BITS),
        ("process_id", &std::process::id()),
        ("run_id", &format_args!("{:040x}", node.run_id)),
        ("tcp_port", &node.config.listen.port()),
        ("uptime_in_seconds", &uptime),
        ("uptime_in_days", &(uptime / 86_400)),
    ]);
    sections.add("Clients", &[
        ("connected_clients", &stats.clients.get()),
        ("maxclients", &node.config.max_clients),
        ("blocked_clients", &stats.waiting.get()),
    ]);
    sections.add("Memory", &[
        ("used_memory", &summary.memory),
        ("used_memory_lua", &script_memory),
        ("number_of_cached_scripts", &scripts),
        ("maxmemory", &node.config.max_memory),
        ("maxmemory_policy", &"noeviction"),
    ]);
    sections.add("Persistence", &[("loading", &0), ("aof_enabled", &u8::from(summary.is_durable))]);
    sections.add("Stats", &[
        ("total_connections_received", &stats.connections.get()),
        ("total_commands_processed", &stats.commands.get()),
        ("expired_keys", &stats.expired.get()),
        ("evicted_keys", &0),
        ("pubsub_channels", &channels[ChannelKind::Channels as usize]),
        ("pubsub_patterns", &channels[ChannelKind::Patterns as usize]),
        ("pubsubshard_channels", &channels[ChannelKind::ShardChannels as usize]),
        ("tenure_granted", &stats.granted.get()),
        ("tenure_expired", &stats.expired.get()),
        ("tenure_stopped_scripts", &stats.stopped_scripts.get()),
        ("tenure_refusals", &stats.refusals.total()),
        ("tenure_quiet", &u8::from(summary.is_recovering)),
        ("tenure_unconfirmed", &summary.blocked),
    ]);
    Replication::of(node).add_to(&mut sections);
    sections.add("Cluster", &[("cluster_enabled", &u8::from(node.router.is_cluster() || node.router.group().is_some()))]);
    if sections.add("Keyspace", &[("tenure_locks", &summary.held)]) {
        for (db, (names, expiring)) in summary.databases {
            let _ = write!(sections.text, "db{db}:keys={names},expires={expiring},avg_ttl=0\r\n");
        }
    }
    call.replies.verbatim(&sections.text);
    Ok(())
}

/// The settings that Redis has, too.
pub(super) fn config_get(call: &mut CommandCall<'_>) -> CommandResult {
    let config = &call.node.config;
    let patterns = &call.args[1..];
    let appendonly = if call.node.summary(call.access).is_durable {
        "yes"
    } else {
        "no"
    };
    let mut settings: Vec<(_, &dyn Display)> = vec![];
    let timeout = config.idle_timeout.as_secs();
    settings.extend([
        ("databases", &config.databases as &dyn Display),
        ("maxclients", &config.max_clients),
        ("maxmemory", &config.max_memory),
        ("maxmemory-policy", &"noeviction"),
        ("timeout", &timeout),
        ("appendonly", &appendonly),
        ("appendfsync", &"always"),
        ("save", &""),
    ]);
    settings.retain(|(name, _)| {
        patterns
            .iter()
            .any(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
    });
    call.replies.map(settings.len());
    for (name, value) in settings {
        // A client looks a setting up by the spelling that it has sent.
        let spelling = patterns
            .iter()
            .find(|pattern| pattern.eq_ignore_ascii_case(name.as_bytes()));
        call.replies
            .bulk(spelling.map_or(name.as_bytes(), |word| word));
        call.replies.text(&value.to_string());
    }
    Ok(())
}

pub(super) fn time(call: &mut CommandCall<'_>) -> CommandResult {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    call.replies
        .bulks([now.as_secs().to_string(), now.subsec_micros().to_string()].iter());
    Ok(())
}

pub(super) fn role(call: &mut CommandCall<'_>) -> CommandResult {
    let replies = &mut *call.replies;
    match Replication::of(call.node) {
        Replication::Master(replicas) => {
            replies.array(3);
            replies.text("master");
            replies.number(0);
            replies.array(replicas.len());
            for address in &replicas {
                let (host, port) = host_and_port(address);
                replies.bulks([host, &port.to_string(), "0"].iter());
            }
        }
        Replication::Replica(master) => {
            let (host, port) = master.as_deref().map_or(UNKNOWN, host_and_port);
            let (state, offset) = master
                .as_ref()
                .map_or(("connect", -1), |_| ("connected", 0));
            replies.array(5);
            replies.text("slave");
            replies.text(host);
            replies.number(port.into());
            replies.text(state);
            replies.number(offset);
        }
    }
    Ok(())
}

/// The reply to the `WAIT 0 0` by which Redisson asks whether there is a `WAIT`.
///
/// If there is, Redisson sends each script of a lock in a batch with `WAIT`, and retries a batch
/// whose reply is lost. A retried release then adds a second permit to a semaphore. Without
/// `WAIT`, it sends these scripts once. Here `WAIT` adds no safety.
const NO_WAIT: &str = "ERR unknown command 'WAIT': each reply waits for a majority already, so leave it out, or give it a timeout";

/// `WAIT replicas timeout`. A write has reached a majority before its reply. So there is nothing to
/// wait for, and the reply is the number of other nodes in a majority.
pub(super) fn wait(call: &mut CommandCall<'_>) -> CommandResult {
    let replicas = integer(call.args[0])?;
    let timeout =
        integer(call.args[1]).map_err(|_| "ERR timeout is not an integer or out of range")?;
    if timeout < 0 {
        return Err("ERR timeout is negative".into());
    } else if replicas == 0
        && timeout == 0
        && !call.is_queued
        && call.client.profile.may_be_redisson()
    {
        return Err(NO_WAIT.into());
    }
    call.replies.count(
        call.node
            .router
            .group()
            .map_or(0, |group| group.voters().len() / 2),
    );
    Ok(())
}
