//! The leader's answers to clients.
//!
//! The leader grants a lock in memory, and waits for the journal only if the client needs that. A
//! deposed leader may not have noticed yet. Its grants never become durable, but it can't see its
//! successor's locks. So a leader flushes its journal before it replies that a lock is live or
//! has ended.

use std::time::Duration;

use futures_util::future::join_all;
use tenure::node::{Node, Span};
use tenure::{
    AcquireError, Confirmation, FencingToken, HashSeed, HolderId, Key, Mode, Remedy, ToKey,
};
use tokio::time::timeout;

use super::Group;
use crate::protocol::{Access, Action, Answer, Entry, Held, Refusal, Reply, Request, Status, TTL};
use crate::raft::Raft;

/// How long a lock waits in its queue. That also ends the deadlocks that span nodes.
const WAIT_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) struct Store {
    pub(crate) node: Node,
    pub(crate) groups: Vec<Group>,
    pub(crate) id: u64,
    /// Tests the checker: the node acknowledges without waiting for the journal.
    pub(crate) is_broken: bool,
}

impl Store {
    /// The requests run concurrently.
    pub(crate) async fn answer_all(&self, requests: Vec<Request>) -> Vec<Reply> {
        join_all(requests.into_iter().map(|request| self.answer(request))).await
    }

    pub(crate) fn group(&self, number: u64) -> Result<&Group, Refusal> {
        let group = self.groups.get(number as usize);
        group.ok_or_else(|| Refusal::Failed(format!("there is no group {number}")))
    }

    async fn answer(&self, Request { key, action }: Request) -> Reply {
        match action {
            Action::Append { group, entry } => self.group(group)?.raft.propose(entry).await,
            Action::MoveLocks { keys, from, to } => {
                let moved = self.group(from)?.state.locks.move_to(&keys, to).await;
                moved.map(|()| Answer::Done).map_err(|_| Refusal::Elsewhere)
            }
            Action::Change(change) => {
                self.raft_of(&key)?
                    .propose(Entry::Change(key, change))
                    .await
            }
            Action::Status => self
                .status(&key)
                .await
                .map(Answer::Status)
                .ok_or(Refusal::Elsewhere),
            Action::Contender(request) => {
                let raft = self.raft_of(&key)?;
                let entry = Entry::Contender(key, request);
                if request.takes {
                    return raft.propose(entry).await;
                }
                raft.submit(entry).await;
                Ok(Answer::Done)
            }
            action => {
                let shard = self.node.route(&key).ok_or(Refusal::Elsewhere)?.span;
                let leader = Leader { store: self, shard };
                let reply = leader.answer(&key, action).await;
                if let Err(Refusal::Over(_)) = reply {
                    self.node.flush(&leader.shard).await?;
                }
                reply
            }
        }
    }

    /// The group that has the row, if this node leads it.
    fn raft_of(&self, key: &str) -> Result<&Raft, Refusal> {
        let has_row = |group: &&Group| group.state.data.lock().rows.has(key);
        let mut rafts = self.groups.iter().filter(has_row).map(|group| &group.raft);
        rafts
            .find(|raft| raft.leader_term().is_some())
            .ok_or(Refusal::Elsewhere)
    }

    async fn status(&self, key: &str) -> Option<Status> {
        let shard = self.node.route(key)?.span;
        // A flush takes a commit, so a deposed leader fails here.
        self.node.flush(&shard).await.ok()?;
        let has_shard = |group: &&Group| group.state.locks.shards().contains(&shard);
        let group = self.groups.iter().find(has_shard)?;
        Some(Status {
            node: self.id as usize,
            group: group.number,
            term: group.raft.leader_term()?,
            takeover: (*group.takeover.lock())?,
        })
    }
}

/// This node as the leader of one shard.
struct Leader<'s> {
    store: &'s Store,
    shard: Span,
}

impl Leader<'_> {
    async fn answer(&self, key: &str, action: Action) -> Reply {
        let node = &self.store.node;
        let part = |id| {
            let part = node.transaction_by_id(HolderId::new(id, 0), TTL);
            part.within(&self.shard)
        };
        match action {
            Action::Acquire { id } => {
                let token = match node.try_acquire(key, id, TTL) {
                    Ok(lease) => lease.detach(),
                    // The answer to an earlier attempt was lost.
                    Err(AcquireError::Held { owner, token, .. }) if owner == id.into() => token,
                    Err(error) => return Err(error.into()),
                };
                self.granted(Name::Key(key), token, true).await
            }
            Action::Release { token, wait } => {
                let result = node.release(key, FencingToken::new(token)?);
                self.released(result, wait).await
            }
            Action::Lock {
                id,
                last,
                mode,
                wait,
            } => {
                let (part, mode) = (part(id), mode.into());
                let lock = match last.as_deref() {
                    None => part.lock(key, mode),
                    Some(last) => part.lock_byte_range(&node.space("rows"), key..=last, mode),
                };
                let token = timeout(WAIT_TIMEOUT, lock)
                    .await
                    .map_err(|_| Refusal::Busy)??;
                self.granted(self.name(key, last), token, wait).await
            }
            Action::Validate(lock) => {
                let (name, token) = self.held(key, lock)?;
                node.validate(name, token)?;
                node.flush(&self.shard).await?;
                Ok(Answer::Done)
            }
            Action::Prepare { id, lock } => {
                part(id).prepare([self.held(key, lock)?]).await?;
                Ok(Answer::Done)
            }
            Action::Commit { id, lock, wait } => {
                let commit = part(id).commit([self.held(key, lock)?]);
                self.ended(commit, wait).await
            }
            Action::Abort { id } => self.ended(part(id).abort(), true).await,
            _ => Err(Refusal::Elsewhere),
        }
    }

    async fn granted(&self, name: Name<'_>, token: FencingToken, wait: bool) -> Reply {
        if wait && !self.store.is_broken {
            self.store.node.durable(name, token).await?;
        }
        Ok(Answer::Token(token.get()))
    }

    /// An end goes into the log, so its wait also shows that this node still leads.
    async fn ended(&self, end: Confirmation, wait: bool) -> Reply {
        let is_awaited = wait && !self.store.is_broken;
        match if is_awaited { end.durable() } else { end }.await {
            Ok(()) => Ok(Answer::Done),
            failed => self.released(failed, wait).await,
        }
    }

    /// It also flushes after an error, since an earlier attempt may have made the release.
    async fn released(&self, result: Result<(), impl Into<Refusal>>, wait: bool) -> Reply {
        if wait && !self.store.is_broken {
            self.store.node.flush(&self.shard).await?;
        }
        result.map(|()| Answer::Done).map_err(Into::into)
    }

    fn name<'k>(&self, key: &'k str, last: Option<String>) -> Name<'k> {
        let range = |last: String| self.store.node.space("rows").byte_key(key..=&last);
        last.map(range).map_or(Name::Key(key), Name::Range)
    }

    fn held<'k>(&self, key: &'k str, lock: Held) -> Result<(Name<'k>, FencingToken), Refusal> {
        Ok((self.name(key, lock.last), FencingToken::new(lock.token)?))
    }
}

/// Names a lock in the calls by token.
enum Name<'k> {
    Key(&'k str),
    Range(Key),
}

impl ToKey for Name<'_> {
    fn to_key(&self, seed: &HashSeed) -> Key {
        match self {
            Self::Key(key) => key.to_key(seed),
            Self::Range(key) => *key,
        }
    }

    fn key_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Key(key) => Some(key.as_bytes()),
            Self::Range(_) => None,
        }
    }
}

impl From<Access> for Mode {
    fn from(access: Access) -> Self {
        match access {
            Access::Exclusive => Self::Exclusive,
            Access::Shared => Self::Shared,
            Access::IntentionExclusive => Self::IntentionExclusive,
        }
    }
}

impl From<tenure::TokenError> for Refusal {
    fn from(error: tenure::TokenError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<tenure::node::ShardError> for Refusal {
    fn from(error: tenure::node::ShardError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// An error's remedy says what the client does next.
macro_rules! refusals {
    ($($error:ident $(: $busy:pat)?),*) => {$(
        impl From<tenure::$error> for Refusal {
            fn from(error: tenure::$error) -> Self {
                match (error.remedy(), &error) {
                    $((_, $busy) => Self::Busy,)?
                    (Remedy::Elsewhere | Remedy::Retry, _) => Self::Elsewhere,
                    (Remedy::Over, _) => Self::Over(error.to_string()),
                    _ => Self::Failed(error.to_string()),
                }
            }
        }
    )*};
}
refusals!(AcquireError: AcquireError::Held { .. }, DurableError, ReleaseError, TransactionError, ValidateError);
