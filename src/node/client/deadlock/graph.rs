//! The waits that one search has read, the walk through them, and the remedy for a cycle.

use std::collections::hash_map::Entry;

use crate::engine::deadlock::{VictimCandidate, choose, choose_to_pass};
use crate::engine::seam::coordination::TargetPlace;
use crate::error::Cycle;
use crate::node::wire::waits::{Edge, Graph, GraphWait};
use crate::types::{HolderId, Token};

/// See the head of this file.
#[derive(Default)]
pub(super) struct KnownWaits {
    /// The last wait of each holder, with the origin of its node.
    waits: foldhash::HashMap<HolderId, (GraphWait, Option<u64>)>,
    placeholders: foldhash::HashMap<HolderId, Vec<GraphWait>>,
    /// The holders that a walk has asked for: at a step, or for their placeholders.
    asked: foldhash::HashSet<(HolderId, Option<u64>)>,
}

/// A wait in a cycle.
pub(super) struct CycleWait {
    pub(super) wait: GraphWait,
    /// Set if the next member holds another piece of its range than the one that it waits for.
    placeholder: Option<GraphWait>,
    /// To the next member.
    edge: Edge,
}

/// The waiters of a cycle that have to be confirmed, each with the edge that it has to have. Those
/// of the members come first.
pub(super) fn waiters_of(cycle: &[CycleWait]) -> impl Iterator<Item = (&GraphWait, Option<&Edge>)> {
    let own = cycle.iter().map(|member| (&member.wait, member.own_edge()));
    let further = cycle
        .iter()
        .filter_map(|member| Some((member.placeholder.as_ref()?, Some(&member.edge))));
    own.chain(further)
}

impl CycleWait {
    fn own_edge(&self) -> Option<&Edge> {
        self.placeholder.is_none().then_some(&self.edge)
    }
}

/// What one wait leads to.
#[derive(Default)]
pub(super) struct WaitWalk {
    /// The shortest one through it. The wait that has closed it comes first.
    pub(super) cycle: Option<Vec<CycleWait>>,
    /// The holders whose waits have yet to be read, and where.
    pub(super) unknown: Vec<(HolderId, TargetPlace)>,
    /// The origin of each node on the way, and a place there.
    pub(super) nodes: Vec<(u64, TargetPlace)>,
}

impl KnownWaits {
    pub(super) fn add(&mut self, node: Option<u64>, graph: Graph) {
        for placeholder in graph.placeholders {
            self.placeholders
                .entry(placeholder.id)
                .or_default()
                .push(placeholder);
        }
        let order = |wait: &GraphWait| (wait.address.step, wait.arrived);
        for wait in graph.waits {
            match self.waits.entry(wait.id) {
                Entry::Occupied(known) if order(&known.get().0) > order(&wait) => {}
                entry => _ = entry.insert_entry((wait, node)),
            }
        }
    }

    /// Walks breadth first from the wait of that holder and step.
    pub(super) fn walk(&mut self, id: HolderId, step: u64) -> WaitWalk {
        let since = |id, step| {
            self.waits
                .get(&id)
                .filter(|(own, _)| own.address.step >= step)
        };
        let mut walk = WaitWalk::default();
        let mut seen = foldhash::HashSet::default();
        // Each with the index of the one that has led to it.
        let mut reached: Vec<_> = since(id, step).map(|own| (own, None)).into_iter().collect();
        let mut at = 0;
        while let Some(&((wait, node), _)) = reached.get(at) {
            if let Some(node) = node.filter(|&node| walk.nodes.iter().all(|own| own.0 != node)) {
                walk.nodes.push((node, wait.address.place.clone()));
            }
            if let Some(range) = &wait.range
                && self.asked.insert((wait.id, None))
            {
                walk.unknown.push((wait.id, range.clone()));
            }
            let placeholders = wait.range.as_ref().and(self.placeholders.get(&wait.id));
            let waiters = std::iter::once(wait).chain(placeholders.into_iter().flatten());
            for Edge { to, address, .. } in waiters.flat_map(|waiter| &waiter.edges) {
                match since(*to, address.step) {
                    _ if *to == id => {
                        let path = std::iter::successors(Some(at), |&at| reached[at].1);
                        walk.cycle = self.cycle(id, path.map(|at| &reached[at].0.0));
                        return walk;
                    }
                    Some(next) if seen.insert(*to) => reached.push((next, Some(at))),
                    None if self.asked.insert((*to, Some(address.step))) => {
                        walk.unknown.push((*to, address.place.clone()));
                    }
                    _ => {}
                }
            }
            at += 1;
        }
        walk
    }

    /// The cycle of these waits, which go backwards from the one that waits for `next`.
    fn cycle<'w>(
        &self,
        mut next: HolderId,
        waits: impl Iterator<Item = &'w GraphWait>,
    ) -> Option<Vec<CycleWait>> {
        let mut cycle = vec![];
        for wait in waits {
            let mut placeholders = self.placeholders.get(&wait.id).into_iter().flatten();
            let has_edge = |waiter: &&GraphWait| waiter.edge_to(next).is_some();
            let placeholder = placeholders.find(has_edge).filter(|_| !has_edge(&wait));
            cycle.push(CycleWait {
                wait: wait.clone(),
                edge: placeholder.unwrap_or(wait).edge_to(next)?.clone(),
                placeholder: placeholder.cloned(),
            });
            next = wait.id;
        }
        cycle.reverse();
        let last = (0..cycle.len()).max_by_key(|&at| closing_order(&cycle[at].wait))?;
        cycle.rotate_left(last);
        Some(cycle)
    }
}

/// A sort key that is greatest for the last wait of a cycle. Only its last part is random.
fn closing_order(wait: &GraphWait) -> impl Ord + use<> {
    (wait.joined, wait.id.owner(), wait.key, wait.id)
}

/// Whether the second readings show the same waits, each for the same lock or waiter.
pub(super) fn is_unchanged<'w>(
    cycle: &[CycleWait],
    again: impl Iterator<Item = Option<&'w GraphWait>>,
) -> bool {
    waiters_of(cycle).zip(again).all(|((first, edge), again)| {
        let facts = |wait: &GraphWait| {
            let token = edge.and_then(|edge| Some(wait.edge_to(edge.to)?.token));
            (wait.address.step, wait.arrived, token)
        };
        again.map(facts) == Some(facts(first))
    })
}

/// How a cycle ends.
pub(super) struct CycleRemedy {
    /// The index of the wait that ends.
    pub(super) at: usize,
    /// Its edge.
    pub(super) next: Option<(HolderId, Token)>,
    /// Without an error, it passes the earlier waiters of its space.
    pub(super) error: Option<Cycle>,
}

/// Chooses as a manager does, by the rule of the wait that has closed the cycle.
pub(super) fn remedy(cycle: &[CycleWait]) -> CycleRemedy {
    let is_behind: Vec<_> = cycle.iter().map(|own| own.edge.may_pass).collect();
    let waits = cycle.iter().map(|own| &own.wait);
    let mut error = None;
    let at = choose_to_pass(&is_behind).unwrap_or_else(|| {
        let candidate = |wait: &GraphWait| VictimCandidate {
            age: wait.age,
            owner: wait.id.owner(),
            standing: wait.standing,
        };
        let may_fail = |wait: &GraphWait| (!wait.standing.is_spared).then(|| candidate(wait));
        let candidates: Vec<_> = waits.clone().map(may_fail).collect();
        let victim = choose(cycle[0].wait.standing.rule, &candidates);
        let mut waits: Vec<_> = waits.map(|own| (own.id.owner(), own.key)).collect();
        waits.rotate_left(victim);
        error = Some(Cycle { waits });
        victim
    });
    let next = cycle[at].own_edge().map(|edge| (edge.to, edge.token));
    CycleRemedy { at, next, error }
}
