//! How `tenure` is embedded: one replica of a Raft group, with the locks and the rows of its
//! shards.
//!
//! A process has one [`Node`], and one [`Journal`] for each group. Four rules keep the locks
//! through a crash:
//!
//! 1. Each replica, the leader too, applies each committed delta.
//! 2. A new leader commits an entry of its own Raft term, and so has applied all earlier ones. Then
//!    it leads the shards.
//! 3. The leader proposes the journal's deltas, one after the other, in its own term only.
//! 4. A deposed leader closes its shards.

mod requests;
mod splits;

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tenure::node::{Journal, Node, RaftEpochs, Span};
use tokio::sync::Notify;

pub(crate) use self::requests::Store;
use crate::protocol::{Answer, Entry, Keys, Refusal, Reply, ShardSnapshot, Status};
use crate::raft::{Raft, StateMachine};
use crate::rows::Row;

pub(crate) struct Group {
    node: Node,
    journal: Journal,
    state: Mutex<State>,
    /// Makes the leader take its shards over again, after the epoch has risen.
    restart: Notify,
}

#[derive(Default, Serialize, Deserialize)]
struct State {
    shards: Vec<Keys>,
    /// The count of [`RaftEpochs`].
    epochs: u64,
    rows: BTreeMap<String, Row>,
    /// The shards that have left, by their first keys, for a request that is repeated.
    given: BTreeMap<String, ShardSnapshot>,
    /// The lock table of the benchmark's contender.
    contender: HashMap<String, u64>,
    /// Set while this replica serves the shards.
    #[serde(skip)]
    leading: Option<Status>,
}

impl State {
    fn shard_of(&self, key: &str) -> Option<usize> {
        self.shards.iter().position(|keys| keys.has(key))
    }
}

impl From<&Keys> for Span {
    fn from(keys: &Keys) -> Self {
        Self::keys(&keys.start, &keys.end)
    }
}

impl Group {
    /// The first group begins with all keys, and the others with none.
    pub(crate) fn new(node: &Node, is_first: bool) -> Self {
        let mut state = State::default();
        state.shards.extend(is_first.then(Keys::default));
        Self {
            node: node.clone(),
            journal: Journal::new(node),
            state: Mutex::new(state),
            restart: Notify::new(),
        }
    }

    /// Serves the group's shards in each term in which this node is the leader.
    pub(crate) async fn run(&self, raft: &Raft, status: Status) -> Result<()> {
        loop {
            let term = raft.elected().await?;
            tokio::select! {
                () = raft.deposed(term) => {}
                () = self.restart.notified() => {}
                // It also fails while another group's deposed leader on this node still has the
                // keys.
                _ = self.lead(raft, Status { term, ..status }) => {}
            }
            self.resign(&mut self.state.lock());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn lead(&self, raft: &Raft, mut status: Status) -> Result<()> {
        let (term, elected) = (status.term, Instant::now());
        raft.propose(term, Entry::Noop).await?;
        status.until_commit = elected.elapsed();
        {
            let mut state = self.state.lock();
            let epoch = RaftEpochs::new(state.epochs).at(term);
            for keys in &state.shards {
                self.journal.lead(keys, epoch)?;
            }
            status.until_served = elected.elapsed();
            state.leading = Some(status);
        }
        loop {
            let delta = self.journal.next().await;
            raft.propose(term, Entry::Locks(delta.into())).await?;
            // The callers that this delta has woken run first, so that their next locks share the
            // next one.
            tokio::task::yield_now().await;
        }
    }

    fn resign(&self, state: &mut State) {
        state.leading = None;
        self.journal.resign();
    }

    /// The shard of `key` and the leader's status, if this replica serves the key.
    fn serving(&self, key: &str) -> Option<(Span, Status)> {
        let state = self.state.lock();
        let status = state.leading?;
        Some((Span::from(&state.shards[state.shard_of(key)?]), status))
    }
}

impl StateMachine for Group {
    fn apply(&self, term: u64, entry: Entry) -> Result<Reply> {
        let state = &mut *self.state.lock();
        if state.leading.is_some_and(|status| status.term < term) {
            self.resign(state);
        }
        Ok(match entry {
            Entry::Noop => Ok(Answer::Done),
            Entry::Locks(delta) => {
                self.journal.apply(&delta)?;
                Ok(Answer::Done)
            }
            Entry::Change(key, _) if state.shard_of(&key).is_none() => Err(Refusal::Elsewhere),
            Entry::Change(key, change) => match change.apply(key, &mut state.rows) {
                Ok(row) => Ok(row.map_or(Answer::Done, Answer::Row)),
                Err(reason) => Err(Refusal::Over(reason)),
            },
            Entry::Split(key) => self.split(state, term, key),
            Entry::Give(key) => self.give(state, term, key),
            Entry::Take(snapshot) => self.take(state, snapshot)?,
            Entry::Contender(key, request) => request.apply(key, &mut state.contender),
        })
    }

    fn snapshot(&self) -> Result<Bytes> {
        let state = self.state.lock();
        let locks = Bytes::from(self.journal.snapshot()?);
        Ok(postcard::to_allocvec(&(&*state, locks))?.into())
    }

    fn restore(&self, snapshot: &[u8]) -> Result<()> {
        let (restored, locks): (State, &[u8]) = postcard::from_bytes(snapshot)?;
        let mut state = self.state.lock();
        self.journal.install(locks)?;
        *state = restored;
        Ok(())
    }
}
