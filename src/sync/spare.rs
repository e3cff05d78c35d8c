//! A list that a thread keeps from one call for the next, so that most calls allocate none.

use std::cell::Cell;
use std::thread::LocalKey;

/// A longer list is not kept.
const LONGEST: usize = 64;

/// The content of a thread-local variable: an empty list, which may have capacity.
pub(crate) struct Spare<T>(Cell<Vec<T>>);

impl<T> Spare<T> {
    pub(crate) const fn new() -> Self {
        Self(Cell::new(Vec::new()))
    }
}

/// The calls on such a variable. While the thread ends, it keeps no list.
pub(crate) trait SpareList<T> {
    /// An empty list.
    fn take_list(&'static self) -> Vec<T>;
    fn keep(&'static self, list: Vec<T>);
}

impl<T: Copy> SpareList<T> for LocalKey<Spare<T>> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn take_list(&'static self) -> Vec<T> {
        self.try_with(|spare| spare.0.take()).unwrap_or_default()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn keep(&'static self, mut list: Vec<T>) {
        if list.capacity() <= LONGEST {
            list.clear();
            let _ = self.try_with(|spare| spare.0.set(list));
        }
    }
}
