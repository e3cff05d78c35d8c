//! A split, and the move of its right half into another group's log.
//!
//! - `Split`, in the old group's log: each replica now has two shards, at a higher epoch. The
//!   leader also splits the node's shard, and then hands the right half over.
//! - `Give`, in the old group's log: each replica moves the right half's locks and rows into a
//!   snapshot.
//! - `Take`, in the new group's log: each replica installs the snapshot, and continues above its
//!   epoch. The leader also leads the shard.
//!
//! The client carries the snapshot. It may repeat its requests after any crash, and each entry has
//! its effect only once.

use anyhow::Result;
use tenure::node::RaftEpochs;

use super::{Group, State};
use crate::protocol::{Answer, Entry, Keys, Refusal, Reply, ShardSnapshot};
use crate::raft::Raft;

impl Group {
    /// Splits the shard of `key` there, and returns the snapshot of the right half.
    pub(super) async fn split_off(&self, raft: &Raft, key: String) -> Reply {
        if let Some(snapshot) = self.state.lock().given.get(&key) {
            return Ok(Answer::Snapshot(snapshot.clone()));
        }
        let term = raft.leader_term().ok_or(Refusal::Elsewhere)?;
        raft.propose(term, Entry::Split(key.clone())).await?;
        let (right, _) = self.serving(&key).ok_or(Refusal::Elsewhere)?;
        let last_delta = self.journal.hand_over(right);
        last_delta.map_err(|_| Refusal::Elsewhere)?.await?;
        raft.propose(term, Entry::Give(key)).await
    }

    pub(super) fn split(&self, state: &mut State, term: u64, key: String) -> Reply {
        let index = match state.shard_of(&key) {
            None if state.given.contains_key(&key) => return Ok(Answer::Done),
            Some(index) if state.shards[index].start != key => index,
            Some(1..) => return Ok(Answer::Done),
            _ => {
                return Err(Refusal::Failed(format!(
                    "{key:?} is not inside the group's keys"
                )));
            }
        };
        let left = &mut state.shards[index];
        let end = std::mem::replace(&mut left.end, key.clone());
        let (right, epochs) = (
            Keys { start: key, end },
            RaftEpochs::new(state.epochs).reshaped(),
        );
        // It fails if an earlier split is handing the same shard over.
        if state.leading.is_some() && self.node.split(&*left, &right, epochs.at(term)).is_err() {
            self.lead_again(state);
        }
        state.epochs = epochs.count();
        state.shards.push(right);
        Ok(Answer::Done)
    }

    pub(super) fn give(&self, state: &mut State, term: u64, key: String) -> Reply {
        let Some(index) = state.shards.iter().position(|keys| keys.start == key) else {
            return Err(Refusal::Elsewhere);
        };
        let (keys, rows) = (state.shards.remove(index), std::mem::take(&mut state.rows));
        let (rows, kept) = rows.into_iter().partition(|(key, _)| keys.has(key));
        let locks = self.journal.snapshot_of(&keys)?.into();
        self.journal.forget(&keys)?;
        let epoch = RaftEpochs::new(state.epochs).at(term);
        let snapshot = ShardSnapshot {
            keys,
            epoch,
            locks,
            rows,
        };
        state.rows = kept;
        state.given.insert(key, snapshot.clone());
        Ok(Answer::Snapshot(snapshot))
    }

    pub(super) fn take(&self, state: &mut State, snapshot: ShardSnapshot) -> Result<Reply> {
        if state.shards.is_empty() {
            self.journal.apply(&snapshot.locks)?;
            state.epochs = RaftEpochs::new(state.epochs).above(snapshot.epoch).count();
            (state.shards, state.rows) = (vec![snapshot.keys], snapshot.rows);
            self.lead_again(state);
        } else if state.shards[0].start != snapshot.keys.start {
            return Ok(Err(Refusal::Failed("the group has other keys".into())));
        }
        Ok(Ok(Answer::Done))
    }

    fn lead_again(&self, state: &mut State) {
        if state.leading.is_some() {
            self.resign(state);
            self.restart.notify_one();
        }
    }
}
