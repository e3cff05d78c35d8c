//! `tenure group`: runs the members of a [`Group`], and changes them.

mod member;
mod probes;
mod serve;
mod status;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use tenure::node::group::{Admin, Group, GroupError};

use self::member::explain;
use super::connection;
use super::print::note;
use crate::duration;

/// Run a member of a group, which is a cluster that needs no store, or change its members
///
/// Its clients are programs with the library. `tenure cluster` lists and ends their locks.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Let the members of a new group begin. Run it once, for the directory of one member
    ///
    /// Members that have lost their disks look like new ones, and a new group would grant their
    /// tokens again. So don't run this at each start. After such a loss, run `recover`.
    Found {
        /// It is created if it is missing. Its member may be running already
        directory: PathBuf,
    },
    Serve(serve::Args),
    /// List the members as the leader sees them. The exit code is 1 if there is no leader
    ///
    /// LAG is the number of entries of the log that a member lacks.
    Status {
        /// Print JSON instead of a table
        #[arg(long)]
        json: bool,

        #[command(flatten)]
        connection: connection::Options,
    },
    /// Add a member, and wait until it has caught up. Start it first, with an empty directory
    Add {
        /// Its --address
        address: String,

        #[command(flatten)]
        connection: connection::Options,
    },
    /// Remove a member, even a dead one. Then stop it, and delete its directory
    Remove {
        /// Its address, as `status` lists it
        address: String,

        #[command(flatten)]
        connection: connection::Options,
    },
    /// Remove one member and add another in one step, so that the group keeps its size
    Replace {
        /// The address of the member to remove
        old: String,

        /// The address of the member to add. Start it first, with an empty directory
        new: String,

        #[command(flatten)]
        connection: connection::Options,
    },
    /// Make another member the leader
    HandOver {
        /// Its address. Default: the fittest one
        address: Option<String>,

        #[command(flatten)]
        connection: connection::Options,
    },
    Recover(Recovery),
}

/// Make a new group of one member's directory, after a majority has lost its disks
///
/// Stop all members first. Choose the one with the latest directory, and empty the others. Give
/// this command the options of that member. It ends all locks, and makes the tokens jump ahead.
/// Then start all members.
#[derive(Debug, clap::Args)]
struct Recovery {
    /// The longest TTL that your programs use, plus its lock-delay. The command waits for that long
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    longest_ttl: Duration,

    /// The highest token that any resource has seen. An empty or damaged directory needs it
    #[arg(long, value_name = "TOKEN")]
    tokens_above: Option<u64>,

    #[command(flatten)]
    member: member::Options,
}

pub(super) fn run(args: &Args) -> io::Result<()> {
    let done = match &args.command {
        Command::Serve(args) => return serve::run(args),
        Command::Status { json, connection } => {
            let status = call(connection, |admin| admin.status().wait())?;
            return status::show(&status, *json);
        }
        Command::Found { directory } => {
            Group::found(directory).map_err(explain)?;
            "the group begins once all its members run"
        }
        Command::Add {
            address,
            connection,
        } => {
            call(connection, |admin| admin.add(address).wait())?;
            "the member is added, and has caught up"
        }
        Command::Remove {
            address,
            connection,
        } => {
            call(connection, |admin| admin.remove(address).wait())?;
            "the member is removed: stop it, and delete its directory"
        }
        Command::Replace {
            old,
            new,
            connection,
        } => {
            call(connection, |admin| admin.replace(old, new).wait())?;
            "the member is replaced, and the new one has caught up"
        }
        Command::HandOver {
            address,
            connection,
        } => {
            call(connection, |admin| {
                admin.hand_over(address.as_deref()).wait()
            })?;
            "the leadership is handed over"
        }
        Command::Recover(recovery) => {
            recovery.run()?;
            "the group is recovered: start all members, and connect the clients anew"
        }
    };
    note(done);
    Ok(())
}

fn call<T>(
    connection: &connection::Options,
    request: impl FnOnce(Admin) -> Result<T, GroupError>,
) -> io::Result<T> {
    let destination = connection.destination()?;
    let answer = Admin::new(&destination.network, &destination.nodes).and_then(request);
    answer.map_err(|error| match error {
        GroupError::Network(error) => destination.explain(error),
        error => explain(error),
    })
}

impl Recovery {
    fn run(&self) -> io::Result<()> {
        let network = self.member.network()?;
        let mut group = self.member.builder()?;
        if let Some(token) = self.tokens_above {
            group = group.tokens_above(token);
        }
        let wait = humantime::format_duration(self.longest_ttl);
        note(&format!(
            "a recovery takes at least {wait}, until no holder can rely on a lock"
        ));
        let recovered = group.recover(&network, self.longest_ttl).wait();
        recovered.map_err(explain)
    }
}
