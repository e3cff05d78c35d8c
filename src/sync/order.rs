//! The order of a hash map differs between runs. It must not decide a token or a wake-up, or a
//! simulation would not replay.

/// The entries of a map, in the order of their keys.
pub(crate) fn by_key<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> Vec<(K, V)> {
    let mut entries: Vec<_> = entries.into_iter().collect();
    entries.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    entries
}
