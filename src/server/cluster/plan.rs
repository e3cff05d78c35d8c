//! Shard assignment. All nodes that see the same members compute the same plan.
//!
//! With `n` shards and `m` members, the first `n % m` members of an order have one more than the others. The order and
//! the preferences are hashes (rendezvous hashing: Thaler and Ravishankar, 1996). A shard moves only if its owner has
//! too many, or is gone. It goes to the member that prefers it most, among those that have too few. So a node that
//! comes back gets its shards back.

use crate::server::router::Member;

/// Returns the index of the member that should have each shard; `None` if there is no member.
pub(super) fn plan(shards: usize, members: &[Member]) -> Vec<Option<usize>> {
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by_key(|&at| (weight(&members[at].address, None), &members[at].address));
    let mut quota = vec![0; members.len()];
    for (rank, &at) in order.iter().enumerate() {
        quota[at] = (shards + members.len() - 1 - rank) / members.len();
    }

    let mut owners = vec![None; shards];
    for &at in &order {
        for &shard in &members[at].shards {
            if let Some(owner @ None) = owners.get_mut(shard) {
                *owner = Some(at);
            }
        }
    }
    let mut count = vec![0; members.len()];
    for owner in owners.iter().flatten() {
        count[*owner] += 1;
    }
    // Each takes what it prefers, from those that have too many and from what is free.
    for &at in &order {
        let mut preferred: Vec<usize> = (0..shards).collect();
        preferred.sort_by_key(|&shard| weight(&members[at].address, Some(shard)));
        for shard in preferred {
            if count[at] >= quota[at] {
                break;
            }
            let is_spare = owners[shard].is_none_or(|owner| count[owner] > quota[owner]);
            if is_spare {
                if let Some(owner) = owners[shard] {
                    count[owner] -= 1;
                }
                owners[shard] = Some(at);
                count[at] += 1;
            }
        }
    }
    owners
}

fn weight(address: &str, shard: Option<usize>) -> u64 {
    // The same in all versions of this program, which may run beside each other.
    let text = shard.map_or(address.to_owned(), |shard| format!("{address} {shard}"));
    let digest = sha1_smol::Sha1::from(text).digest().bytes();
    digest[..8]
        .iter()
        .fold(0, |word, byte| word << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(number: usize) -> Member {
        Member {
            address: format!("10.0.0.{number}:7379"),
            shards: vec![],
        }
    }

    /// Gives all shards as planned. Returns how many have moved.
    fn settle(shards: usize, members: &mut [Member]) -> usize {
        let planned = plan(shards, members);
        let mut moved = 0;
        for (at, member) in members.iter_mut().enumerate() {
            let new: Vec<usize> = (0..shards).filter(|&it| planned[it] == Some(at)).collect();
            moved += new.iter().filter(|it| !member.shards.contains(it)).count();
            member.shards = new;
        }
        let counts = members.iter().map(|member| member.shards.len());
        assert_eq!(counts.clone().sum::<usize>(), shards);
        assert!(counts.clone().max().unwrap() - counts.min().unwrap() <= 1);
        moved
    }

    #[test]
    fn as_few_shards_move_as_can_be() {
        for shards in [1, 2, 16, 33, 64] {
            let mut members = vec![member(1)];
            assert_eq!(settle(shards, &mut members), shards);
            for number in 2..=6 {
                members.push(member(number));
                let moved = settle(shards, &mut members);
                assert!(
                    moved <= shards.div_ceil(number),
                    "{number} of {shards}: {moved}"
                );
                assert_eq!(settle(shards, &mut members), 0, "it is stable");
            }
            // One is started again, and has what it had.
            let gone = members.remove(2);
            let moved = settle(shards, &mut members);
            assert!(moved <= gone.shards.len() + 1, "{moved}");
            members.push(member(3));
            settle(shards, &mut members);
            let back = &members.last().unwrap().shards;
            let same = back.iter().filter(|it| gone.shards.contains(it)).count();
            assert!(
                2 * same >= gone.shards.len(),
                "{back:?} and not {:?}",
                gone.shards
            );
        }
    }

    #[test]
    fn a_shard_that_two_claim_or_that_is_none_is_planned_once() {
        let mut members = vec![member(1), member(2)];
        members[0].shards = vec![0, 1, 99];
        members[1].shards = vec![0, 1];
        settle(4, &mut members);
        assert_eq!(plan(4, &[]), [None; 4]);
    }
}
