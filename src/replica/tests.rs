use super::*;

/// All replicas have the seed, and so does each snapshot. It must not reveal to a client which keys
/// share a bucket.
#[test]
fn each_replica_places_keys_in_its_own_way() {
    let [first, second] = [(); 2].map(|()| Replica::new(HashSeed::new(7)).unwrap());
    let restored = Replica::from_checkpoint(&first.checkpoint()).unwrap();
    let key = first.key("a name of more than fifteen bytes");
    for other in [second, restored] {
        assert_eq!(other.key("a name of more than fifteen bytes"), key);
        assert_ne!(
            other.engine().name(key, 0).hash,
            first.engine().name(key, 0).hash
        );
    }
}
