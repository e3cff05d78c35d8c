//! One candidate's requests to etcd.
//!
//! Two keys make a shard. `leader` belongs to the candidate that created it. The key is attached to
//! that candidate's lease, so etcd deletes it when the lease ends. Its create revision is a number
//! that no other holder ever has. `mark` is the highest token that was handed out, and is attached
//! to no lease.
//!
//! A block is one transaction: if `leader` still has our create revision, and `mark` the revision
//! at which we read it, then `mark` becomes the block's last token. So the transaction fails after
//! any change of holder, however late it arrives, and two blocks never start from the same
//! high-water mark. If its answer is lost, it is sent again in the same form. If the first one was
//! carried out, its revision is past: the high-water mark is read anew, and the first block's
//! tokens are skipped.
//!
//! Every step may be cancelled where it waits, and be the last one for a long time (the process may
//! be paused). So each answer is stored in [`EtcdAnswers`] before the next wait.

use std::num::NonZeroU64;
use std::time::Duration;

use etcd_client::{
    Compare, CompareOp, EventType, GetResponse, PutOptions, Txn, TxnOp, TxnOpResponse, TxnResponse,
    WatchFilterType, WatchOptions,
};
use tokio::time::{Instant, sleep, timeout_at};

use crate::reservation::remote::etcd::{EtcdConnection, is_not_found, missing_header};
use crate::reservation::remote::retry::{Fault, PAUSE, Reconnect, Retrying, unavailable};
use crate::reservation::remote::{CandidateOptions, RemoteCandidate, deadline_after};
use crate::reservation::{Block, ReservationError};

/// How often the high-water mark is read anew for one block. Only a program that writes the key by
/// itself makes all rounds fail.
const ROUNDS: u32 = 8;

pub(super) struct EtcdCandidate {
    pub(super) connection: EtcdConnection,
    pub(super) leader: String,
    pub(super) mark: String,
    pub(super) candidate: CandidateOptions,
    pub(super) state: EtcdAnswers,
}

/// The last answers of etcd.
#[derive(Default)]
pub(super) struct EtcdAnswers {
    /// Granted, and not known to be revoked.
    lease: Option<i64>,
    /// The create revision of our leader key, until an answer shows that the key is gone.
    leadership: Option<i64>,
    mark: Option<HighWaterMark>,
    /// No high-water mark may be below it any more.
    highest: u64,
}

#[derive(Clone, Copy)]
struct HighWaterMark {
    value: u64,
    /// 0 while there is no such key.
    revision: i64,
}

struct LeaderKey {
    name: String,
    create_revision: i64,
    lease: i64,
}

impl Retrying for EtcdCandidate {
    fn connection(&mut self) -> &mut impl Reconnect {
        &mut self.connection
    }
}

impl RemoteCandidate for EtcdCandidate {
    async fn check(&mut self) -> Result<(), Fault> {
        self.read().await.map(drop)
    }

    async fn campaign(&mut self, timeout: Duration) -> Result<(), ReservationError> {
        let until = deadline_after(timeout);
        // The lease of an earlier campaign. Its leadership may be lost, or may have been won
        // without an answer.
        self.retry(Self::resign).await?;
        loop {
            let (leader, revision) = self.retry(Self::read_leader).await?;
            if let Some(leader) = leader {
                if Instant::now() >= until {
                    return Err(ReservationError::Held {
                        holder: leader.name,
                    });
                }
                // The key is read again in any case, and once a term at least: a connection that
                // died unnoticed delivers no event.
                let turn = until.min(deadline_after(self.candidate.term));
                if let Ok(Err(_)) = timeout_at(turn, self.wait_for_the_end(revision)).await {
                    // It may be watching alone that fails, and at once.
                    sleep(PAUSE).await;
                }
            } else if self.retry(Self::take).await? {
                return Ok(());
            } else {
                self.retry(Self::resign).await?;
            }
        }
    }

    async fn keep_alive(&mut self) -> Result<Duration, Fault> {
        let (Some(leadership), Some(lease)) = (self.state.leadership, self.state.lease) else {
            return Err(ReservationError::Lost.into());
        };
        let extended = self.connection.extend_lease(lease).await;
        // A live lease is not enough: another program may have deleted the key. And a lease that
        // has ended took the key with it.
        let (leader, _) = self.read_leader().await?;
        self.check_leader(leader.as_ref(), leadership)?;
        extended?.ok_or_else(|| Fault::Transient("the lease has ended".to_owned()))
    }

    async fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, Fault> {
        let Some(leadership) = self.state.leadership else {
            return Err(ReservationError::Lost.into());
        };
        for _ in 0..ROUNDS {
            let mark = if let Some(mark) = self.state.mark {
                mark
            } else {
                let (leader, mark) = self.read().await?;
                self.check_leader(leader.as_ref(), leadership)?;
                mark
            };
            let block = Block::after(mark.value, tokens)?;
            let last = block.last().get();
            let raise = Txn::new()
                .when([
                    Compare::create_revision(self.leader.as_str(), CompareOp::Equal, leadership),
                    Compare::mod_revision(self.mark.as_str(), CompareOp::Equal, mark.revision),
                ])
                .and_then([TxnOp::put(self.mark.as_str(), last.to_string(), None)])
                .or_else(self.both());
            let answer = self.connection.writer(0).await?.txn(raise).await?;
            if answer.succeeded() {
                self.state.highest = last;
                self.state.mark = answer.header().map(|header| HighWaterMark {
                    value: last,
                    revision: header.revision(),
                });
                return Ok(block);
            }
            let (leader, _) = self.both_in(&answer)?;
            self.check_leader(leader.as_ref(), leadership)?;
        }
        let reason = "keeps changing: find the program that writes it";
        Err(unavailable(format!("the key {} {reason}", self.mark)).into())
    }

    /// Revokes the lease, and etcd deletes the leader key with it.
    async fn resign(&mut self) -> Result<(), Fault> {
        self.state.leadership = None;
        if let Some(lease) = self.state.lease {
            self.connection.revoke_lease(lease).await?;
            self.state.lease = None;
        }
        Ok(())
    }
}

impl EtcdCandidate {
    async fn read_leader(&mut self) -> Result<(Option<LeaderKey>, i64), Fault> {
        let mut client = self.connection.client().await?;
        let got = client.get(self.leader.as_str(), None).await?;
        let revision = got.header().ok_or_else(missing_header)?.revision();
        Ok((leader_in(&got), revision))
    }

    async fn read(&mut self) -> Result<(Option<LeaderKey>, HighWaterMark), Fault> {
        let both = Txn::new().and_then(self.both());
        let answer = self.connection.client().await?.txn(both).await?;
        self.both_in(&answer)
    }

    fn both(&self) -> [TxnOp; 2] {
        [
            TxnOp::get(self.leader.as_str(), None),
            TxnOp::get(self.mark.as_str(), None),
        ]
    }

    fn both_in(
        &mut self,
        answer: &TxnResponse,
    ) -> Result<(Option<LeaderKey>, HighWaterMark), Fault> {
        let [TxnOpResponse::Get(leader), TxnOpResponse::Get(mark)] = &answer.op_responses()[..]
        else {
            return Err(Fault::Transient(
                "etcd did not answer both requests of a transaction".to_owned(),
            ));
        };
        Ok((leader_in(leader), self.mark_in(mark)?))
    }

    fn mark_in(&mut self, got: &GetResponse) -> Result<HighWaterMark, Fault> {
        let mark = match got.kvs().first() {
            None => HighWaterMark {
                value: 0,
                revision: 0,
            },
            Some(stored) => HighWaterMark {
                value: parse(stored.value())
                    .map_err(|what| self.corrupt(&format!("is {what}, and no token")))?,
                revision: stored.mod_revision(),
            },
        };
        let highest = self.state.highest;
        if mark.value < highest {
            let fell = match mark.revision {
                0 => format!("is missing, and was {highest}"),
                _ => format!("is {}, and was {highest}", mark.value),
            };
            return Err(self.corrupt(&fell));
        }
        self.state.highest = mark.value;
        self.state.mark = Some(mark);
        Ok(mark)
    }

    fn corrupt(&self, what: &str) -> Fault {
        Fault::Final(ReservationError::Corrupt {
            reason: format!(
                "the key {} {what}; set it to a token that is above all that were ever handed out",
                self.mark
            ),
        })
    }

    /// Creates the leader key, unless there is one. Whether it is ours now.
    async fn take(&mut self) -> Result<bool, Fault> {
        let mut client = self.connection.client().await?;
        let lease = if let Some(lease) = self.state.lease {
            lease
        } else {
            let seconds = self.candidate.term.as_secs().cast_signed();
            let granted = client.lease_grant(seconds, None).await?;
            *self.state.lease.insert(granted.id())
        };
        let key = self.leader.as_str();
        let under = PutOptions::new().with_lease(lease);
        let create = Txn::new()
            .when([Compare::create_revision(key, CompareOp::Equal, 0)])
            .and_then([TxnOp::put(key, self.candidate.name.as_str(), Some(under))])
            .or_else([TxnOp::get(key, None)]);
        let answer = match self.connection.writer(0).await?.txn(create).await {
            Err(error) if is_not_found(&error) => {
                self.state.lease = None;
                return Err(Fault::Transient(
                    "the lease ended before its use".to_owned(),
                ));
            }
            answer => answer?,
        };
        if answer.succeeded() {
            self.state.leadership = Some(answer.header().ok_or_else(missing_header)?.revision());
            return Ok(true);
        }
        // Ours already, if an earlier attempt was carried out and its answer lost.
        let ours = match &answer.op_responses()[..] {
            [TxnOpResponse::Get(got)] => leader_in(got).filter(|leader| leader.lease == lease),
            _ => None,
        };
        self.state.leadership = ours.map(|leader| leader.create_revision);
        Ok(self.state.leadership.is_some())
    }

    /// Returns when the leader key has been deleted since that revision.
    async fn wait_for_the_end(&mut self, since: i64) -> Result<(), Fault> {
        let deletions = WatchOptions::new()
            .with_start_revision(since + 1)
            .with_filters([WatchFilterType::NoPut]);
        let mut client = self.connection.client().await?;
        let mut watch = client.watch(self.leader.as_str(), Some(deletions)).await?;
        while let Some(response) = watch.message().await? {
            let gone = |event: &etcd_client::Event| event.event_type() == EventType::Delete;
            if response.events().iter().any(gone) {
                return Ok(());
            }
            if response.canceled() {
                break;
            }
        }
        Err(Fault::Transient("etcd ended the watch".to_owned()))
    }

    fn check_leader(&mut self, leader: Option<&LeaderKey>, leadership: i64) -> Result<(), Fault> {
        if leader.is_some_and(|leader| leader.create_revision == leadership) {
            return Ok(());
        }
        self.state.leadership = None;
        Err(ReservationError::Lost.into())
    }
}

fn leader_in(got: &GetResponse) -> Option<LeaderKey> {
    got.kvs().first().map(|stored| LeaderKey {
        name: String::from_utf8_lossy(stored.value()).into_owned(),
        create_revision: stored.create_revision(),
        lease: stored.lease(),
    })
}

/// Reads decimal digits as this crate writes them. The error is an excerpt of any other content.
fn parse(stored: &[u8]) -> Result<u64, String> {
    let text = String::from_utf8_lossy(stored);
    match text.parse::<u64>() {
        Ok(value) if i64::try_from(value).is_ok() && value.to_string() == text => Ok(value),
        _ => Err(format!("{:?}", text.chars().take(40).collect::<String>())),
    }
}

#[cfg(test)]
mod tests;
