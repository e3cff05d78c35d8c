//! The waits that one search has read, the walk through them, and the remedy for a cycle.

use std::collections::hash_map::Entry;

use crate::engine::deadlock::{Candidate, choose, choose_to_pass};
use crate::engine::seam::coordination::Place;
use crate::error::Cycle;
use crate::node::wire::waits::{Edge, Wait};
use crate::types::{HolderId, Token};

/// See the head of this file.
#[derive(Default)]
pub(super) struct Known {
    /// The last wait of each holder, with the origin of its node.
    waits: foldhash::HashMap<HolderId, (Wait, Option<u64>)>,
    /// The holders and steps that a walk has asked for.
    asked: foldhash::HashSet<(HolderId, u64)>,
}

/// What one wait leads to.
#[derive(Default)]
pub(super) struct Walk {
    /// The shortest one through it. The wait that has closed it comes first.
    pub(super) cycle: Option<Vec<Wait>>,
    /// The holders whose waits have yet to be read, and where.
    pub(super) unknown: Vec<(HolderId, Place)>,
    /// The origin of each node on the way, and a place there.
    pub(super) nodes: Vec<(u64, Place)>,
    pub(super) meets_old_wait: bool,
}

impl Known {
    pub(super) fn add(&mut self, node: Option<u64>, waits: Vec<Wait>) {
        let order = |wait: &Wait| (wait.address.step, wait.arrived);
        for wait in waits {
            match self.waits.entry(wait.id) {
                Entry::Occupied(known) if order(&known.get().0) > order(&wait) => {}
                entry => _ = entry.insert_entry((wait, node)),
            }
        }
    }

    /// Walks breadth first from the wait of that holder and step.
    pub(super) fn walk(&mut self, id: HolderId, step: u64) -> Walk {
        let since = |id, step| {
            self.waits
                .get(&id)
                .filter(|(own, _)| own.address.step >= step)
        };
        let mut walk = Walk::default();
        let mut seen = foldhash::HashSet::default();
        // Each with the index of the one that has led to it.
        let mut reached: Vec<_> = since(id, step).map(|own| (own, None)).into_iter().collect();
        let mut at = 0;
        while let Some(&((wait, node), _)) = reached.get(at) {
            walk.meets_old_wait |= wait.is_old;
            if let Some(node) = node.filter(|&node| walk.nodes.iter().all(|own| own.0 != node)) {
                walk.nodes.push((node, wait.address.place.clone()));
            }
            if wait.edge_to(id).is_some() {
                let path = std::iter::successors(Some(at), |&at| reached[at].1);
                let mut cycle: Vec<_> = path.map(|at| reached[at].0.0.clone()).collect();
                cycle.reverse();
                let last = (0..cycle.len()).max_by_key(|&at| closing_order(&cycle[at]));
                cycle.rotate_left(last.unwrap_or(0));
                walk.cycle = Some(cycle);
                break;
            }
            for Edge { to, address, .. } in &wait.edges {
                match since(*to, address.step) {
                    Some(next) if seen.insert(*to) => reached.push((next, Some(at))),
                    None if self.asked.insert((*to, address.step)) => {
                        walk.unknown.push((*to, address.place.clone()));
                    }
                    _ => {}
                }
            }
            at += 1;
        }
        walk
    }
}

/// A sort key that is greatest for the last wait of a cycle. Only its last part is random.
fn closing_order(wait: &Wait) -> impl Ord + use<> {
    (wait.arrived, wait.id.owner(), wait.key, wait.id)
}

/// The edge of that reading of a member, to the next one.
fn edge_of<'w>(wait: &'w Wait, cycle: &[Wait], at: usize) -> Option<&'w Edge> {
    wait.edge_to(cycle[(at + 1) % cycle.len()].id)
}

/// Whether the second readings show the same waits, each for the same lock or waiter.
pub(super) fn is_unchanged<'w>(
    cycle: &[Wait],
    again: impl Iterator<Item = Option<&'w Wait>>,
) -> bool {
    again.enumerate().all(|(at, again)| {
        let facts = |wait: &Wait| {
            let token = edge_of(wait, cycle, at).map(|edge| edge.token);
            (wait.address.step, wait.arrived, token)
        };
        again.map(facts) == Some(facts(&cycle[at]))
    })
}

/// How a cycle ends.
pub(super) struct Remedy {
    /// The index of the wait that ends.
    pub(super) at: usize,
    /// Its edge.
    pub(super) next: (HolderId, Token),
    /// Without an error, it passes the earlier waiters of its space.
    pub(super) error: Option<Cycle>,
}

/// Chooses as a manager does, by the rule of the wait that has closed the cycle.
pub(super) fn remedy(cycle: &[Wait]) -> Remedy {
    let edges = cycle.iter().enumerate();
    let edges: Vec<_> = edges
        .filter_map(|(at, own)| edge_of(own, cycle, at))
        .collect();
    debug_assert_eq!(edges.len(), cycle.len(), "each wait leads to the next");
    let is_behind: Vec<_> = edges.iter().map(|edge| edge.may_pass).collect();
    let mut error = None;
    let at = choose_to_pass(&is_behind).unwrap_or_else(|| {
        let candidate = |wait: &Wait| Candidate {
            rank: wait.age.map(|age| (age, wait.id.owner())),
            standing: wait.standing,
        };
        let candidates: Vec<_> = cycle.iter().map(candidate).map(Some).collect();
        let victim = choose(cycle[0].standing.rule, &candidates);
        let mut waits: Vec<_> = cycle.iter().map(|own| (own.id.owner(), own.key)).collect();
        waits.rotate_left(victim);
        error = Some(Cycle { waits });
        victim
    });
    let next = (edges[at].to, edges[at].token);
    Remedy { at, next, error }
}
