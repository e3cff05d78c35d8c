//! The JSON: one object, with one entry on each line. The structs here are its fields, in their
//! order. Scripts rely on their names.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::Serialize;
use tenure::HolderId;
use tenure::node::Span;
use tenure::node::inspect::{
    Client, Deadlock, Ended, EndedClient, HotKey, KeyName, Lock, Overview, Page, SilentMember, Wait,
};

use super::words::{self, millis};
use crate::shell::json::{BytesField, write};

/// A list under the name of its kind, such as `locks`. It is flattened into its object.
type NamedList<'a, J> = BTreeMap<&'a str, Vec<J>>;

fn spans(spans: &[Span]) -> Vec<String> {
    spans.iter().map(Span::to_string).collect()
}

#[derive(Serialize)]
struct SilentMemberJson {
    address: String,
    spans: Vec<String>,
}

fn silent_members(members: &[SilentMember]) -> Vec<SilentMemberJson> {
    let object = |member: &SilentMember| SilentMemberJson {
        address: member.address.clone(),
        spans: spans(&member.spans),
    };
    members.iter().map(object).collect()
}

/// It is flattened into its object.
#[derive(Serialize)]
struct KeyJson {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    key_is_cut: bool,
    #[serde(flatten)]
    name: BytesField,
}

fn key(key: &KeyName) -> KeyJson {
    KeyJson {
        key_is_cut: key.is_cut,
        name: BytesField::new("key", &words::name(key)),
    }
}

#[derive(Serialize)]
struct PageJson<'a, J> {
    complete: bool,
    unanswered: Vec<String>,
    silent_members: Vec<SilentMemberJson>,
    unnamed: u64,
    next: Option<String>,
    blocked: Vec<BlockedKeyJson<'a>>,
    #[serde(flatten)]
    items: NamedList<'a, J>,
}

#[derive(Serialize)]
struct BlockedKeyJson<'a> {
    #[serde(flatten)]
    key: KeyJson,
    left_ms: u64,
    node: &'a str,
}

pub(super) fn page<T, J: Serialize>(
    name: &str,
    page: &Page<T>,
    object: fn(&T) -> J,
    out: &mut dyn Write,
) -> io::Result<()> {
    let blocked = page.blocked.iter().map(|blocked| BlockedKeyJson {
        key: key(&blocked.key),
        left_ms: millis(blocked.remaining),
        node: &blocked.node,
    });
    let page = PageJson {
        complete: page.is_complete(),
        unanswered: spans(&page.unanswered),
        silent_members: silent_members(&page.silent_members),
        unnamed: page.unnamed,
        next: page.next.map(|cursor| cursor.to_string()),
        blocked: blocked.collect(),
        items: [(name, page.items.iter().map(object).collect())].into(),
    };
    write(&page, out)
}

#[derive(Serialize)]
struct OverviewJson<J> {
    complete: bool,
    unanswered: Vec<String>,
    #[serde(flatten)]
    items: NamedList<'static, J>,
}

impl<J> OverviewJson<J> {
    fn new(overview: &Overview, name: &'static str, items: impl Iterator<Item = J>) -> Self {
        Self {
            complete: overview.is_complete(),
            unanswered: spans(&overview.unanswered),
            items: [(name, items.collect())].into(),
        }
    }
}

#[derive(Serialize)]
struct MemberJson<'a> {
    address: Option<&'a str>,
    state: String,
    shards: u64,
    locks: Option<u64>,
    gone_ms: Option<u64>,
    node: Option<&'a str>,
}

pub(super) fn members(overview: &Overview, out: &mut dyn Write) -> io::Result<()> {
    let members = overview.members.iter().map(|member| MemberJson {
        address: member.address.as_deref(),
        state: words::member_state(member.state),
        shards: member.shards,
        locks: member.locks,
        gone_ms: member.gone_for.map(millis),
        node: member.label.as_deref(),
    });
    write(&OverviewJson::new(overview, "members", members), out)
}

#[derive(Serialize)]
struct ShardJson<'a> {
    span: String,
    owner: Option<&'a str>,
    epoch: Option<u64>,
    state: String,
    taken_from: Option<&'a str>,
}

pub(super) fn shards(overview: &Overview, out: &mut dyn Write) -> io::Result<()> {
    let shards = overview.shards.iter().map(|shard| ShardJson {
        span: shard.span.to_string(),
        owner: shard.owner.as_deref(),
        epoch: shard.epoch,
        state: words::shard_status(shard.status),
        taken_from: shard.taken_from.as_deref(),
    });
    write(&OverviewJson::new(overview, "shards", shards), out)
}

#[derive(Serialize)]
pub(super) struct ClientJson {
    client: String,
    process: String,
    locks: u64,
    prepared: u64,
    waits: u64,
    oldest_ms: Option<u64>,
    silent_ms: Option<u64>,
}

pub(super) fn client(client: &Client) -> ClientJson {
    ClientJson {
        client: client.label.clone(),
        process: client.process.to_string(),
        locks: client.locks,
        prepared: client.prepared,
        waits: client.waits,
        oldest_ms: client.oldest.map(millis),
        silent_ms: client.silent_for.map(millis),
    }
}

#[derive(Serialize)]
pub(super) struct LockJson {
    #[serde(flatten)]
    key: KeyJson,
    state: &'static str,
    mode: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    permits: Option<u32>,
    #[serde(flatten)]
    value: Option<BytesField>,
    owner: String,
    holder: Option<String>,
    in_session: bool,
    client: Option<String>,
    age_ms: Option<u64>,
    left_ms: Option<u64>,
    token: Option<String>,
    node: String,
}

pub(super) fn lock(lock: &Lock) -> LockJson {
    let value = lock.value.as_ref();
    LockJson {
        key: key(&lock.key),
        state: words::state(lock),
        mode: words::mode(lock),
        permits: (lock.permits > 0).then_some(lock.permits),
        value: value.map(|value| BytesField::new("value", value.as_bytes())),
        owner: lock.owner.0.to_string(),
        holder: lock.holder.map(|id| id.to_string()),
        in_session: lock.in_session,
        client: lock.client.clone(),
        age_ms: lock.age.map(millis),
        left_ms: lock.remaining.map(millis),
        token: lock.token.map(|token| token.to_string()),
        node: lock.node.clone(),
    }
}

#[derive(Serialize)]
pub(super) struct WaitJson {
    waiter: LockJson,
    blockers: Vec<LockJson>,
    has_more_blockers: bool,
    blocked_ms: Option<u64>,
}

pub(super) fn wait(wait: &Wait) -> WaitJson {
    WaitJson {
        waiter: lock(&wait.waiter),
        blockers: wait.blockers.iter().map(lock).collect(),
        has_more_blockers: wait.has_more_blockers,
        blocked_ms: wait.blocked_for.map(millis),
    }
}

#[derive(Serialize)]
pub(super) struct HotKeyJson {
    #[serde(flatten)]
    key: KeyJson,
    waiters: u64,
    longest_ms: u64,
    total_ms: u64,
    node: String,
}

pub(super) fn hot_key(hot: &HotKey) -> HotKeyJson {
    HotKeyJson {
        key: key(&hot.key),
        waiters: hot.waiters,
        longest_ms: millis(hot.longest_wait),
        total_ms: millis(hot.total_wait),
        node: hot.node.clone(),
    }
}

#[derive(Serialize)]
pub(super) struct DeadlockJson {
    ago_ms: u64,
    length: u64,
    node: String,
    waits: Vec<DeadlockWaitJson>,
}

#[derive(Serialize)]
struct DeadlockWaitJson {
    #[serde(flatten)]
    key: KeyJson,
    owner: String,
    victim: bool,
}

pub(super) fn deadlock(deadlock: &Deadlock) -> DeadlockJson {
    let waits = deadlock.waits.iter().enumerate();
    let waits = waits.map(|(index, (owner, awaited))| DeadlockWaitJson {
        key: key(awaited),
        owner: owner.0.to_string(),
        victim: index == 0,
    });
    DeadlockJson {
        ago_ms: millis(deadlock.age),
        length: deadlock.length,
        node: deadlock.node.clone(),
        waits: waits.collect(),
    }
}

#[derive(Serialize)]
struct EndJson {
    complete: bool,
    unconfirmed: Vec<String>,
    silent_members: Vec<SilentMemberJson>,
    locks: u64,
    waits: u64,
    was_prepared: Option<bool>,
    #[serde(flatten)]
    subject: EndSubjectJson,
}

#[derive(Serialize)]
#[serde(untagged)]
enum EndSubjectJson {
    Holder {
        holder: String,
    },
    Client {
        process: Option<String>,
        ambiguous: bool,
        unnamed: u64,
        found: Vec<ClientJson>,
    },
}

fn end(complete: bool, ended: &Ended, subject: EndSubjectJson) -> EndJson {
    EndJson {
        complete,
        unconfirmed: spans(&ended.unconfirmed),
        silent_members: silent_members(&ended.silent_members),
        locks: ended.locks,
        waits: ended.waits,
        was_prepared: words::was_prepared(ended),
        subject,
    }
}

pub(super) fn ended(id: HolderId, ended: &Ended, out: &mut dyn Write) -> io::Result<()> {
    let holder = id.to_string();
    let subject = EndSubjectJson::Holder { holder };
    write(&end(ended.is_complete(), ended, subject), out)
}

pub(super) fn ended_client(result: &EndedClient, out: &mut dyn Write) -> io::Result<()> {
    let subject = EndSubjectJson::Client {
        process: result.process.map(|id| id.to_string()),
        ambiguous: result.is_ambiguous,
        unnamed: result.unnamed,
        found: result.found.iter().map(client).collect(),
    };
    write(&end(result.is_complete(), &result.ended, subject), out)
}
