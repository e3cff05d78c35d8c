//! `tenure cluster`: founds a cluster, and inspects the nodes that listen on the library's
//! network.

mod found;
mod json;
mod tables;
mod words;

use std::ffi::OsString;
use std::io::{self, Write};

use clap::Subcommand;
use serde::Serialize;
use tenure::HolderId;
use tenure::node::Span;
use tenure::node::inspect::{
    ClientName, Cursor, Ended, Inquiry, Inspector, KeyName, Overview, Page, ProcessId, Query,
    SilentMember,
};

use super::connection;
use super::escape::Word;
use super::print::{self, note};

/// The exit code if a result is not complete.
const PARTIAL: i32 = 3;
/// So many of them are named on the standard error.
const NAMED_SPANS: usize = 8;

/// Found a cluster, list its members and locks, or end a transaction or a dead client
///
/// The exit code is 3 if some shards have not answered, or a list by prefix may lack some locks.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,

    /// Print JSON instead of a table
    #[arg(long, global = true)]
    json: bool,

    #[command(flatten)]
    connection: connection::Options,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Found a new cluster of the library's nodes or of lock servers, once, before the first starts
    ///
    /// It talks only to the store, so the options under "Connection" have no effect. It fails, and
    /// changes nothing, if the store has the cluster already.
    ///
    /// An empty store can't know of an earlier cluster, whose tokens a new one would grant again.
    /// So if a store has lost its cluster, recover it as the manual says.
    Found(Box<found::Args>),
    #[command(flatten)]
    Inspect(Inspection),
}

/// The commands that ask running nodes.
#[derive(Debug, Subcommand)]
enum Inspection {
    /// List the members, and those that have gone lately
    Members,
    /// List the shards with their owners, also those of a member that is silent or dead
    Shards,
    /// List the clients that have locks or waits, or have called within an hour
    ///
    /// A client that was restarted has one row for each PROCESS. SILENT is the time since its last
    /// call.
    Clients,
    /// List the locks that are held or waited for, and the keys that are blocked
    ///
    /// A minimum hold or a lock-delay blocks a key after its lease, for the time in LEFT.
    ///
    /// One output is sorted by name, but the next one (--after) does not continue that order.
    Locks(Choice),
    /// List the waiters, each with the locks and waiters in its way
    ///
    /// A row without a blocker stands for blockers that have just ended, or for more than 16.
    Waits(Choice),
    /// List the keys with the most waiters
    Hot {
        /// List at most this many
        #[arg(long, value_name = "NUMBER", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
        limit: u16,
    },
    /// List the last deadlocks, from the newest
    Deadlocks,
    /// End a transaction, session or lease on all shards
    ///
    /// Without --force, it ends nothing if the transaction is prepared (exit code 1), or if some
    /// shards do not answer (exit code 3). The column PREPARED has "-" if that is unknown.
    End {
        /// Its id, from the column HOLDER of a list
        id: HolderId,

        /// End it even if it is prepared and so may be writing, or if some shards do not answer
        #[arg(long)]
        force: bool,
    },
    /// End all locks, sessions and waits of a client that is known to be dead
    ///
    /// A restart has the same label. If the label may stand for a process that lives, the command
    /// ends nothing, lists the processes, and exits with 1: choose one by --process.
    ///
    /// Without --force, it also ends nothing if a transaction of the client is prepared (exit code
    /// 1), or if some shards do not answer (exit code 3).
    EndClient {
        /// Its label, from the column CLIENT of a list
        #[arg(required_unless_present = "process", conflicts_with = "process")]
        label: Option<String>,

        /// End this process, from the column PROCESS of `clients`
        #[arg(long, value_name = "ID")]
        process: Option<ProcessId>,

        /// End it even if it has a prepared transaction, or if some shards do not answer
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, clap::Args)]
struct Choice {
    /// List only the keys whose names start with this
    prefix: Option<OsString>,

    /// List only those of this owner
    #[arg(long, value_name = "NUMBER")]
    owner: Option<u64>,

    /// List only those of this transaction or session
    #[arg(long, value_name = "ID")]
    holder: Option<HolderId>,

    /// List at most this many
    #[arg(long, value_name = "NUMBER", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,

    /// Go on behind an earlier list, which has named this cursor
    #[arg(long, value_name = "CURSOR")]
    after: Option<Cursor>,
}

impl Choice {
    /// Reads pages up to the limit, and sorts their entries by name.
    fn read<T>(
        &self,
        inspector: &Inspector,
        list: fn(&Inspector, Query) -> Inquiry<Page<T>>,
        key_of: fn(&T) -> &KeyName,
    ) -> Page<T> {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let mut query = Query::new().prefix(prefix.as_encoded_bytes());
        query = self.owner.into_iter().fold(query, Query::owner);
        query = self.holder.into_iter().fold(query, Query::holder);
        query = self.after.into_iter().fold(query, Query::after);
        let limit = self.limit as usize;
        let mut all = list(inspector, query.clone().limit(limit)).wait();
        let count = |page: &Page<T>| page.items.len() + page.blocked.len();
        while let Some(next) = all.next.filter(|_| count(&all) < limit) {
            // A silent node costs one timeout, and not one for each page.
            let rest = inspector.clone().except(all.unanswered.iter().cloned());
            let query = query.clone().after(next).limit(limit - count(&all));
            let page = list(&rest, query).wait();
            all.items.extend(page.items);
            all.blocked.extend(page.blocked);
            all.unanswered.extend(page.unanswered);
            all.silent_members.extend(page.silent_members);
            all.next = page.next;
        }
        all.unanswered.sort();
        all.items
            .sort_by_cached_key(|item| (key_of(item).to_string(), key_of(item).key));
        (all.blocked).sort_by_cached_key(|own| (own.key.to_string(), own.key.key));
        all
    }
}

/// Runs the command, and returns its exit code.
pub(super) fn run(args: &Args) -> io::Result<i32> {
    match &args.command {
        Command::Found(cluster) => found::run(cluster).map(|()| {
            note("the cluster is founded: start its members");
            0
        }),
        Command::Inspect(inspection) => inspect(args, inspection),
    }
}

fn inspect(args: &Args, inspection: &Inspection) -> io::Result<i32> {
    let client = args.connection.connect()?;
    let inspector = client.node().inspect().timeout(args.connection.timeout);
    let is_complete = match inspection {
        Inspection::Members => {
            let overview = inspector.overview().wait();
            let is_complete = args.show_overview(&overview, tables::members, json::members)?;
            // Only a `Cluster` tells of its members that serve no shard.
            let is_cluster = overview.members.iter().any(|own| own.address.is_some());
            if !is_cluster && client.peers().len() > overview.members.len() {
                note(
                    "these are only the nodes that serve shards: \
                     `tenure group status` lists the members of a group",
                );
            }
            is_complete
        }
        Inspection::Shards => {
            let overview = inspector.overview().wait();
            args.show_overview(&overview, tables::shards, json::shards)?
        }
        Inspection::Clients => {
            let page = inspector.clients().wait();
            let table: Printer<Page<_>> = |page, out| tables::clients(&page.items, out);
            args.show(&page, table, ("clients", json::client))?
        }
        Inspection::Locks(choice) => {
            let page = choice.read(&inspector, Inspector::locks, |lock| &lock.key);
            args.show(&page, tables::locks, ("locks", json::lock))?
        }
        Inspection::Waits(choice) => {
            let page = choice.read(&inspector, Inspector::waits, |wait| &wait.waiter.key);
            args.show(&page, tables::waits, ("waits", json::wait))?
        }
        Inspection::Hot { limit } => {
            let page = inspector.hot_keys((*limit).into()).wait();
            args.show(&page, tables::hot_keys, ("keys", json::hot_key))?
        }
        Inspection::Deadlocks => {
            let page = inspector.deadlocks().wait();
            args.show(&page, tables::deadlocks, ("deadlocks", json::deadlock))?
        }
        Inspection::End { id, force } => args.end(&inspector, *id, *force)?,
        Inspection::EndClient {
            label,
            process,
            force,
        } => {
            let by_label = || label.as_deref().unwrap_or_default().into();
            args.end_client(
                &inspector,
                process.map_or_else(by_label, Into::into),
                *force,
            )?
        }
    };
    Ok(if is_complete { 0 } else { PARTIAL })
}

type Printer<T> = fn(&T, &mut dyn Write) -> io::Result<()>;

impl Args {
    /// Prints the members or the shards, and returns whether all shards have answered.
    fn show_overview(
        &self,
        overview: &Overview,
        table: Printer<Overview>,
        object: Printer<Overview>,
    ) -> io::Result<bool> {
        print::to_stdout(|out| if self.json { object } else { table }(overview, out))?;
        note_spans("no answer for", &overview.unanswered, &[]);
        Ok(overview.is_complete())
    }

    /// Prints a list, and returns whether it is complete.
    fn show<T, J: Serialize>(
        &self,
        page: &Page<T>,
        table: Printer<Page<T>>,
        (name, object): (&str, fn(&T) -> J),
    ) -> io::Result<bool> {
        print::to_stdout(|out| {
            if self.json {
                json::page(name, page, object, out)
            } else {
                table(page, out)
            }
        })?;
        if let Some(next) = page.next {
            note(&format!(
                "there may be more: raise --limit, or go on with --after {next}"
            ));
        }
        if page.unnamed > 0 {
            note(&format!(
                "locks that were left out since their clients or names are unknown: {}",
                page.unnamed
            ));
        }
        note_spans(
            "the list is incomplete: no answer for",
            &page.unanswered,
            &page.silent_members,
        );
        Ok(page.is_complete())
    }

    /// Ends a holder, and returns whether all shards have confirmed that.
    fn end(&self, inspector: &Inspector, id: HolderId, force: bool) -> io::Result<bool> {
        let ended = if force {
            inspector.force_end(id).wait()
        } else {
            inspector.end(id).wait()
        };
        if ended.is_spared {
            return Err(io::Error::other(format!(
                "{id} is prepared, and may be writing: wait for its commit, or give --force"
            )));
        }
        let has_found_nothing = ended.locks == 0 && ended.waits == 0;
        if !force && has_found_nothing && !ended.is_complete() {
            note_refusal(&id.to_string(), &ended);
            return Ok(false);
        }
        print::to_stdout(|out| {
            if self.json {
                json::ended(id, &ended, out)
            } else {
                tables::ended(id, &ended, out)
            }
        })?;
        if has_found_nothing {
            note(&format!("no lock and no wait was found under the id {id}"));
        }
        note_unconfirmed("repeat the command: no confirmation from", &ended);
        Ok(ended.is_complete())
    }

    /// Ends a client, and returns whether all shards have confirmed that.
    fn end_client(&self, inspector: &Inspector, name: ClientName, force: bool) -> io::Result<bool> {
        let result = if force {
            inspector.force_end_client(name).wait()
        } else {
            inspector.end_client(name).wait()
        };
        let ended = &result.ended;
        print::to_stdout(|out| match result.process {
            _ if self.json => json::ended_client(&result, out),
            Some(process) => tables::ended(process, ended, out),
            None if result.found.is_empty() => Ok(()),
            None => tables::clients(&result.found, out),
        })?;
        if result.unnamed > 0 {
            note(&format!(
                "locks that stay since their clients are unknown: {}",
                result.unnamed
            ));
        }
        if result.is_ambiguous {
            return Err(io::Error::other(
                "nothing was ended, since the label may stand for a process that lives: give the dead one by --process",
            ));
        }
        if ended.is_spared {
            return Err(io::Error::other(
                "the client has a prepared transaction, and may be writing: make sure that it is dead, and give --force",
            ));
        }
        if !force && result.process.is_none() && !ended.is_complete() {
            note_refusal("a transaction of the client", ended);
            return Ok(false);
        }
        if ended.locks == 0 && ended.waits == 0 {
            note("no lock and no wait was found for that client: see `tenure cluster clients`");
        }
        note_unconfirmed("repeat the command: no confirmation from", ended);
        Ok(ended.is_complete())
    }
}

fn note_refusal(subject: &str, ended: &Ended) {
    note_unconfirmed(&format!("{subject} may be prepared: no answer for"), ended);
    note("nothing was ended: repeat the command, or give --force");
}

fn note_unconfirmed(text: &str, ended: &Ended) {
    note_spans(text, &ended.unconfirmed, &ended.silent_members);
}

fn note_spans(text: &str, spans: &[Span], members: &[SilentMember]) {
    if !spans.is_empty() {
        note(&format!("{text} {}", name_spans(spans)));
    }
    for member in members {
        let address = Word(member.address.as_bytes());
        note(&format!(
            "the member {address} has {}",
            name_spans(&member.spans)
        ));
    }
}

fn name_spans(spans: &[Span]) -> String {
    let mut named: Vec<_> = spans
        .iter()
        .take(NAMED_SPANS)
        .map(Span::to_string)
        .collect();
    if spans.len() > NAMED_SPANS {
        named.push(format!("and {} more", spans.len() - NAMED_SPANS));
    }
    named.join(", ")
}
