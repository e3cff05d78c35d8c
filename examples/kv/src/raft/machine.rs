//! Adapts a [`StateMachine`] to `openraft`. The state lives in memory: a restart reads its
//! snapshot, and applies the log again.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot, StoredMembership};
use tokio::sync::Mutex;

use super::log::{replace, seal, unseal};
use super::types::Types;
use crate::protocol::{Entry, Reply};

/// The replicated state of one Raft group.
pub(crate) trait StateMachine: Send + Sync {
    /// Applies the entry that has committed at that index. An error stops the process.
    fn apply(&self, index: u64, entry: Entry) -> anyhow::Result<Reply>;

    /// The applied state, for log compaction and for a replica that is far behind.
    fn snapshot(&self) -> anyhow::Result<Bytes>;

    /// Puts a snapshot in place of all entries up to that index.
    fn restore(&self, index: u64, snapshot: &[u8]) -> anyhow::Result<()>;
}

/// The last entry that a snapshot covers, and its bytes.
pub(super) type Saved = (SnapshotMetaOf<Types>, Bytes);

fn last_index(meta: &SnapshotMetaOf<Types>) -> u64 {
    meta.last_log_id.map_or(0, |id| id.index)
}

pub(crate) struct Machine {
    group: Arc<dyn StateMachine>,
    applied: SnapshotMetaOf<Types>,
    file: Arc<SnapshotFile>,
}

struct SnapshotFile {
    path: PathBuf,
    content: Mutex<Option<Saved>>,
}

impl SnapshotFile {
    /// Keeps a newer snapshot, which may have been installed while this one was built.
    async fn save(&self, saved: Saved) -> io::Result<()> {
        let mut content = self.content.lock().await;
        if content
            .as_ref()
            .is_none_or(|(meta, _)| meta.last_log_id < saved.0.last_log_id)
        {
            let (path, bytes) = (self.path.clone(), seal(&saved)?);
            tokio::task::spawn_blocking(move || replace(&path, &bytes)).await??;
            *content = Some(saved);
        }
        Ok(())
    }
}

impl Machine {
    pub(super) fn open(path: PathBuf, group: Arc<dyn StateMachine>) -> anyhow::Result<Self> {
        let (mut applied, mut content) = (SnapshotMetaOf::<Types>::default(), None);
        if path.try_exists()? {
            let bytes = std::fs::read(&path)?;
            let Some((saved, _)) = unseal::<Saved>(&bytes) else {
                anyhow::bail!("{} is damaged", path.display());
            };
            group.restore(last_index(&saved.0), &saved.1)?;
            (applied, content) = (saved.0.clone(), Some(saved));
        }
        Ok(Self {
            group,
            applied,
            file: Arc::new(SnapshotFile {
                path,
                content: Mutex::new(content),
            }),
        })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((
            self.applied.last_log_id,
            self.applied.last_membership.clone(),
        ))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((openraft::Entry { log_id, payload }, responder)) =
            entries.try_next().await?
        {
            let entry = match payload {
                EntryPayload::Normal(entry) => entry,
                EntryPayload::Blank => Entry::Noop,
                EntryPayload::Membership(members) => {
                    self.applied.last_membership = StoredMembership::new(Some(log_id), members);
                    Entry::Noop
                }
            };
            let reply = self
                .group
                .apply(log_id.index, entry)
                .map_err(io::Error::other)?;
            self.applied.last_log_id = Some(log_id);
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            meta: self.applied.clone(),
            bytes: self.group.snapshot(),
            file: Arc::clone(&self.file),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        bytes: Bytes,
    ) -> io::Result<()> {
        self.group
            .restore(last_index(meta), &bytes)
            .map_err(io::Error::other)?;
        self.applied = meta.clone();
        self.file.save((meta.clone(), bytes)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Bytes>>> {
        Ok(self
            .file
            .content
            .lock()
            .await
            .clone()
            .map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// A snapshot that was taken between two entries, and is saved while the next ones are applied.
pub(crate) struct Builder {
    meta: SnapshotMetaOf<Types>,
    bytes: anyhow::Result<Bytes>,
    file: Arc<SnapshotFile>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Bytes>> {
        let snapshot = self
            .bytes
            .as_ref()
            .map_err(|error| io::Error::other(error.to_string()))?
            .clone();
        self.file
            .save((self.meta.clone(), snapshot.clone()))
            .await?;
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot,
        })
    }
}
