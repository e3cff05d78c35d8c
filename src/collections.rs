//! Ordered collections and a sort that compile to little code.
//!
//! The crate keeps about a hundred kinds of entries in order, and sorts about as many: the order of
//! a hash map differs between runs, and must not decide a token, a wake-up or stored bytes. For
//! each type, the B-trees and the sorts of `std` compile to 5 to 20 kB. These take a fraction of
//! that. `.ci/size` holds the total to a budget.

pub(crate) mod map;
mod set;
mod sort;

pub(crate) use self::map::SortedMap;
pub(crate) use self::set::SortedSet;
pub(crate) use self::sort::{CompactSort, in_key_order};
