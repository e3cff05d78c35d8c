//! `tenure group status`, as a table and as JSON.

use std::io::{self, Write};

use tenure::node::group::{MemberStatus, Status};

use crate::shell::connection::failure;
use crate::shell::print::{self, cell, label, list, note, plain, text};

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
fn json(status: &Status, out: &mut dyn Write) -> io::Result<()> {
    let fields = [
        ("name", text(Some(&status.name))),
        ("leader", text(status.leader.as_ref())),
        ("address", text(status.address.as_ref())),
        ("role", text(Some(status.role))),
        ("term", status.term.to_string()),
        ("first_entry", status.first_entry.to_string()),
        ("last_entry", status.last_entry.to_string()),
        ("applied_entry", status.applied_entry.to_string()),
        ("round_trip_us", status.round_trip.as_micros().to_string()),
        ("sync_time_us", status.sync_time.as_micros().to_string()),
        ("waiting", text(status.waiting.as_ref())),
    ];
    write!(out, "{{")?;
    for (name, value) in fields {
        write!(out, r#""{name}":{value},"#)?;
    }
    list("members", &status.members, member, out)?;
    writeln!(out, "}}")
}

fn member(member: &MemberStatus, out: &mut dyn Write) -> io::Result<()> {
    write!(
        out,
        r#"{{"address":{},"is_voter":{},"is_online":{},"lag":{},"version":{}}}"#,
        text(Some(&member.address)),
        member.is_voter,
        member.is_online(),
        plain(member.lag),
        text(member.version.as_ref()),
    )
}
