//! `tenure group status`, as a table and as JSON.

use std::io::{self, Write};

use serde::Serialize;
use tenure::node::group::{MemberStatus, Status};

use crate::shell::connection::failure;
use crate::shell::json;
use crate::shell::print::{self, cell, label, note};

/// Prints the status, and then fails unless it has a leader.
pub(super) fn show(status: &Status, as_json: bool) -> io::Result<()> {
    print::to_stdout(|out| if as_json { json } else { table }(status, out))?;
    if status.leader.is_some() {
        return Ok(());
    }
    if let Some(address) = &status.address {
        let address = label(address);
        note(&format!(
            "of the members that answer, {address} has the longest log"
        ));
    }
    let reason = status.waiting.as_deref();
    let reason = reason.unwrap_or("a majority of its members has to run and be connected");
    Err(failure(format!("the group has no leader: {reason}")))
}

fn table(status: &Status, mut out: &mut dyn Write) -> io::Result<()> {
    let row = |member: &MemberStatus| {
        let role = if status.leader.as_ref() == Some(&member.address) {
            "leader"
        } else if member.is_voter {
            "voter"
        } else {
            "learner"
        };
        [
            label(&member.address),
            role.to_owned(),
            if member.is_online() {
                "online"
            } else {
                "offline"
            }
            .to_owned(),
            cell(member.lag),
            cell(member.version.as_deref().map(label)),
        ]
    };
    let header = ["ADDRESS", "ROLE", "STATE", "LAG", "VERSION"];
    print::table(header, || status.members.iter().map(row), &mut out)
}

/// The fields are those of [`Status`]. From `address` on, they are about the member that reports.
#[derive(Serialize)]
struct StatusJson<'a> {
    name: &'a str,
    leader: Option<&'a str>,
    address: Option<&'a str>,
    role: String,
    term: u64,
    first_entry: u64,
    last_entry: u64,
    applied_entry: u64,
    round_trip_us: u128,
    sync_time_us: u128,
    waiting: Option<&'a str>,
    members: Vec<MemberJson<'a>>,
}

#[derive(Serialize)]
struct MemberJson<'a> {
    address: &'a str,
    is_voter: bool,
    is_online: bool,
    lag: Option<u64>,
    version: Option<&'a str>,
}

fn json(status: &Status, out: &mut dyn Write) -> io::Result<()> {
    let members = status.members.iter().map(|member| MemberJson {
        address: &member.address,
        is_voter: member.is_voter,
        is_online: member.is_online(),
        lag: member.lag,
        version: member.version.as_deref(),
    });
    let object = StatusJson {
        name: &status.name,
        leader: status.leader.as_deref(),
        address: status.address.as_deref(),
        role: status.role.to_string(),
        term: status.term,
        first_entry: status.first_entry,
        last_entry: status.last_entry,
        applied_entry: status.applied_entry,
        round_trip_us: status.round_trip.as_micros(),
        sync_time_us: status.sync_time.as_micros(),
        waiting: status.waiting.as_deref(),
        members: members.collect(),
    };
    json::write(&object, out)
}
