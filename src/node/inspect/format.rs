//! The messages of an inspection, as bytes.
//!
//! `node/bytes.rs` has the frame, which is compact and whose magic is `tenureIN`. Each part has its
//! fields in the order of the method that writes it. A choice is a byte that counts its
//! alternatives from 0.
//!
//! - fingerprint of the cluster `u128`; the asking node, its broadcast, and the number of the
//!   request
//! - a request: 0, position, option of a task
//! - or a reply: 1, its node, body

use super::found::{
    Deadlock, HotKey, KeyName, LONGEST_NAME, Lock, MemberState, RowId, ShardStatus,
};
use super::messages::{
    Census, ClientTally, EndCounts, EndProgress, EndSubject, Findings, IfPrepared, InspectionBody,
    InspectionId, InspectionQuestion, InspectionReply, InspectionRequest, InspectionTask,
    ListQuestion, ListedLock, MOST_BLOCKERS, MOST_CLIENTS, MOST_HINTS, MOST_WAITS, NodeHint,
    NodeLocation, OwnShard, ReportedNode, RowFilter, Slice, Whom,
};
use super::query::{MOST_ROWS, Query};
use super::roster::{Assignment, Enrolled, Roster};
use super::spans::SpanSet;
use crate::node::bytes::{ByteReader, ByteWriter, FrameKind};
use crate::node::label::label_of;
use crate::node::wire::frame::read_frame;
use crate::routing::{Routing, ShardError};
use crate::snapshot::SpaceRange;
use crate::types::{FencingToken, OwnerId, Value};

const FRAME: FrameKind = FrameKind::of_protocol(*b"tenureIN");

/// The index of each is its code.
const MEMBER_STATES: [MemberState; 7] = [
    MemberState::Serving,
    MemberState::Idle,
    MemberState::RoutesOnly,
    MemberState::Leaving,
    MemberState::Silent,
    MemberState::Gone,
    MemberState::Unreachable,
];
/// The same.
const SHARD_STATUSES: [ShardStatus; 7] = [
    ShardStatus::Served,
    ShardStatus::Moving,
    ShardStatus::Opening,
    ShardStatus::Recovering,
    ShardStatus::Silent,
    ShardStatus::Orphaned,
    ShardStatus::Vacant,
];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum InspectionMessage {
    Request(InspectionRequest),
    Reply(InspectionReply),
}

/// Whether the bytes claim to be a message of an inspection.
pub(in crate::node) fn is_message(bytes: &[u8]) -> bool {
    bytes.starts_with(&FRAME.magic)
}

fn begin(fingerprint: u128, id: InspectionId, is_reply: bool) -> ByteWriter {
    let mut out = ByteWriter::new(FRAME, FRAME.known, 256);
    out.put(fingerprint.to_le_bytes());
    out.numbers([id.origin, id.broadcast, id.number, is_reply.into()]);
    out
}

pub(super) fn write_request(fingerprint: u128, request: &InspectionRequest) -> Vec<u8> {
    let mut out = begin(fingerprint, request.id, false);
    out.whole_string(&request.position);
    out.option(request.task.as_ref(), |out, task| {
        out.number(task.node);
        write_spans(out, &task.spans);
        write_slice(out, task.slice);
        write_question(out, &task.question);
    });
    out.finish()
}

pub(super) fn write_reply(fingerprint: u128, reply: &InspectionReply) -> Vec<u8> {
    let mut out = begin(fingerprint, reply.id, true);
    out.number(reply.node);
    match &reply.body {
        InspectionBody::Located(located) => {
            out.put([0]);
            write_spans(&mut out, &located.serves);
            out.option(located.leader, ByteWriter::number);
            out.list(&located.hints, |out, hint| {
                out.whole_string(&hint.position);
                out.option(hint.leader, ByteWriter::number);
            });
            out.put([located.knows_all.into()]);
            out.option(located.roster.as_ref(), write_roster);
        }
        InspectionBody::Found(findings, next) => {
            out.put([1]);
            write_findings(&mut out, findings);
            out.option(*next, write_slice);
        }
        InspectionBody::Ending(ending) => {
            out.put([2]);
            let counts = ending.counts;
            out.numbers([counts.locks, counts.waits, counts.was_prepared.into()]);
            out.put([counts.has_more.into()]);
            write_spans(&mut out, &ending.confirmed);
            out.put([ending.is_pending.into()]);
        }
    }
    out.finish()
}

pub(super) fn read(
    fingerprint: u128,
    routing: Routing,
    bytes: &[u8],
) -> Result<InspectionMessage, ShardError> {
    read_frame(FRAME, fingerprint, bytes, |reader| {
        let id = InspectionId {
            origin: reader.number()?,
            broadcast: reader.number()?,
            number: reader.number()?,
        };
        Some(if reader.is_set()? {
            InspectionMessage::Reply(InspectionReply {
                id,
                node: reader.number()?,
                body: read_body(reader, routing)?,
            })
        } else {
            InspectionMessage::Request(InspectionRequest {
                id,
                position: read_position(reader, routing)?,
                task: reader.option(|reader| read_task(reader, routing))?,
            })
        })
    })
}

fn read_task(reader: &mut ByteReader<'_>, routing: Routing) -> Option<InspectionTask> {
    Some(InspectionTask {
        node: reader.number()?,
        spans: read_spans(reader, routing)?,
        slice: read_slice(reader)?,
        question: read_question(reader)?,
    })
}

fn read_body(reader: &mut ByteReader<'_>, routing: Routing) -> Option<InspectionBody> {
    Some(match reader.take()? {
        [0] => InspectionBody::Located(NodeLocation {
            serves: read_spans(reader, routing)?,
            leader: reader.option(ByteReader::number)?,
            hints: reader.at_most(MOST_HINTS, |reader| {
                Some(NodeHint {
                    position: read_position(reader, routing)?,
                    leader: reader.option(ByteReader::number)?,
                })
            })?,
            knows_all: reader.is_set()?,
            roster: reader.option(|reader| read_roster(reader, routing))?,
        }),
        [1] => InspectionBody::Found(read_findings(reader, routing)?, reader.option(read_slice)?),
        [2] => InspectionBody::Ending(EndProgress {
            counts: EndCounts {
                locks: reader.number()?,
                waits: reader.number()?,
                was_prepared: reader.is_set()?,
                has_more: reader.is_set()?,
            },
            confirmed: read_spans(reader, routing)?,
            is_pending: reader.is_set()?,
        }),
        _ => return None,
    })
}

fn write_roster(out: &mut ByteWriter, roster: &Roster) {
    out.number(roster.version);
    out.option(roster.sender, ByteWriter::number);
    out.list(&roster.members, |out, member| {
        out.number(member.session);
        out.whole_string(member.address.as_bytes());
        out.put([member.state as u8]);
        out.option(member.gone_for, ByteWriter::time);
    });
    out.list(&roster.shards, |out, shard| {
        out.any_span(&shard.span);
        out.numbers([shard.owner, shard.epoch]);
        out.put([shard.status as u8]);
        out.option(shard.source, ByteWriter::number);
    });
}

fn read_roster(reader: &mut ByteReader<'_>, routing: Routing) -> Option<Roster> {
    Some(Roster {
        version: reader.number()?,
        sender: reader.option(ByteReader::number)?,
        members: reader.list(|reader| {
            Some(Enrolled {
                session: reader.number()?,
                address: str::from_utf8(reader.whole_string()?).ok()?.to_owned(),
                state: read_choice(reader, &MEMBER_STATES)?,
                gone_for: reader.option(ByteReader::time)?,
            })
        })?,
        shards: reader.list(|reader| {
            Some(Assignment {
                span: reader.any_span(routing)?,
                owner: reader.number()?,
                epoch: reader.number()?,
                status: read_choice(reader, &SHARD_STATUSES)?,
                source: reader.option(ByteReader::number)?,
            })
        })?,
    })
}

fn read_choice<T: Copy>(reader: &mut ByteReader<'_>, all: &[T]) -> Option<T> {
    let [code] = reader.take()?;
    all.get(usize::from(code)).copied()
}

fn read_position(reader: &mut ByteReader<'_>, routing: Routing) -> Option<Vec<u8>> {
    let position = reader.whole_string()?;
    let has_form = routing == Routing::Ranges || position.len() == size_of::<u32>();
    (has_form && routing.whole().has(position)).then(|| position.to_vec())
}

fn write_spans(out: &mut ByteWriter, spans: &SpanSet) {
    out.list(spans.as_slice(), ByteWriter::any_span);
}

fn read_spans(reader: &mut ByteReader<'_>, routing: Routing) -> Option<SpanSet> {
    Some(SpanSet::of(reader.list(|reader| reader.any_span(routing))?))
}

fn write_slice(out: &mut ByteWriter, slice: Slice) {
    out.number(slice.part);
    out.put([slice.bits]);
}

fn read_slice(reader: &mut ByteReader<'_>) -> Option<Slice> {
    let part = reader.number()?;
    let [bits] = reader.take()?;
    (u32::from(bits) < u32::BITS).then_some(Slice { part, bits })
}

fn write_row(out: &mut ByteWriter, row: RowId) {
    out.key(row.key);
    out.numbers([row.waits.into(), row.number]);
}

fn read_row(reader: &mut ByteReader<'_>) -> Option<RowId> {
    Some(RowId {
        key: reader.key()?,
        waits: reader.is_set()?,
        number: reader.number()?,
    })
}

fn read_limit(reader: &mut ByteReader<'_>) -> Option<usize> {
    reader.count(MOST_ROWS).filter(|&limit| limit > 0)
}

fn read_name(reader: &mut ByteReader<'_>) -> Option<Vec<u8>> {
    let name = reader.whole_string()?;
    (name.len() <= LONGEST_NAME).then(|| name.to_vec())
}

fn write_label(out: &mut ByteWriter, label: &str) {
    out.whole_string(label.as_bytes());
}

fn read_label(reader: &mut ByteReader<'_>) -> Option<String> {
    label_of(reader.whole_string()?).map(str::to_owned)
}

fn write_question(out: &mut ByteWriter, question: &InspectionQuestion) {
    match question {
        InspectionQuestion::List(ListQuestion { query, rows, last }) => {
            out.put([0]);
            out.whole_string(&query.prefix);
            out.owner(query.owner);
            out.option(query.holder, ByteWriter::id);
            out.option(query.after, write_row);
            out.number(query.limit as u64);
            match rows {
                RowFilter::All => out.put([0]),
                RowFilter::Waiters => out.put([1]),
                RowFilter::Only(rows) => {
                    out.put([2]);
                    out.list(rows, |out, row| write_row(out, *row));
                }
                RowFilter::Prepared => out.put([3]),
            }
            out.option(*last, write_row);
        }
        InspectionQuestion::Hot(limit) => out.numbers([1, *limit as u64]),
        InspectionQuestion::Deadlocks => out.put([2]),
        InspectionQuestion::Names(keys) => {
            out.put([3]);
            out.list(keys, |out, key| out.key(*key));
        }
        InspectionQuestion::End(subject, if_prepared) => {
            out.put([4]);
            match *subject {
                EndSubject::Holder(id) => {
                    out.put([0]);
                    out.id(id);
                }
                EndSubject::Client(origin) => out.numbers([1, origin]),
                EndSubject::Nothing => out.put([2]),
            }
            out.put([*if_prepared as u8]);
        }
        InspectionQuestion::Clients(whom, after) => {
            out.put([5]);
            match whom {
                Whom::Active => out.put([0]),
                Whom::Label(label) => {
                    out.put([1]);
                    write_label(out, label);
                }
                Whom::Origin(origin) => out.numbers([2, *origin]),
            }
            out.option(*after, ByteWriter::number);
        }
        InspectionQuestion::Shards => out.put([6]),
    }
}

fn read_question(reader: &mut ByteReader<'_>) -> Option<InspectionQuestion> {
    Some(match reader.take()? {
        [0] => InspectionQuestion::List(ListQuestion {
            query: Query {
                prefix: read_name(reader)?,
                owner: reader.owner()?,
                holder: reader.option(ByteReader::id)?,
                after: reader.option(read_row)?,
                limit: read_limit(reader)?,
            },
            rows: match reader.take()? {
                [0] => RowFilter::All,
                [1] => RowFilter::Waiters,
                [2] => {
                    let rows = reader.at_most(MOST_ROWS, read_row)?;
                    rows.is_sorted().then_some(RowFilter::Only(rows))?
                }
                [3] => RowFilter::Prepared,
                _ => return None,
            },
            last: reader.option(read_row)?,
        }),
        [1] => InspectionQuestion::Hot(read_limit(reader)?),
        [2] => InspectionQuestion::Deadlocks,
        [3] => InspectionQuestion::Names(reader.at_most(MOST_ROWS, ByteReader::key)?),
        [4] => InspectionQuestion::End(
            match reader.take()? {
                [0] => EndSubject::Holder(reader.id()?),
                [1] => EndSubject::Client(reader.number()?),
                [2] => EndSubject::Nothing,
                _ => return None,
            },
            read_choice(reader, &[IfPrepared::Spare, IfPrepared::End])?,
        ),
        [5] => InspectionQuestion::Clients(
            match reader.take()? {
                [0] => Whom::Active,
                [1] => Whom::Label(read_label(reader)?),
                [2] => Whom::Origin(reader.number()?),
                _ => return None,
            },
            reader.option(ByteReader::number)?,
        ),
        [6] => InspectionQuestion::Shards,
        _ => return None,
    })
}

fn write_key(out: &mut ByteWriter, key: &KeyName) {
    out.key(key.key);
    out.option(key.name.as_deref(), ByteWriter::whole_string);
    out.put([key.is_cut.into()]);
    out.option(key.range.as_ref(), |out, range| {
        out.key(range.space);
        out.whole_string(&range.start);
        out.option(range.end.as_deref(), ByteWriter::whole_string);
        out.option(range.numbers.as_ref(), |out, numbers| {
            out.numbers([*numbers.start(), *numbers.end()]);
        });
    });
}

fn read_key(reader: &mut ByteReader<'_>) -> Option<KeyName> {
    Some(KeyName {
        key: reader.key()?,
        name: reader.option(read_name)?,
        is_cut: reader.is_set()?,
        range: reader.option(|reader| {
            Some(SpaceRange {
                space: reader.key()?,
                start: read_name(reader)?,
                end: reader.option(read_name)?,
                numbers: reader.option(|reader| Some(reader.number()?..=reader.number()?))?,
            })
        })?,
    })
}

fn write_item(out: &mut ByteWriter, item: &ListedLock) {
    let lock = &item.lock;
    write_key(out, &lock.key);
    out.number(lock.number);
    out.option(lock.remaining, ByteWriter::time);
    out.mode(lock.mode, 0);
    out.number(lock.permits.into());
    out.option(lock.limit.map(u64::from), ByteWriter::number);
    out.value(lock.value.as_ref());
    out.number(lock.owner.0);
    out.option(lock.age, ByteWriter::time);
    out.option(lock.holder, ByteWriter::id);
    out.put([lock.in_session.into(), lock.is_prepared.into()]);
    out.option(lock.client.as_deref(), write_label);
    write_label(out, &lock.node);
    out.list(&item.blockers, |out, row| write_row(out, *row));
    out.put([item.has_more_blockers.into()]);
}

fn read_item(reader: &mut ByteReader<'_>) -> Option<ListedLock> {
    let key = read_key(reader)?;
    let number = reader.number()?;
    let remaining = reader.option(ByteReader::time)?;
    let token = (remaining.is_some() && number > 0).then(|| FencingToken::new(number));
    Some(ListedLock {
        lock: Lock {
            key,
            number,
            remaining,
            token: token.transpose().ok()?,
            mode: reader.mode()?,
            permits: reader.number()?.try_into().ok()?,
            limit: reader.option(ByteReader::permits)?,
            value: reader.value()?,
            owner: OwnerId(reader.number()?),
            age: reader.option(ByteReader::time)?,
            holder: reader.option(ByteReader::id)?,
            in_session: reader.is_set()?,
            is_prepared: reader.is_set()?,
            client: reader.option(read_label)?,
            node: read_label(reader)?,
        },
        blockers: reader.at_most(MOST_BLOCKERS, read_row)?,
        has_more_blockers: reader.is_set()?,
    })
}

fn write_findings(out: &mut ByteWriter, findings: &Findings) {
    out.list(&findings.items, write_item);
    out.option(findings.last, write_row);
    out.list(&findings.hot, |out, hot| {
        write_key(out, &hot.key);
        out.number(hot.waiters);
        out.time(hot.longest_wait);
        out.time(hot.total_wait);
        write_label(out, &hot.node);
    });
    out.list(&findings.deadlocks, |out, deadlock| {
        out.time(deadlock.age);
        out.list(&deadlock.waits, |out, (owner, key)| {
            out.number(owner.0);
            write_key(out, key);
        });
        out.number(deadlock.length);
        write_label(out, &deadlock.node);
        out.numbers(deadlock.identity.into());
    });
    out.list(&findings.names, |out, (key, name)| {
        out.key(*key);
        out.whole_string(name);
    });
    let census = findings.census;
    out.numbers([census.leases, census.told, census.untold, census.others]);
    out.list(&findings.clients, |out, tally| {
        out.numbers([tally.origin, tally.locks, tally.prepared, tally.waits]);
        write_label(out, &tally.label);
        out.option(tally.oldest, ByteWriter::time);
        out.option(tally.silent_for, ByteWriter::time);
    });
    out.put([findings.has_more_clients.into()]);
    out.option(findings.report.as_ref(), |out, report| {
        out.numbers([report.origin, report.leases]);
        write_label(out, &report.label);
        out.list(&report.shards, |out, shard| {
            out.any_span(&shard.span);
            out.numbers([shard.epoch, shard.is_frozen.into()]);
        });
    });
}

fn read_findings(reader: &mut ByteReader<'_>, routing: Routing) -> Option<Findings> {
    Some(Findings {
        items: reader.at_most(MOST_ROWS, read_item)?,
        last: reader.option(read_row)?,
        hot: reader.at_most(MOST_ROWS, |reader| {
            Some(HotKey {
                key: read_key(reader)?,
                waiters: reader.number()?,
                longest_wait: reader.time()?,
                total_wait: reader.time()?,
                node: read_label(reader)?,
            })
        })?,
        deadlocks: reader.at_most(MOST_ROWS, |reader| {
            Some(Deadlock {
                age: reader.time()?,
                waits: reader.at_most(MOST_WAITS, |reader| {
                    Some((OwnerId(reader.number()?), read_key(reader)?))
                })?,
                length: reader.number()?,
                node: read_label(reader)?,
                identity: (reader.number()?, reader.number()?),
            })
        })?,
        names: reader.at_most(MOST_ROWS, |reader| {
            Some((reader.key()?, read_name(reader)?))
        })?,
        census: Census {
            leases: reader.number()?,
            told: reader.number()?,
            untold: reader.number()?,
            others: reader.number()?,
        },
        clients: reader.at_most(MOST_CLIENTS, |reader| {
            Some(ClientTally {
                origin: reader.number()?,
                locks: reader.number()?,
                prepared: reader.number()?,
                waits: reader.number()?,
                label: read_label(reader)?,
                oldest: reader.option(ByteReader::time)?,
                silent_for: reader.option(ByteReader::time)?,
            })
        })?,
        has_more_clients: reader.is_set()?,
        report: reader.option(|reader| {
            Some(ReportedNode {
                origin: reader.number()?,
                leases: reader.number()?,
                label: read_label(reader)?,
                shards: reader.list(|reader| {
                    Some(OwnShard {
                        span: reader.any_span(routing)?,
                        epoch: reader.number()?,
                        is_frozen: reader.is_set()?,
                    })
                })?,
            })
        })?,
    })
}

/// No less than the size of an item or a hot key with that key, apart from its labels and
/// blockers.
pub(super) fn size_of_key(key: &KeyName) -> usize {
    let bounds =
        |range: &SpaceRange| 48 + range.start.len() + range.end.as_ref().map_or(0, Vec::len);
    113 + key.name.as_ref().map_or(0, Vec::len) + key.range.as_ref().map_or(0, bounds)
}

/// No less than the size of the item in a message.
pub(super) fn size_of_item(item: &ListedLock) -> usize {
    let lock = &item.lock;
    let labels = lock.node.len() + lock.client.as_ref().map_or(0, String::len);
    size_of_key(&lock.key)
        + labels
        + lock.value.as_ref().map_or(0, Value::len)
        + 27 * item.blockers.len()
}
