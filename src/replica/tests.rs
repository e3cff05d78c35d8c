use super::*;
use crate::types::{Timestamp, Token};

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
            other.engine().name(key, Token::NONE).hash,
            first.engine().name(key, Token::NONE).hash
        );
    }
}

/// Its clock is manual, but it serves clients in production.
#[test]
fn the_buckets_of_a_replica_have_a_random_seed() {
    let order = || {
        let mut replica = Replica::new(HashSeed::new(7)).expect("valid");
        for index in 1..50 {
            let acquire = Command::acquire(replica.key(index), 1.into(), Duration::from_secs(1));
            replica
                .apply(&acquire, Timestamp::ZERO, index)
                .expect("in order");
        }
        replica
            .locks
            .iter()
            .map(|holder| holder.key)
            .collect::<Vec<_>>()
    };
    assert_ne!(order(), order());
}
