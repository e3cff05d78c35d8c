//! One candidate's statements for its row.
//!
//! Each campaign has a random incarnation, and the row has that of the last winner. A candidate may
//! extend or resign only while the row has its incarnation, and raise the high-water mark only
//! within the time that the row states. Each of these is one conditional statement. So a statement
//! may be carried out late: it finds another incarnation, and the high-water mark only rises.
//!
//! If the answer to a statement is lost, the statement is sent again. A second campaign finds its
//! own incarnation and wins. A second block is above the first, and the first block's tokens are
//! skipped.

use std::num::NonZeroU64;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_postgres::types::Type;

use super::statements::ReservationSql;
use crate::reservation::remote::postgres::request::{Column, TextRow};
use crate::reservation::remote::postgres::{CHANNEL, PostgresConnection, text};
use crate::reservation::remote::retry::{Fault, Reconnect, Retrying, unavailable};
use crate::reservation::remote::{CandidateOptions, RemoteCandidate, deadline_after};
use crate::reservation::{Block, ReservationError};
use crate::types::HashSeed;

/// No notifications come through a pooler, so the row is polled at this interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The authority in the row ends at a moment of the server's clock. The row is asked for again that
/// much later.
const EXPIRY_SLACK: Duration = Duration::from_millis(2);

/// How often in a row a campaign may find the row free and not get it. Other candidates are faster
/// a few times at most.
const ROUNDS: u32 = 16;

pub(super) struct PostgresCandidate {
    pub(super) connection: PostgresConnection,
    pub(super) statements: ReservationSql,
    pub(super) candidate: CandidateOptions,
    pub(super) state: PostgresAnswers,
}

/// The last answers of the server.
#[derive(Default)]
pub(super) struct PostgresAnswers {
    /// That of the last campaign. It may be in the row even if no answer said that the campaign was
    /// won.
    incarnation: String,
    /// That of the last campaign that was won or resigned.
    before: String,
    /// Whether nothing but campaigns was ever sent with the incarnation. Otherwise a resignation
    /// that is still under way could end the authority that a later campaign has won.
    unused: bool,
    /// Whether the last campaign was won, and no answer has shown since that the authority is over.
    leads: bool,
    /// No high-water mark may be below it any more. It is from an answered commit: a failover may
    /// undo a high-water mark that was only read.
    highest: i64,
}

struct SeenRow {
    mark: i64,
    holder: String,
    incarnation: String,
    left: Duration,
}

impl Retrying for PostgresCandidate {
    fn connection(&mut self) -> &mut impl Reconnect {
        &mut self.connection
    }
}

impl RemoteCandidate for PostgresCandidate {
    /// Creates the table unless there is one, and reads the row if there is one.
    async fn check(&mut self) -> Result<(), Fault> {
        self.connection.require_fsync().await?;
        let table = self.connection.purpose.table.clone();
        self.connection
            .create_table(&table, &self.statements.create_table)
            .await?;
        self.read_row().await.map(drop)
    }

    async fn campaign(&mut self, timeout: Duration) -> Result<(), ReservationError> {
        let until = deadline_after(timeout);
        self.state.leads = false;
        if !self.state.unused {
            self.state.before = std::mem::replace(&mut self.state.incarnation, incarnation());
            self.state.unused = true;
        }
        let mut rounds = 0;
        while rounds < ROUNDS {
            rounds += 1;
            if self.retry(Self::take).await? {
                self.state.leads = true;
                self.state.unused = false;
                return Ok(());
            }
            let Some(seen) = self.retry(Self::read_row).await? else {
                self.retry(Self::create_row).await?;
                continue;
            };
            if seen.left.is_zero() {
                continue;
            }
            if seen.mark > self.state.highest {
                self.retry(Self::confirm).await?;
            }
            if Instant::now() >= until {
                return Err(ReservationError::Held {
                    holder: seen.holder,
                });
            }
            if !self.connection.listens() {
                // Then the row is tried once more: a holder that resigned just before was not
                // heard.
                self.retry(Self::listen).await?;
                continue;
            }
            let turn = deadline_after(seen.left.min(POLL_INTERVAL) + EXPIRY_SLACK).min(until);
            let _ = timeout_at(turn, self.connection.notified()).await;
            rounds = 0;
        }
        Err(unavailable(format!(
            "the row of shard {:?} in {} looks free and can't be taken: find out what keeps it from being \
             changed, a trigger or a policy",
            self.candidate.shard, self.connection.purpose.table
        )))
    }

    async fn keep_alive(&mut self) -> Result<Duration, Fault> {
        if !self.state.leads {
            return Err(Fault::Final(ReservationError::Lost));
        }
        let parameters = [
            text(&self.candidate.shard),
            text(&self.state.incarnation),
            (&self.candidate.term.as_secs_f64(), Type::FLOAT8),
        ];
        let extended = self
            .connection
            .query(&self.statements.keep_alive, &parameters);
        if extended.await?.len() == 1 {
            Ok(self.candidate.term)
        } else {
            Err(self.lost())
        }
    }

    async fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, Fault> {
        if !self.state.leads {
            return Err(self.lost());
        }
        // More than the column holds is never sent: the row is only read for the high-water mark.
        if let Ok(wanted) = i64::try_from(tokens.get()) {
            let parameters = [
                text(&self.candidate.shard),
                text(&self.state.incarnation),
                (&wanted, Type::INT8),
                (&self.state.highest, Type::INT8),
            ];
            let raised = self
                .connection
                .query(&self.statements.reserve, &parameters)
                .await?;
            if let Some(row) = self.only(raised)? {
                let mark = self.keep_mark(&row)?;
                let before = u64::try_from(mark.saturating_sub(wanted)).map_err(|_| {
                    self.corrupt(&format!("has the mark {mark}, after {wanted} tokens"))
                })?;
                return Ok(Block::after(before, tokens)?);
            }
        }
        // Nothing was changed: which of the conditions failed?
        let seen = self.read_row().await?;
        let ours =
            seen.filter(|seen| seen.incarnation == self.state.incarnation && !seen.left.is_zero());
        let Some(seen) = ours else {
            return Err(self.lost());
        };
        Block::after(seen.mark.unsigned_abs(), tokens)?;
        Err(Fault::Transient(
            "the row changed between two reads".to_owned(),
        ))
    }

    async fn resign(&mut self) -> Result<(), Fault> {
        self.state.leads = false;
        self.state.unused = false;
        if self.state.incarnation.is_empty() {
            return Ok(());
        }
        let ours = [
            text(&self.candidate.shard),
            text(&self.state.incarnation),
            text(&CHANNEL),
        ];
        self.connection
            .query(&self.statements.resign, &ours)
            .await?;
        Ok(())
    }
}

impl PostgresCandidate {
    async fn create_row(&mut self) -> Result<(), Fault> {
        if self.state.highest > 0 {
            return Err(self.corrupt(&format!(
                "is missing, and its mark was {}",
                self.state.highest
            )));
        }
        let shard = [text(&self.candidate.shard)];
        self.connection
            .query(&self.statements.create_row, &shard)
            .await?;
        Ok(())
    }

    async fn listen(&mut self) -> Result<(), Fault> {
        self.connection.listen().await
    }

    async fn take(&mut self) -> Result<bool, Fault> {
        let parameters = [
            text(&self.candidate.shard),
            text(&self.state.incarnation),
            text(&self.state.before),
            text(&self.candidate.name),
            (&self.candidate.term.as_secs_f64(), Type::FLOAT8),
            (&self.state.highest, Type::INT8),
        ];
        let taken = self
            .connection
            .query(&self.statements.campaign, &parameters)
            .await?;
        let row = self.only(taken)?;
        row.map_or(Ok(false), |row| self.keep_mark(&row).map(|_| true))
    }

    /// Lets a candidate that waits notice later if the server has lost the holder's blocks.
    async fn confirm(&mut self) -> Result<(), Fault> {
        let shard = [text(&self.candidate.shard)];
        let found = self
            .connection
            .query(&self.statements.confirm, &shard)
            .await?;
        let row = self.only(found)?;
        row.map_or(Ok(()), |row| self.keep_mark(&row).map(drop))
    }

    /// Reads the row, and checks its high-water mark.
    async fn read_row(&mut self) -> Result<Option<SeenRow>, Fault> {
        let shard = [text(&self.candidate.shard)];
        let found = self
            .connection
            .query(&self.statements.read_row, &shard)
            .await?;
        let Some(row) = self.only(found)? else {
            return Ok(None);
        };
        let mark = self.checked_mark(&row)?;
        let left: f64 = self.column(&row, 3)?;
        Ok(Some(SeenRow {
            mark,
            holder: self.column(&row, 1)?,
            incarnation: self.column(&row, 2)?,
            left: Duration::try_from_secs_f64(left).unwrap_or(Duration::MAX),
        }))
    }

    fn only(&self, mut rows: Vec<TextRow>) -> Result<Option<TextRow>, Fault> {
        if rows.len() > 1 {
            return Err(self.corrupt("is there more than once"));
        }
        Ok(rows.pop())
    }

    fn column<T: Column>(&self, row: &TextRow, index: usize) -> Result<T, Fault> {
        row.get(index)
            .ok_or_else(|| self.corrupt("has a value of another type"))
    }

    fn checked_mark(&self, row: &TextRow) -> Result<i64, Fault> {
        let (mark, highest): (i64, _) = (self.column(row, 0)?, self.state.highest);
        if mark < highest {
            return Err(self.corrupt(&format!("has the mark {mark}, and had {highest}")));
        }
        Ok(mark)
    }

    /// For a row that a statement has written or locked.
    fn keep_mark(&mut self, row: &TextRow) -> Result<i64, Fault> {
        self.state.highest = self.checked_mark(row)?;
        Ok(self.state.highest)
    }

    fn lost(&mut self) -> Fault {
        self.state.leads = false;
        Fault::Final(ReservationError::Lost)
    }

    fn corrupt(&self, what: &str) -> Fault {
        Fault::Final(ReservationError::Corrupt {
            reason: format!(
                "the row of shard {:?} in {} {what}; set its mark to a token that is above all that were \
                 ever handed out",
                self.candidate.shard, self.connection.purpose.table
            ),
        })
    }
}

/// 128 random bits, by which a candidate recognizes its own writes.
fn incarnation() -> String {
    format!("{:032x}", HashSeed::random().get())
}
