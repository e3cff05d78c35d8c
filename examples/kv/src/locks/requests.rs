//! The leader's answers to clients.
//!
//! The leader grants a lock in memory, and waits for the journal only if the client needs that. A
//! deposed leader may not have noticed yet. Its grants never become durable, but it can't see its
//! successor's locks. So a leader confirms its Raft term before it replies that a lock is live or
//! has ended.

use std::sync::Arc;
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
    pub(crate) groups: Vec<(Arc<Group>, Raft)>,
    /// Tests the checker: the node acknowledges without waiting for the journal.
    pub(crate) is_broken: bool,
}

impl Store {
    /// The requests run concurrently.
    pub(crate) async fn answer_all(&self, requests: Vec<Request>) -> Vec<Reply> {
        join_all(requests.into_iter().map(|request| self.answer(request))).await
    }

    async fn answer(&self, Request { key, action }: Request) -> Reply {
        if let Action::Split { group } | Action::Take { group, .. } = action {
            let unknown = Refusal::Failed(format!("there is no group {group}"));
            let (group, raft) = self.groups.get(group).ok_or(unknown)?;
            let Action::Take { snapshot, .. } = action else {
                return group.split_off(raft, key).await;
            };
            let term = raft.leader_term().ok_or(Refusal::Elsewhere)?;
            return raft.propose(term, Entry::Take(snapshot)).await;
        }
        for (group, raft) in &self.groups {
            if let Some((shard, status)) = group.serving(&key) {
                let leader = Leader {
                    store: self,
                    raft,
                    shard,
                    status,
                };
                let reply = leader.answer(&key, action).await;
                if let Err(Refusal::Over(_)) = reply {
                    raft.confirm(status.term).await?;
                }
                return reply;
            }
        }
        Err(Refusal::Elsewhere)
    }
}

/// This node as the leader of one shard, in one Raft term.
struct Leader<'s> {
    store: &'s Store,
    raft: &'s Raft,
    shard: Span,
    status: Status,
}

impl Leader<'_> {
    async fn answer(&self, key: &str, action: Action) -> Reply {
        let (node, raft, term) = (&self.store.node, self.raft, self.status.term);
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
                raft.confirm(term).await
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
            Action::Change(change) => raft.propose(term, Entry::Change(key.into(), change)).await,
            Action::Status => raft
                .confirm(term)
                .await
                .and(Ok(Answer::Status(self.status))),
            Action::Contender(request) => {
                let entry = Entry::Contender(key.into(), request);
                raft.submit(term, entry, request.takes).await
            }
            Action::Split { .. } | Action::Take { .. } => Err(Refusal::Elsewhere),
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
            self.raft.confirm(self.status.term).await?;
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
