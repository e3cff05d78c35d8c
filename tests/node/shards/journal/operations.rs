//! Format 3 ships single leases where format 1 ships whole keys. The next leader can't tell.

use tenure_test_support::effort::sample;
use xxhash_rust::xxh3::xxh3_64;

use super::remote::{NONE, part};
use super::*;

const KEYS: u8 = 4;

fn key(number: u8) -> String {
    format!("{LONG_NAME}/{number}")
}

fn group(format: u32) -> Group {
    let net = Net::closed(Routing::Ranges, |locks| locks);
    Group::in_format(format, net, Span::keys("", ""))
}

/// Makes random calls on a few keys, and returns their deltas. After each cut, the images have as
/// many leases as the leader.
fn work(group: &Group, seed: u64, steps: u64) -> Vec<Vec<u8>> {
    let modes = [
        Mode::IntentionShared,
        Mode::IntentionExclusive,
        Mode::Shared,
        Mode::Exclusive,
    ];
    let mut random = fastrand::Rng::with_seed(seed);
    let mut guards = vec![];
    let mut deltas = vec![];
    for step in 1..=steps {
        let holder = part(&group[0], step / 6 + random.u64(..8)).at_step(step);
        let number = random.u8(..KEYS);
        let mode = modes[usize::from(random.u8(..=number))];
        match random.u8(..24) {
            0 | 1 => drop(holder.commit(NONE).wait()),
            2 => drop(holder.abort().wait()),
            3 => drop(holder.rollback(step.saturating_sub(9)..step).wait()),
            4 | 5 => drop(holder.keep_alive().wait()),
            6 => guards.extend(
                group[0]
                    .acquire(key(number), 1000 + step, TTL)
                    .mode(mode)
                    .try_now(),
            ),
            7 => drop(guards.pop()),
            8 => group.net.pass(4, || ()),
            9..14 => {
                deltas.append(&mut group.commit(0));
                assert_eq!(
                    group.counts(),
                    [group[0].len(); 3],
                    "seed {seed}, step {step}"
                );
            }
            _ => drop(holder.try_lock(key(number), mode)),
        }
    }
    drop(guards);
    deltas.append(&mut group.commit(0));
    deltas
}

#[test]
fn the_next_leader_has_the_same_sharers_in_each_format() {
    for seed in 0..sample(40) {
        for group in [1, 2, 3].map(group) {
            work(&group, seed, 20 + 10 * seed);
            let holders = |at: usize| -> Vec<_> {
                (0..KEYS)
                    .map(|number| group[at].holders(key(number)).unwrap())
                    .collect()
            };
            let before = holders(0);
            group.take_over(1, 2);
            assert_eq!(holders(1), before, "seed {seed}");
        }
    }
}

#[test]
fn a_malformed_delta_with_a_right_checksum_changes_nothing() {
    let group = group(3);
    let mut before = group.journals[0].snapshot().unwrap();
    let journal = Journal::new(&group[2]);
    for delta in work(&group, 1, 60) {
        let content = &delta[..delta.len() - size_of::<u64>()];
        for (at, bits) in (0..content.len()).flat_map(|at| [(at, 1), (at, 0x84)]) {
            let mut changed = content.to_vec();
            changed[at] ^= bits;
            changed.extend(xxh3_64(&changed).to_le_bytes());
            journal.install(&before).unwrap();
            let shards = journal.shards();
            match journal.apply(&changed) {
                Ok(()) => journal.install(&journal.snapshot().unwrap()).unwrap(),
                Err(_) => assert_eq!(journal.shards(), shards),
            }
        }
        journal.install(&before).unwrap();
        journal.apply(&delta).unwrap();
        before = journal.snapshot().unwrap();
    }
}

#[test]
fn a_commit_frees_its_locks_in_a_log_that_has_stalled_for_longer_than_their_ttl() {
    for group in Group::of_each_routing() {
        let token = part(&group[0], 1).try_lock("a", Mode::Exclusive).unwrap();
        group.commit(0);
        assert_eq!(
            part(&group[0], 1).commit([("a", token)]).now(),
            Some(Ok(()))
        );
        group.net.pass(100, || ());
        group.commit(0);
        assert_eq!(group.counts(), [0; 3]);
    }
}
