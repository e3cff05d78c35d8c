use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;

use super::{BatchHead, LogReplay, replica_of};
use crate::node::group::requests::{AdminAnswer, AdminRequest};
use crate::node::{Node, Routing};
use crate::raft::log::LogPosition;
use crate::raft::wire::{decode, encode};
use crate::{FencingToken, LockManager, ManualClock};

const KEYS: u64 = 12;

fn at(index: usize) -> LogPosition {
    let index = index as u64;
    LogPosition { term: 1, index }
}

/// A member, and the entries that it has seen.
struct Member {
    node: Node,
    replay: LogReplay,
    log: Vec<Bytes>,
    /// The index of the last entry that begins a rewrite.
    begun: usize,
    /// The same for each rewrite that is complete.
    rewrites: Vec<usize>,
}

impl Member {
    fn new() -> Self {
        let node = Node::builder("test", Routing::Hashed { slots: 4 });
        let node = node.locks(LockManager::builder().clock(ManualClock::new()));
        let node = node.grant_before_durable().build().unwrap();
        Self {
            replay: LogReplay::new(replica_of(&node).unwrap(), None),
            node,
            log: vec![],
            begun: 0,
            rewrites: vec![],
        }
    }

    fn append(&mut self, batch: &Bytes) {
        let (index, entry) = (self.log.len(), BatchHead::read(batch).unwrap());
        let rewrite = self.replay.apply(at(index), entry).unwrap();
        self.log.push(batch.clone());
        if rewrite.begins {
            self.begun = index;
        } else if rewrite.ends {
            self.rewrites.push(self.begun);
        }
    }

    /// Appends it once or twice, as Raft may.
    fn propose(&mut self, batch: &Bytes, random: &mut Rng) {
        (0..=random.u8(..4) / 3).for_each(|_| self.append(batch));
    }

    fn commit(&mut self, random: &mut Rng) {
        while let Some(proposal) = self.replay.replica.next_proposal().now() {
            self.propose(&BatchHead::Proposal.write(proposal.bytes()), random);
        }
    }

    fn take_over(&mut self, random: &mut Rng) {
        self.replay.replica.deposed();
        self.replay.replica.elected(1);
        self.commit(random);
    }

    fn locks(&self) -> BTreeMap<u64, FencingToken> {
        let holder = |key| Some((key, self.node.holder(key).unwrap()?.token));
        (0..KEYS).filter_map(holder).collect()
    }
}

/// The entries of a snapshot, in pieces of that size.
fn pieces(snapshot: &[u8], size: usize) -> VecDeque<Bytes> {
    let piece = |(bytes, offset): (&[u8], usize)| {
        let is_last = offset + bytes.len() == snapshot.len();
        let offset = offset as u64;
        BatchHead::Piece { offset, is_last }.write(bytes)
    };
    let offsets = (0..).step_by(size);
    snapshot.chunks(size).zip(offsets).map(piece).collect()
}

/// A leader that has locked, released, rewritten and skipped.
fn busy_leader(random: &mut Rng) -> Member {
    let mut leader = Member::new();
    leader.append(&Bytes::new());
    leader.take_over(random);
    // Empty until the snapshot is made.
    let mut rewrite = None::<VecDeque<Bytes>>;
    for _ in 0..200 {
        match (random.u8(..24), &mut rewrite) {
            (0, _) => {
                leader.commit(random);
                rewrite = None;
                leader.append(&Bytes::new());
                if random.bool() {
                    let (nonce, epochs) = (random.u64(1..), random.u64(1..300));
                    let above = random.u64(..2000);
                    let skip = BatchHead::Skip {
                        nonce,
                        above,
                        epochs,
                    };
                    leader.propose(&skip.write(&[]), random);
                }
                leader.take_over(random);
            }
            (1..3, None) => {
                leader.propose(&BatchHead::Rewrite.write(&[]), random);
                rewrite = Some(VecDeque::new());
            }
            (1..10, Some(left)) => {
                if let Some(piece) = left.pop_front() {
                    leader.propose(&piece, random);
                    rewrite.take_if(|left| left.is_empty());
                } else {
                    let snapshot = leader.replay.replica.snapshot().unwrap();
                    *left = pieces(&snapshot, snapshot.len().div_ceil(random.usize(1..6)));
                }
            }
            (..16, _) => leader.commit(random),
            _ => {
                let (key, ttl) = (random.u64(..KEYS), Duration::from_secs(60));
                match leader.node.holder(key).unwrap() {
                    Some(holder) => leader.node.release(key, holder.token).unwrap(),
                    None => _ = leader.node.try_acquire(key, 1, ttl).unwrap().detach(),
                }
            }
        }
    }
    leader.commit(random);
    leader
}

#[test]
fn a_replica_that_begins_at_any_base_ends_like_one_that_has_applied_all_entries() {
    let mut restores = 0;
    for seed in 0..30 {
        let random = &mut Rng::with_seed(seed);
        let leader = busy_leader(random);
        for &first in &leader.rewrites {
            // It is new, or has fallen behind.
            let known = usize::from(random.bool()) * random.usize(..first);
            let mut late = Member::new();
            for batch in &leader.log[..known] {
                late.append(batch);
            }
            late.replay = LogReplay::new(late.replay.replica.clone(), Some(at(first - 1)));
            late.log.resize(first, Bytes::new());
            for batch in &leader.log[first..] {
                late.append(batch);
            }
            let state = |member: &Member| {
                let LogReplay { replica, sizes, .. } = &member.replay;
                let sizes = (sizes.snapshot, sizes.growth);
                (replica.applied(), replica.epoch(), sizes)
            };
            assert_eq!(state(&late), state(&leader), "seed {seed}, from {first}");
            late.take_over(random);
            assert_eq!(late.locks(), leader.locks(), "seed {seed}, from {first}");
            restores += 1;
        }
    }
    assert!(restores > 100, "{restores}");
}

#[test]
fn changed_entries_and_requests_are_read_or_refused() {
    let random = &mut Rng::with_seed(1);
    let mut samples = busy_leader(random).log;
    samples.push(encode(&AdminRequest::HandOver(Some("a:1".to_owned()))).into());
    samples.push(encode(&AdminAnswer::Changed(Err("no".to_owned()))).into());
    samples.retain(|sample| !sample.is_empty());
    let mut read = [0; 3];
    for _ in 0..20_000 {
        let mut bytes = random.choice(&samples).unwrap().to_vec();
        bytes.truncate(random.usize(1..40));
        for _ in 0..random.u8(..4) {
            let at = random.usize(..bytes.len());
            bytes[at] = random.u8(..) >> random.u8(..8);
        }
        read[0] += usize::from(decode::<AdminRequest>(&bytes).is_ok());
        read[1] += usize::from(decode::<AdminAnswer>(&bytes).is_ok());
        read[2] += usize::from(BatchHead::read(&bytes.into()).is_ok());
    }
    assert!(
        read.iter().all(|count| (1..20_000).contains(count)),
        "{read:?}"
    );
}
