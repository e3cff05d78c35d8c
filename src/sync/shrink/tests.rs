use super::*;

#[test]
fn a_collection_under_a_quarter_full_shrinks_to_twice_its_contents() {
    assert_eq!(shrinks(24, 100), Some(48));
    assert_eq!(shrinks(0, 100), Some(0));
    assert_eq!(shrinks(25, 100), None, "a quarter is filled");
    assert_eq!(shrinks(100, 100), None);
    assert_eq!(shrinks(1, SMALL), None, "it is small");
    assert_eq!(shrinks(1, SMALL + 1), Some(2));
}

#[test]
fn a_map_that_has_emptied_shrinks_and_keeps_its_entries() {
    let mut map: HashMap<u64, u64> = (0..10_000).map(|key| (key, key + 1)).collect();
    map.retain(|&key, _| key < 100);
    assert!(map.capacity() >= 10_000);
    shrink(&mut map);
    assert!((200..1_000).contains(&map.capacity()), "{}", map.capacity());
    assert_eq!(map.len(), 100);
    assert!((0..100).all(|key| map[&key] == key + 1));
}
