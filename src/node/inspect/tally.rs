//! Counts what each client has on one node. It reads all records of the shards.

use std::time::Duration;

use super::messages::{ClientTally, Findings, MOST_CLIENTS, Whom};
use crate::node::Node;
use crate::node::holder_records::RecordShard;
use crate::node::label::ClientRun;
use crate::node::names::Acquaintance;
use crate::sync::Arc;
use crate::types::SharedSort;

/// A client without a lock or a wait counts as active for so long after its last call.
const ACTIVE: Duration = Duration::from_hours(1);

/// The first clients with origins above `after`.
pub(super) fn count(
    node: &Node,
    shards: &[Arc<RecordShard>],
    whom: &Whom,
    after: Option<u64>,
) -> Findings {
    let engine = node.engine();
    let mut known = engine.node_state().names.lock().clients();
    // The ids of a client say whose they are, also if its label is unknown.
    if let Whom::Origin(origin) = *whom
        && known.iter().all(|own| own.client.origin != origin)
    {
        let client = ClientRun::new(origin, None).into();
        known.push(Acquaintance {
            client,
            heard: None,
        });
    }
    known.order_by_key(|own| own.client.origin);
    let clients: Vec<_> = known.iter().map(|own| own.client.clone()).collect();
    let is_wanted = |client: &ClientRun| match whom {
        _ if Some(client.origin) <= after => false,
        Whom::Active => true,
        Whom::Label(label) => client.label() == **label,
        Whom::Origin(origin) => client.origin == *origin,
    };
    let begin = |own: &Acquaintance| is_wanted(&own.client).then(|| empty_tally(node, own));
    let mut tallies: Vec<_> = known.iter().map(begin).collect();
    let mut findings = Findings::default();
    let now = engine.date_of(engine.time.now());
    for shard in shards {
        shard.each_holder(engine, &mut |id, holding| {
            let Some(at) = ClientRun::position(&clients, id) else {
                findings.census.untold += if after.is_none() { holding().locks } else { 0 };
                return;
            };
            if let Some(tally) = &mut tallies[at] {
                let holding = holding();
                let age = (holding.first_grant).map(|date| now.saturating_sub(date).to_duration());
                tally.locks += holding.locks;
                tally.prepared += if holding.is_prepared {
                    holding.locks
                } else {
                    0
                };
                tally.waits += u64::from(holding.waits);
                tally.oldest = tally.oldest.max(age);
            }
        });
    }
    let mut listed = tallies.into_iter().flatten().filter(|tally| {
        let has_called = tally.silent_for.is_some_and(|time| time < ACTIVE);
        matches!(whom, Whom::Label(_)) || has_called || tally.locks > 0 || tally.waits > 0
    });
    findings.clients = listed.by_ref().take(MOST_CLIENTS).collect();
    findings.has_more_clients = listed.next().is_some();
    findings
}

fn empty_tally(node: &Node, known: &Acquaintance) -> ClientTally {
    let origin = known.client.origin;
    let heard = known.heard.max(node.server.heard_from(origin));
    let now = node.engine().time.precise_now();
    ClientTally {
        origin,
        label: known.client.label().into_owned(),
        silent_for: heard.map(|time| now.saturating_duration_since(time)),
        ..ClientTally::default()
    }
}
