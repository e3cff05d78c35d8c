//! Intervals by the kind of their mode, so that a search meets only those that exclude it.
//!
//! Each kind has an interval tree (Cormen et al., "Introduction to Algorithms", on augmenting data structures): an AVL
//! tree in the order of the starts, in which each subtree has a note of its last end. A search skips a subtree that ends
//! before its interval, and stops at the first start behind it.

use std::cmp::Ordering;

use crate::types::{Interval, KINDS, Mode, Point};

const LEFT: usize = 0;
const RIGHT: usize = 1;

type Tree<V> = Option<Subtree<V>>;

/// The summary stands in the parent, so that an operation reads only the nodes on its path.
#[derive(Debug)]
struct Subtree<V> {
    root: Box<Node<V>>,
    last_end: Point,
    height: u8,
}

#[derive(Debug)]
struct Node<V> {
    interval: Interval,
    serial: u64,
    value: V,
    children: [Tree<V>; 2],
}

fn height<V>(tree: Option<&Subtree<V>>) -> u8 {
    tree.map_or(0, |it| it.height)
}

impl<V> Subtree<V> {
    /// Where an interval belongs, as seen from the root.
    fn place_of(&self, interval: &Interval, serial: u64) -> Ordering {
        (&interval.start, serial).cmp(&(&self.root.interval.start, self.root.serial))
    }

    fn heights(&self) -> [u8; 2] {
        self.root.children.each_ref().map(|it| height(it.as_ref()))
    }

    /// Computes the summary from the children, and returns whether it has changed.
    fn update(&mut self) -> bool {
        let (mut last_end, mut height) = (&self.root.interval.end, 1);
        for child in self.root.children.iter().flatten() {
            (last_end, height) = (last_end.max(&child.last_end), height.max(child.height + 1));
        }
        let is_other_end = *last_end != self.last_end;
        if is_other_end {
            self.last_end = last_end.clone();
        }
        std::mem::replace(&mut self.height, height) != height || is_other_end
    }

    /// Makes the child on that side the root.
    fn rotate(&mut self, side: usize) {
        if let Some(mut child) = self.root.children[side].take() {
            self.root.children[side] = child.root.children[1 - side].take();
            self.update();
            std::mem::swap(self, &mut child);
            self.root.children[1 - side] = Some(child);
            self.update();
        }
    }

    /// Restores the balance after a change of a child, and returns whether the parent has to do so too.
    fn rebalance(&mut self) -> bool {
        let [left, right] = self.heights();
        if left.abs_diff(right) < 2 {
            return self.update();
        }
        let side = if left > right { LEFT } else { RIGHT };
        if let Some(child) = &mut self.root.children[side]
            && child.heights()[1 - side] > child.heights()[side]
        {
            child.rotate(1 - side);
        }
        self.rotate(side);
        true
    }
}

/// Returns whether the parent has to be rebalanced, as the next one does.
fn insert<V>(tree: &mut Tree<V>, leaf: Box<Node<V>>) -> bool {
    let Some(subtree) = tree else {
        *tree = Some(Subtree {
            last_end: leaf.interval.end.clone(),
            root: leaf,
            height: 1,
        });
        return true;
    };
    let side = usize::from(subtree.place_of(&leaf.interval, leaf.serial).is_gt());
    insert(&mut subtree.root.children[side], leaf) && subtree.rebalance()
}

fn remove<V>(tree: &mut Tree<V>, interval: &Interval, serial: u64) -> bool {
    let Some(subtree) = tree else {
        return false;
    };
    let place = subtree.place_of(interval, serial);
    if place.is_ne() {
        let child = &mut subtree.root.children[usize::from(place.is_gt())];
        return remove(child, interval, serial) && subtree.rebalance();
    }
    let [left, mut right] = std::mem::take(&mut subtree.root.children);
    *tree = match take_first(&mut right) {
        Some(mut next) => {
            next.root.children = [left, right];
            next.rebalance();
            Some(next)
        }
        None => left,
    };
    true
}

fn take_first<V>(tree: &mut Tree<V>) -> Tree<V> {
    let subtree = tree.as_mut()?;
    if let Some(first) = take_first(&mut subtree.root.children[LEFT]) {
        subtree.rebalance();
        return Some(first);
    }
    let right = subtree.root.children[RIGHT].take();
    std::mem::replace(tree, right)
}

fn find<V: Copy, R>(
    mut tree: Option<&Subtree<V>>,
    wanted: &Interval,
    look: &mut impl FnMut(V) -> Option<R>,
) -> Option<R> {
    while let Some(Subtree { root, .. }) = tree.filter(|it| it.last_end > wanted.start) {
        let [left, right] = root.children.each_ref().map(Option::as_ref);
        if root.interval.start >= wanted.end {
            tree = left;
            continue;
        }
        let overlaps = root.interval.end > wanted.start;
        let found = find(left, wanted, look).or_else(|| overlaps.then(|| look(root.value))?);
        if found.is_some() {
            return found;
        }
        tree = right;
    }
    None
}

/// Intervals with values. Equal intervals differ by a serial number.
#[derive(Debug)]
pub(super) struct Index<V>([Tree<V>; KINDS]);

impl<V> Default for Index<V> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<V: Copy> Index<V> {
    pub(super) fn insert(&mut self, mode: Mode, interval: &Interval, serial: u64, value: V) {
        if !interval.is_empty() {
            let leaf = Node {
                interval: interval.clone(),
                serial,
                value,
                children: [None, None],
            };
            insert(&mut self.0[mode.kind() as usize], Box::new(leaf));
        }
    }

    pub(super) fn remove(&mut self, mode: Mode, interval: &Interval, serial: u64) {
        remove(&mut self.0[mode.kind() as usize], interval, serial);
    }

    /// Shows the values of the intervals that overlap this one, in these kinds of modes, until `look` returns something.
    pub(super) fn find<R>(
        &self,
        kinds: u64,
        interval: &Interval,
        mut look: impl FnMut(V) -> Option<R>,
    ) -> Option<R> {
        if interval.is_empty() {
            return None;
        }
        let mut trees = (0..).zip(&self.0).filter(|it| kinds >> it.0 & 1 == 1);
        trees.find_map(|(_, tree)| find(tree.as_ref(), interval, &mut look))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included};

    use proptest::prelude::*;

    use super::*;

    fn assert_balanced(tree: &mut Tree<u64>) {
        if let Some(subtree) = tree {
            subtree.root.children.iter_mut().for_each(assert_balanced);
            let [left, right] = subtree.heights();
            assert!(left.abs_diff(right) < 2 && !subtree.update());
        }
    }

    proptest! {
        #[test]
        fn an_index_finds_what_a_list_does(steps in prop::collection::vec((0..90_u64, 0..20_u64, 0..200_usize), 0..200)) {
            let (mut index, mut list) = (Index::default(), Vec::<(Interval, u64)>::new());
            for (serial, (first, length, gone)) in (0..).zip(steps) {
                let (new, mut found) = (Interval::of_numbers(Included(first), Excluded(first + length)), vec![]);
                index.find(u64::MAX, &new, |it| {
                    found.push(it);
                    None::<()>
                });
                found.sort_unstable();
                let overlapping = list.iter().filter(|it| it.0.within(&new).is_some());
                prop_assert_eq!(found, overlapping.map(|it| it.1).collect::<Vec<_>>());
                index.insert(Mode::Shared, &new, serial, serial);
                list.push((new, serial));
                if gone < list.len() {
                    let (interval, serial) = list.remove(gone);
                    index.remove(Mode::Shared, &interval, serial);
                }
                index.0.iter_mut().for_each(assert_balanced);
            }
        }
    }
}
