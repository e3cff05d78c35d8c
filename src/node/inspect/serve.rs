//! A node's replies to inspections. Each takes a bounded time, and waits for nothing.

use super::found::{Deadlock, KeyName, LONGEST_NAME};
use super::messages::{
    Findings, ITEM_BYTES, InspectionBody, InspectionQuestion, InspectionReply, InspectionRequest,
    InspectionTask, MOST_HINTS, MOST_WAITS, NodeHint, NodeLocation, OwnShard, ReportedNode,
    SPAN_BYTES, Slice,
};
use super::spans::SpanSet;
use super::{end, scan, tally};
use crate::node::Node;
use crate::node::holder_records::RecordShard;
use crate::routing::{ShardState, Span};
use crate::sync::Arc;
use crate::types::{Key, SlabMap};

/// A node gets so many hints, in case some of its shards have moved.
const HINTS_PER_NODE: usize = 3;

pub(super) fn reply(node: &Node, request: &InspectionRequest) -> InspectionReply {
    let origin = node.engine().origin;
    let task = request.task.as_ref().filter(|task| task.node == origin);
    let body = task.and_then(|task| carry_out(node, request, task));
    InspectionReply {
        id: request.id,
        node: origin,
        body: body.unwrap_or_else(|| InspectionBody::Located(locate(node, &request.position))),
    }
}

/// `None` unless the node serves all spans of the task throughout.
fn carry_out(
    node: &Node,
    request: &InspectionRequest,
    task: &InspectionTask,
) -> Option<InspectionBody> {
    let inspections = &node.engine().node_state().inspections;
    if let Some(known) = inspections.end_of(request.id) {
        return Some(InspectionBody::Ending(end::progress(&known)));
    }
    let mut shards = served(node);
    shards.retain(|shard| task.spans.overlaps(&shard.span));
    if !task.spans.without(&spans_of(&shards)).is_empty() {
        return None;
    }
    let mut findings = Findings::default();
    let mut next = None;
    match &task.question {
        InspectionQuestion::List(listing) => (findings, next) = scan::list(node, task, listing)?,
        InspectionQuestion::Hot(limit) => findings.hot = scan::hot_keys(node, &task.spans, *limit),
        InspectionQuestion::Deadlocks => findings.deadlocks = deadlocks(node),
        InspectionQuestion::Names(keys) => findings.names = names(node, keys),
        InspectionQuestion::Clients(whom, after) => {
            findings = tally::count(node, &shards, whom, *after);
        }
        InspectionQuestion::Shards => (findings.report, next) = report(node, task),
        &InspectionQuestion::End(subject, if_prepared) => {
            let ended = Arc::new(end::carry_out(
                node,
                subject,
                if_prepared,
                &task.spans,
                shards,
            ));
            inspections.keep_end(request.id, &ended);
            return Some(InspectionBody::Ending(end::progress(&ended)));
        }
    }
    let has_stayed = shards.iter().all(|shard| shard.is_serving());
    has_stayed.then_some(InspectionBody::Found(findings, next))
}

/// The shards for which the node answers now.
fn served(node: &Node) -> Vec<Arc<RecordShard>> {
    let engine = node.engine();
    let mut shards = node.holders.shards_in(&node.routing.whole());
    shards.retain(|shard| shard.is_serving());
    let tick = engine.time.tick_of(engine.time.precise_now());
    let map = engine.node().routes.map();
    shards.retain(|shard| {
        map.find(shard.span.start()).is_some_and(|record| {
            record.gate.state() != ShardState::Closed && engine.node().end_of_terms(record) > tick
        })
    });
    shards
}

fn spans_of(shards: &[Arc<RecordShard>]) -> SpanSet {
    SpanSet::of(shards.iter().map(|shard| shard.span.clone()))
}

/// Says what the node serves, from that position on.
pub(super) fn locate(node: &Node, position: &[u8]) -> NodeLocation {
    let engine = node.engine();
    let shards = served(node);
    let logged = shards.iter().find(|shard| shard.logged().is_some());
    let serves = spans_of(&shards);
    let mut hints = vec![];
    let mut add = |places: Vec<(Span, u64)>, names_leaders: bool| {
        let mut by_node = SlabMap::<u64, Vec<Span>>::new();
        for (span, name) in places {
            if !serves.has(span.start()) && span.start().len() <= LONGEST_NAME {
                by_node.entry(name).or_default().push(span);
            }
        }
        for (name, spans) in by_node {
            let some = spans.iter().step_by(spans.len().div_ceil(HINTS_PER_NODE));
            hints.extend(some.map(|span| NodeHint {
                position: span.start().to_vec(),
                leader: names_leaders.then_some(name),
            }));
        }
    };
    let atlas = engine.node_state().inspections.atlas.lock().clone();
    if let Some(atlas) = &atlas {
        add(atlas(), false);
    } else {
        add(node.logs.leaders_in(&node.routing.whole()), true);
        if let Some(coordinator) = engine.any_coordinator() {
            add(coordinator.known_places(), false);
        }
    }
    let count = hints.len();
    hints.truncate(MOST_HINTS);
    keep_fitting(&mut hints, |hint| 16 + hint.position.len());
    let source = engine.node_state().inspections.roster.lock().clone();
    let mut roster = source.and_then(|read| read());
    if let Some(roster) = &mut roster {
        roster.fit(position);
    }
    NodeLocation {
        roster,
        serves: serves.fitting(position, SPAN_BYTES),
        leader: logged.and_then(|shard| node.logs.leader_at(shard.span.start())),
        knows_all: atlas.is_some() && hints.len() == count,
        hints,
    }
}

/// Describes the node and a slice of its shards. Returns the next slice, if there is one.
fn report(node: &Node, task: &InspectionTask) -> (Option<ReportedNode>, Option<Slice>) {
    let all = node.shards().into_iter();
    let asked = all.filter(|shard| task.spans.overlaps(&shard.span));
    let rest = asked.skip(task.slice.part as usize).map(|shard| OwnShard {
        is_frozen: shard.state == ShardState::Frozen,
        span: shard.span,
        epoch: shard.epoch,
    });
    let mut shards: Vec<_> = rest.collect();
    let count = shards.len();
    keep_fitting(&mut shards, |own| {
        16 + own.span.start().len() + own.span.end().len()
    });
    let next = (1..count).contains(&shards.len()).then(|| Slice {
        part: task.slice.part + shards.len() as u64,
        ..task.slice
    });
    let report = ReportedNode {
        origin: node.engine().origin,
        label: node.label().to_owned(),
        leases: node.len() as u64,
        shards,
    };
    (Some(report), next)
}

/// Keeps the first items that fit into a reply.
fn keep_fitting<T>(items: &mut Vec<T>, size: impl Fn(&T) -> usize) {
    let mut bytes = 0;
    items.retain(|item| {
        bytes += size(item);
        bytes <= ITEM_BYTES
    });
}

/// The last deadlocks whose victims have waited on this node. Long keys have no names yet.
fn deadlocks(node: &Node) -> Vec<Deadlock> {
    let engine = node.engine();
    let now = engine.time.now();
    let named = |key: Key| KeyName {
        key,
        name: key.short_name(),
        is_cut: false,
        range: None,
    };
    let mut deadlocks = vec![];
    for kept in engine.detector.kept() {
        let waits = kept.cycle.waits.iter().take(MOST_WAITS);
        deadlocks.push(Deadlock {
            age: now.saturating_duration_since(kept.found),
            waits: waits.map(|&(owner, key)| (owner, named(key))).collect(),
            length: kept.cycle.waits.len() as u64,
            node: node.label().to_owned(),
            identity: (engine.origin, kept.number),
        });
    }
    deadlocks
}

fn names(node: &Node, keys: &[Key]) -> Vec<(Key, Vec<u8>)> {
    let mut names = vec![];
    for &key in keys {
        let awaited = node.engine().node_state().names.lock().awaited(key);
        names.extend(scan::name_of(node, key, awaited.as_deref()).map(|name| (key, name)));
    }
    keep_fitting(&mut names, |(_, name)| 18 + name.len());
    names
}
