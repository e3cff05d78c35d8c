//! Intervals by the kind of their mode, so that a search visits only those that exclude it.
//!
//! Each kind has an interval tree (Cormen et al., "Introduction to Algorithms", on augmenting data
//! structures): a B+ tree in the order of the starts, in which each subtree stores its last end. A
//! search skips a subtree that ends before its interval, and stops at the first start behind it. A
//! binary tree would miss the cache on most of its levels.

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;

use crate::types::{Interval, KINDS, Mode};

/// A node with this many entries is split.
const FULL: usize = 16;
/// A node with fewer entries is joined with its neighbour, unless it is the root.
const LEAST: usize = FULL / 4;

/// In the order of their starts and serial numbers. All leaves are at one depth, and a root that is
/// no leaf has two entries or more.
type IntervalNode<V> = Vec<IntervalEntry<V>>;

/// An interval, or a subtree. A subtree has the start and the serial number of its first interval,
/// and the last end of all.
#[derive(Debug)]
struct IntervalEntry<V> {
    interval: Interval,
    serial: u64,
    below: Below<V>,
}

#[derive(Debug)]
enum Below<V> {
    Value(V),
    Node(IntervalNode<V>),
}

impl<V> IntervalEntry<V> {
    /// The subtree of a node that is not empty.
    fn over(node: IntervalNode<V>) -> Self {
        let first = &node[0];
        let ends = node.iter().map(|entry| &entry.interval.end);
        let interval = Interval {
            start: first.interval.start.clone(),
            end: ends.fold(&first.interval.end, Ord::max).clone(),
        };
        Self {
            interval,
            serial: first.serial,
            below: Below::Node(node),
        }
    }

    /// Leaves a subtree empty.
    fn take_node(&mut self) -> IntervalNode<V> {
        match &mut self.below {
            Below::Node(node) => std::mem::take(node),
            Below::Value(_) => vec![],
        }
    }
}

/// The number of entries that sort before that interval, or are equal to it.
fn index_of<V>(node: &[IntervalEntry<V>], interval: &Interval, serial: u64) -> usize {
    node.partition_point(|entry| (&entry.interval.start, entry.serial) <= (&interval.start, serial))
}

/// Takes the later half off a node that is full.
fn split<V>(node: &mut IntervalNode<V>) -> Option<IntervalEntry<V>> {
    if node.len() < FULL {
        return None;
    }
    let later = node.split_off(node.len() / 2);
    node.shrink_to(FULL);
    Some(IntervalEntry::over(later))
}

/// Makes `child` the subtree at that index, or two if it is full.
fn set_child<V>(parent: &mut IntervalNode<V>, at: usize, mut child: IntervalNode<V>) {
    if let Some(later) = split(&mut child) {
        parent.insert(at + 1, later);
    }
    parent[at] = IntervalEntry::over(child);
}

/// May leave the node full.
fn insert<V>(node: &mut IntervalNode<V>, new: IntervalEntry<V>) {
    let index = index_of(node, &new.interval, new.serial);
    let at = index.saturating_sub(1);
    let Some(IntervalEntry {
        interval: all,
        below: Below::Node(child),
        ..
    }) = node.get_mut(at)
    else {
        return node.insert(index, new);
    };
    let is_within = index > 0 && new.interval.end <= all.end;
    insert(child, new);
    if !is_within || child.len() >= FULL {
        let child = std::mem::take(child);
        set_child(node, at, child);
    }
}

/// May leave the node with too few entries.
fn remove<V>(node: &mut IntervalNode<V>, interval: &Interval, serial: u64) {
    let Some(at) = index_of(node, interval, serial).checked_sub(1) else {
        return;
    };
    let entry = &mut node[at];
    let is_first = entry.serial == serial && entry.interval.start == interval.start;
    let Below::Node(child) = &mut entry.below else {
        if is_first {
            node.remove(at);
        }
        return;
    };
    remove(child, interval, serial);
    if child.len() < LEAST {
        let at = at.saturating_sub(1);
        let mut both = node[at].take_node();
        both.append(&mut node.remove(at + 1).take_node());
        set_child(node, at, both);
    } else if is_first || entry.interval.end == interval.end {
        *entry = IntervalEntry::over(std::mem::take(child));
    }
}

/// Visits the values of the intervals that overlap the wanted one, until `is_found` accepts one.
fn any<V: Copy>(
    node: &[IntervalEntry<V>],
    wanted: &Interval,
    is_found: &mut dyn FnMut(V) -> bool,
) -> bool {
    for entry in node {
        if entry.interval.end <= wanted.start {
            continue;
        }
        if entry.interval.start >= wanted.end {
            break;
        }
        let is_done = match &entry.below {
            Below::Value(value) => is_found(*value),
            Below::Node(child) => any(child, wanted, is_found),
        };
        if is_done {
            return true;
        }
    }
    false
}

/// Intervals with values. Equal intervals differ by a serial number.
#[derive(Debug)]
pub(crate) struct IntervalIndex<V>([IntervalNode<V>; KINDS]);

impl<V> Default for IntervalIndex<V> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<V: Copy> IntervalIndex<V> {
    pub(crate) fn insert(&mut self, mode: Mode, interval: &Interval, serial: u64, value: V) {
        if interval.is_empty() {
            return;
        }
        let root = &mut self.0[mode.kind() as usize];
        let new = IntervalEntry {
            interval: interval.clone(),
            serial,
            below: Below::Value(value),
        };
        insert(root, new);
        if let Some(later) = split(root) {
            *root = vec![IntervalEntry::over(std::mem::take(root)), later];
        }
    }

    pub(crate) fn remove(&mut self, mode: Mode, interval: &Interval, serial: u64) {
        let root = &mut self.0[mode.kind() as usize];
        remove(root, interval, serial);
        if let [only] = root.as_mut_slice()
            && let Below::Node(child) = &mut only.below
        {
            *root = std::mem::take(child);
        }
    }

    /// The values of all intervals that overlap this one.
    pub(crate) fn overlapping(&self, interval: &Interval) -> Vec<V> {
        let mut found = vec![];
        self.find(u64::MAX, interval, |value| {
            found.push(value);
            None::<()>
        });
        found
    }

    /// Visits the values of the intervals that overlap this one, in these kinds of modes, until
    /// `visit` returns something.
    pub(crate) fn find<R>(
        &self,
        kinds: u64,
        interval: &Interval,
        mut visit: impl FnMut(V) -> Option<R>,
    ) -> Option<R> {
        if interval.is_empty() {
            return None;
        }
        let mut found = None;
        for (kind, root) in self.0.iter().enumerate() {
            if kinds >> kind & 1 == 0 || root.is_empty() {
                continue;
            }
            let is_found = any(root, interval, &mut |value| {
                found = visit(value);
                found.is_some()
            });
            if is_found {
                break;
            }
        }
        found
    }
}
