//! A node's answers to the store's own requests. None of them takes or releases a lock of `tenure`.

use std::fmt::Display;

use tenure::node::Node;
use tenure::{FencingToken, Remedy};

use crate::locks::Group;
use crate::protocol::{Action, Answer, Entry, Held, Keys, Refusal, Reply, SPACE, Status};
use crate::raft::Raft;

pub(crate) struct Store {
    pub(crate) id: u64,
    pub(crate) node: Node,
    pub(crate) groups: Vec<Group>,
}

impl Store {
    pub(crate) fn group(&self, number: u64) -> Result<&Group, Refusal> {
        let group = self.groups.get(number as usize);
        group.ok_or_else(|| Refusal::Failed(format!("there is no group {number}")))
    }

    pub(crate) async fn answer(&self, key: &str, action: Action) -> Reply {
        match action {
            Action::Change(change) => {
                let entry = Entry::Change(key.into(), change);
                self.raft_of(key)?.propose(entry).await
            }
            Action::Append { group, entry } => self.group(group)?.raft.propose(entry).await,
            Action::MoveLocks { keys, from, to } => self.move_locks(&keys, from, to).await,
            Action::Status => self.status(key).await.ok_or(Refusal::Elsewhere),
            Action::Validate(lock) => self.validate(key, lock).await,
        }
    }

    /// The group that has the row, if this node leads it.
    fn raft_of(&self, key: &str) -> Result<&Raft, Refusal> {
        let has_row = |group: &&Group| group.state.rows.lock().has(key);
        let mut rafts = self.groups.iter().filter(has_row).map(|group| &group.raft);
        rafts
            .find(|raft| raft.leader_term().is_some())
            .ok_or(Refusal::Elsewhere)
    }

    async fn move_locks(&self, keys: &Keys, from: u64, to: u64) -> Reply {
        let moved = self.group(from)?.state.locks.move_to(keys, to).await;
        moved.map_err(|error| refusal(error.remedy(), error))?;
        Ok(Answer::Done)
    }

    async fn status(&self, key: &str) -> Option<Answer> {
        let shard = self.node.route(key)?.span;
        // A flush takes a commit, so a deposed leader fails here.
        self.node.flush(&shard).await.ok()?;
        let group = self.group(self.node.log_of(&shard)?).ok()?;
        Some(Answer::Status(Status {
            node: self.id as usize,
            group: group.number,
            term: group.raft.leader_term()?,
        }))
    }

    async fn validate(&self, key: &str, lock: Held) -> Reply {
        let node = &self.node;
        let shard = node.route(key).ok_or(Refusal::Elsewhere)?;
        let token = FencingToken::new(lock.token).map_err(Refusal::failed)?;
        let found = match lock.last {
            None => node.validate(key, token),
            Some(last) => node.validate(node.space(SPACE).byte_key(key..=&last), token),
        };
        // A deposed leader may not have noticed yet, and can't see its successor's locks.
        let flushed = node.flush(&shard.span).await;
        if flushed.is_err() || node.route(key).is_none_or(|now| now.epoch != shard.epoch) {
            return Err(Refusal::Elsewhere);
        }
        found.map_err(|error| refusal(error.remedy(), error))?;
        Ok(Answer::Done)
    }
}

fn refusal(remedy: Remedy, error: impl Display) -> Refusal {
    match remedy {
        Remedy::Elsewhere | Remedy::Retry => Refusal::Elsewhere,
        Remedy::Over => Refusal::Over(error.to_string()),
        _ => Refusal::failed(error),
    }
}
