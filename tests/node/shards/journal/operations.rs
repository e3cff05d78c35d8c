//! A delta has single leases of a coordinator, and whole keys of other holders. The next leader
//! can't tell.

use tenure::node::LogError;
use tenure_test_support::effort::sample;
use xxhash_rust::xxh3::xxh3_64;

use super::*;

const KEYS: u8 = 4;

fn key(number: u8) -> String {
    format!("{LONG_NAME}/{number}")
}

/// Makes random calls on a few keys. After each cut, the replicas have as many leases as the
/// leader. Returns the transactions that are left.
fn work(group: &Group, seed: u64, steps: u64) -> Vec<Transaction<'_>> {
    let modes = [
        Mode::IntentionShared,
        Mode::IntentionExclusive,
        Mode::Shared,
        Mode::Exclusive,
    ];
    let mut random = fastrand::Rng::with_seed(seed);
    let begin = |owner| {
        let mut transaction = group.begin(owner);
        (transaction.savepoint(), transaction)
    };
    let mut holders: Vec<_> = (1..=8).map(|owner| begin(2000 + owner)).collect();
    let mut guards = vec![];
    for step in 1..=steps {
        let holder = &mut holders[random.usize(..8)];
        let number = random.u8(..KEYS);
        let mode = modes[usize::from(random.u8(..=number))];
        match random.u8(..25) {
            0 | 1 => _ = start(std::mem::replace(holder, begin(step)).1.commit_async()),
            2 => *holder = begin(step),
            3 => holder.1.rollback_to(holder.0),
            4 | 5 => _ = start(holder.1.keep_alive_async()),
            6 => guards.extend(
                group[0]
                    .acquire(key(number), 1000 + step, TTL)
                    .mode(mode)
                    .try_now(),
            ),
            7 => drop(guards.pop()),
            8 => group.pass(4, || ()),
            9..14 => {
                group.commit(0);
                assert_eq!(
                    group.counts(),
                    [group[0].len(); 3],
                    "seed {seed}, step {step}"
                );
            }
            14 => holder.0 = holder.1.savepoint(),
            _ => _ = start(holder.1.lock(key(number), mode).try_async()),
        }
    }
    drop(guards);
    group.commit(0);
    holders.into_iter().map(|holder| holder.1).collect()
}

#[test]
fn the_next_leader_has_the_same_sharers() {
    for seed in 0..sample(40) {
        let group = Group::new(Routing::Ranges, all());
        let _left = work(&group, seed, 20 + 10 * seed);
        let holders = |at: usize| -> Vec<_> {
            (0..KEYS)
                .map(|number| group[at].local_holders(key(number)).unwrap())
                .collect()
        };
        let before = holders(0);
        group.take_over(1);
        assert_eq!(holders(1), before, "seed {seed}");
    }
}

#[test]
fn a_malformed_delta_with_a_right_checksum_changes_nothing() {
    let group = Group::new(Routing::Ranges, all());
    let (mut before, first) = (group.snapshot(0), group.leading().applied());
    let _left = work(&group, 1, 60);
    let (_, replica) = group.new_replica(&group.clock);
    for (index, entry) in (1..).zip(&*group.entries.borrow()).skip(first as usize) {
        replica.install(index - 1, &before).unwrap();
        replica.apply(index, entry).unwrap();
        let after = replica.snapshot().unwrap();
        let content = &entry[..entry.len() - size_of::<u64>()];
        for (at, bits) in (0..content.len()).flat_map(|at| [(at, 1), (at, 0x84)]) {
            let mut changed = content.to_vec();
            changed[at] ^= bits;
            changed.extend(xxh3_64(&changed).to_le_bytes());
            replica.install(index - 1, &before).unwrap();
            match replica.apply(index, &changed) {
                Ok(()) => replica
                    .install(index, &replica.snapshot().unwrap())
                    .unwrap(),
                // It now waits for the delta that this one has named.
                Err(LogError::Shard(ShardError::Gap { .. })) => {
                    assert_eq!(replica.applied(), index - 1);
                }
                Err(_) => {
                    replica.apply(index, entry).unwrap();
                    assert_eq!(replica.snapshot().unwrap(), after, "byte {at} of {index}");
                }
            }
        }
        before = after;
    }
}

#[test]
fn a_commit_frees_its_locks_in_a_log_that_has_stalled_for_longer_than_their_ttl() {
    for group in Group::of_each_routing() {
        let empty = group.snapshot(1).len();
        let mut transaction = group.begin(1);
        transaction.try_lock("a", Mode::Exclusive).unwrap();
        group.commit(0);
        assert_eq!(start(transaction.commit_async()), None);
        group.route(Route::Nowhere);
        group.pass(100, || ());
        group.commit(0);
        group.pass(70, || ());
        // A takeover would drop the lock anyway. Times are longer by now.
        assert!(group.snapshot(1).len() < empty + 16);
    }
}
