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
mod tests;
