//! `tenure cluster`: founds a cluster, and lists and ends the locks of nodes that listen on the
//! library's network.

mod connection;
mod found;
mod json;
mod tables;
mod words;

use std::ffi::OsString;
use std::io::{self, Write};

use clap::Subcommand;
use tenure::HolderId;
use tenure::node::Span;
use tenure::node::inspect::{Cursor, Inquiry, Inspector, KeyName, Page, Query};

use super::print;

/// The exit code if a result is not complete.
const PARTIAL: i32 = 3;
/// So many of them are named on the standard error.
const NAMED_SPANS: usize = 8;

/// Found a cluster, list the locks of the library's nodes, or end a transaction there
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
    /// List the locks that are held or waited for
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
        while let Some(next) = all.next.filter(|_| all.items.len() < limit) {
            // A silent node costs one timeout, and not one for each page.
            let rest = inspector.clone().except(all.unanswered.iter().cloned());
            let query = query.clone().after(next).limit(limit - all.items.len());
            let page = list(&rest, query).wait();
            all.items.extend(page.items);
            all.unanswered.extend(page.unanswered);
            all.next = page.next;
        }
        all.unanswered.sort();
        all.items
            .sort_by_cached_key(|item| (key_of(item).to_string(), key_of(item).key));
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
    };
    Ok(if is_complete { 0 } else { PARTIAL })
}

impl Args {
    /// Prints a list, and returns whether it is complete.
    fn show<T>(
        &self,
        page: &Page<T>,
        table: fn(&[T], &mut dyn Write) -> io::Result<()>,
        (name, object): (&str, json::Object<T>),
    ) -> io::Result<bool> {
        print::to_stdout(|out| {
            if self.json {
                json::page(name, page, object, out)
            } else {
                table(&page.items, out)
            }
        })?;
        if let Some(next) = page.next {
            note(&format!(
                "there may be more: raise --limit, or go on with --after {next}"
            ));
        }
        if page.unnamed > 0 {
            note(&format!(
                "locks that were left out since their names are unknown: {}",
                page.unnamed
            ));
        }
        note_spans("the list is incomplete: no answer for", &page.unanswered);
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
            note_spans(
                &format!("{id} may be prepared: no answer for"),
                &ended.unconfirmed,
            );
            note("nothing was ended: repeat the command, or give --force");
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
        note_spans(
            "repeat the command: no confirmation from",
            &ended.unconfirmed,
        );
        Ok(ended.is_complete())
    }
}

fn note(text: &str) {
    // The terminal may be closed, and the exit code says it too.
    let _ = writeln!(io::stderr(), "tenure: {text}");
}

fn note_spans(text: &str, spans: &[Span]) {
    let mut named: Vec<_> = spans
        .iter()
        .take(NAMED_SPANS)
        .map(Span::to_string)
        .collect();
    if spans.len() > NAMED_SPANS {
        named.push(format!("and {} more", spans.len() - NAMED_SPANS));
    }
    if !named.is_empty() {
        note(&format!("{text} {}", named.join(", ")));
    }
}
