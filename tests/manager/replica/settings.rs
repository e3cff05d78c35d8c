//! Replicas that were built differently.

use std::time::Duration;

use tenure::replica::{Command, Outcome, Replica, ReplicaError, ReplicaOptions};
use tenure::{HashSeed, KeyHash, Timestamp};

use super::SEED;

#[test]
fn a_replica_with_other_settings_stops_at_the_check() {
    let check = Replica::new(SEED).expect("valid").settings_check();
    let options = ReplicaOptions::new;
    for (seed, options, setting) in [
        (HashSeed::new(1), options(), "seed or key hash"),
        (
            SEED.with_key_hash(KeyHash::Xxh3),
            options(),
            "seed or key hash",
        ),
        (SEED, options().tick(Duration::from_secs(1)), "`tick`"),
        (SEED, options().max_leases(5), "`max_leases`"),
    ] {
        let mut other = Replica::with_options(seed, options).expect("valid");
        let own = other.settings_check();
        for (index, command) in (1..).zip([&check, &Command::Advance, &own]) {
            let applied = other.apply(command, Timestamp::ZERO, index);
            assert_eq!(applied, Err(ReplicaError::Mismatch { setting }));
        }
        assert_eq!(other.last_applied(), 0);

        let mut restored = Replica::from_checkpoint(&other.checkpoint()).expect("valid");
        assert_eq!(
            restored.apply(&own, Timestamp::ZERO, 1),
            Ok(Outcome::Advanced)
        );
    }
}

#[test]
fn a_stored_check_passes_in_this_version() {
    for (hash, keys) in [
        (KeyHash::SipHash, 0x4995_f5cc_f343_1a1c_u64),
        (KeyHash::Xxh3, 0x9f07_77b2_1f0e_fa39),
    ] {
        let stored = (8_u8, keys, Duration::from_millis(1), 1_u64 << 20);
        let bytes = postcard::to_vec(&stored).expect("it has a form");
        let replica = Replica::new(SEED.with_key_hash(hash)).expect("valid");
        assert_eq!(postcard::from_bytes(&bytes), Ok(replica.settings_check()));
    }
}
