//! The body of the fuzz target `cluster_map`.

use super::Map;
use super::format::{decode, encode};

/// Reads the bytes as a snapshot of the map and a change of it. The first byte is the length of the
/// snapshot.
///
/// # Panics
///
/// If a map that was accepted is not the same after it has been stored and read again.
#[doc(hidden)]
pub fn fuzz_map(bytes: &[u8]) {
    let Some((&length, bytes)) = bytes.split_first() else {
        return;
    };
    let (snapshot, change) = bytes.split_at(bytes.len().min(length.into()));
    let Some(base) = decode(&Map::default(), snapshot) else {
        return;
    };
    check_round_trip(&base);
    if let Some(next) = decode(&base, change)
        && next.follows(&base)
    {
        check_round_trip(&next);
    }
}

fn check_round_trip(map: &Map) {
    let stored = encode(&Map::default(), map);
    assert_eq!(decode(&Map::default(), &stored), Some(map.clone()));
}
