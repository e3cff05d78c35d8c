//! Intervals by the kind of their mode, so that a search meets only those that exclude it.
//!
//! Each kind has an interval tree (Cormen et al., "Introduction to Algorithms", on augmenting data structures): an AVL
//! tree in the order of the starts, in which each node knows the last end below it. A search skips a subtree that ends
//! before its interval, and stops at the first start behind it.

use std::cmp::Ordering;

use crate::types::{Interval, KINDS, Mode, Point};

const LEFT: usize = 0;
const RIGHT: usize = 1;

type Tree<V> = Option<Box<Node<V>>>;

#[derive(Debug)]
struct Node<V> {
    interval: Interval,
    serial: u64,
    value: V,
    children: [Tree<V>; 2],
    /// Of the subtree.
    last_end: Point,
    height: u8,
}

fn height<V>(tree: &Tree<V>) -> u8 {
    tree.as_ref().map_or(0, |node| node.height)
}

impl<V> Node<V> {
    /// Where an interval belongs, as seen from this node.
    fn place_of(&self, interval: &Interval, serial: u64) -> Ordering {
        (&interval.start, serial).cmp(&(&self.interval.start, self.serial))
    }

    /// Computes the height and the last end from the children, and returns whether either has changed.
    fn update(&mut self) -> bool {
        let (mut last_end, mut height) = (&self.interval.end, 1);
        for child in self.children.iter().flatten() {
            (last_end, height) = (last_end.max(&child.last_end), height.max(child.height + 1));
        }
        let is_other_end = *last_end != self.last_end;
        if is_other_end {
            self.last_end = last_end.clone();
        }
        std::mem::replace(&mut self.height, height) != height || is_other_end
    }
}

/// Makes the child on that side the root.
fn rotate<V>(root: &mut Box<Node<V>>, side: usize) {
    if let Some(mut child) = root.children[side].take() {
        root.children[side] = child.children[1 - side].take();
        root.update();
        std::mem::swap(root, &mut child);
        root.children[1 - side] = Some(child);
        root.update();
    }
}

/// Restores the balance after a change of a child, and returns whether the parent has to do so too.
fn rebalance<V>(root: &mut Box<Node<V>>) -> bool {
    let [left, right] = root.children.each_ref().map(height);
    if left.abs_diff(right) < 2 {
        return root.update();
    }
    let side = if left > right { LEFT } else { RIGHT };
    if let Some(child) = &mut root.children[side]
        && height(&child.children[1 - side]) > height(&child.children[side])
    {
        rotate(child, 1 - side);
    }
    rotate(root, side);
    true
}

/// Returns whether the parent has to be rebalanced, as the next one does.
fn insert<V>(tree: &mut Tree<V>, new: Box<Node<V>>) -> bool {
    let Some(root) = tree else {
        *tree = Some(new);
        return true;
    };
    let side = usize::from(root.place_of(&new.interval, new.serial).is_gt());
    insert(&mut root.children[side], new) && rebalance(root)
}

fn remove<V>(tree: &mut Tree<V>, interval: &Interval, serial: u64) -> bool {
    let Some(root) = tree else {
        return false;
    };
    let place = root.place_of(interval, serial);
    if place.is_ne() {
        let child = &mut root.children[usize::from(place.is_gt())];
        return remove(child, interval, serial) && rebalance(root);
    }
    let [left, mut right] = std::mem::take(&mut root.children);
    *tree = match take_first(&mut right) {
        Some(mut next) => {
            next.children = [left, right];
            rebalance(&mut next);
            Some(next)
        }
        None => left,
    };
    true
}

fn take_first<V>(tree: &mut Tree<V>) -> Tree<V> {
    let root = tree.as_mut()?;
    if let Some(first) = take_first(&mut root.children[LEFT]) {
        rebalance(root);
        return Some(first);
    }
    let right = root.children[RIGHT].take();
    std::mem::replace(tree, right)
}

fn find<V: Copy, R>(
    mut tree: &Tree<V>,
    wanted: &Interval,
    look: &mut impl FnMut(V) -> Option<R>,
) -> Option<R> {
    while let Some(node) = tree.as_ref().filter(|it| it.last_end > wanted.start) {
        let [left, right] = &node.children;
        if node.interval.start >= wanted.end {
            tree = left;
            continue;
        }
        let overlaps = node.interval.end > wanted.start;
        let found = find(left, wanted, look).or_else(|| overlaps.then(|| look(node.value))?);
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
                last_end: interval.end.clone(),
                height: 1,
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
        trees.find_map(|(_, tree)| find(tree, interval, &mut look))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included};

    use proptest::prelude::*;

    use super::*;

    fn assert_balanced(tree: &mut Tree<u64>) {
        if let Some(node) = tree {
            node.children.iter_mut().for_each(assert_balanced);
            let [left, right] = node.children.each_ref().map(height);
            assert!(left.abs_diff(right) < 2 && !node.update());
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
