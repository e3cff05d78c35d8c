//! Sorts the keys of a call that takes several.

use super::Key;

/// Sorts the items by their keys. Returns `true` if no key occurs twice.
#[cfg_attr(not(debug_assertions), inline(always))]
pub(crate) fn sort_by_key<T: Copy>(items: &mut [T], key: impl Fn(&T) -> Key) -> bool {
    match items.len() {
        2 => sort_few::<T, 2>(items, &key),
        3 => sort_few::<T, 3>(items, &key),
        4 => sort_few::<T, 4>(items, &key),
        _ => {
            items.sort_unstable_by_key(&key);
            items.is_sorted_by(|one, next| key(one) < key(next))
        }
    }
}

/// Counts the items that come before each one. That takes no branch: the order of keys is random,
/// so an insertion sort would mispredict one for most items.
#[cfg_attr(not(debug_assertions), inline(always))]
fn sort_few<T: Copy, const N: usize>(items: &mut [T], key: impl Fn(&T) -> Key) -> bool {
    let unsorted: [T; N] = std::array::from_fn(|at| items[at]);
    let mut ranks = [0; N];
    for later in 1..N {
        for earlier in 0..later {
            let is_swapped = key(&unsorted[later]) < key(&unsorted[earlier]);
            ranks[earlier] += usize::from(is_swapped);
            ranks[later] += usize::from(!is_swapped);
        }
    }
    for at in 0..N {
        items[ranks[at]] = unsorted[at];
    }
    (1..N).all(|at| key(&items[at - 1]) < key(&items[at]))
}
