//! Serves the table while this node is the leader.

use std::io;
use std::sync::atomic::Ordering;

use super::node::ServerGroup;
use crate::server::keyspace::{KeyspaceClock, LogPolicy, Sink, serve};
use crate::server::recovery::SKIPS_TOKENS;
use crate::server::standalone::SLACK;

/// Commits the batches of one Raft term.
struct Proposer<'g> {
    group: &'g ServerGroup,
    term: u64,
}

impl Sink for Proposer<'_> {
    fn reserve_space(&mut self, needed: usize) {
        self.group.log.reserve_space(needed);
    }

    async fn commit(&mut self, batch: Vec<u8>) -> io::Result<()> {
        let size = batch.len();
        let proposal = &self.group.machine.proposal;
        proposal.begin(self.term, &batch);
        self.group.commit(self.term, batch.into()).await?;
        proposal.end();
        if size > 0 {
            // Each batch has the last token.
            self.group.is_skipping.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn confirm(&mut self) -> io::Result<()> {
        if self.group.is_confirmed(self.term).await {
            return Ok(());
        }
        // A commit waits for a slow majority.
        self.commit(vec![]).await
    }
}

/// Returns true if the keyspace was closed.
pub(super) async fn lead(group: &ServerGroup, term: u64) -> io::Result<bool> {
    let shards = &*group.shards;
    let policy = LogPolicy {
        confirms_reads: true,
        slack: SLACK,
        resumes_rewrites: true,
    };
    let Some(mut keyspace) = group
        .machine
        .lend(|table| shards.keyspace(table, Some(policy), KeyspaceClock::system()))
    else {
        return Ok(false);
    };
    let must_skip = group.owes_skip();
    group.is_skipping.store(must_skip, Ordering::Relaxed);
    if must_skip {
        tracing::warn!("{SKIPS_TOKENS}");
        keyspace.skip_lost_tokens();
    }
    group.writer.store(keyspace.writer, Ordering::Relaxed);
    shards.open(0, keyspace);
    shards.set_capacity(0, group.capacity());
    group.serving.send_replace(Some(term));
    serve(shards, 0, &mut Proposer { group, term })
        .await
        .map(|()| true)
}
