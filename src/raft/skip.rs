//! Makes a restored group skip the tokens of its lost entries.
//!
//! If most nodes are copies, all nodes may lack the latest tokens. A single copy loses none, and
//! should cause no skip.
//!
//! - **Debt.** A copy *owes* a skip, and so does each node that it greets. That is stored before
//!   the answer.
//! - **Abstention.** A copy supports no leader until enough other nodes are sure (`rejoin.rs`).
//! - **Skip.** A leader that owes a skip makes it when it begins to serve, also in a Raft term that
//!   it has led.
//! - **Vouching.** A leader *vouches* for its tokens while it serves, once any skip has committed.
//! - **Settlement.** A node owes no more if a leader has vouched since the last such greeting.
//!
//! A leader stops serving when it has heard no majority for the contact timeout. Vouching assumes
//! that the others can't elect a leader, grant locks, and start from copies within that time.
//! `tests/spin/clusters/skip.pml` fails if one of these rules is weakened.

use std::io;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::log::LogOrigin;

/// The wall clock may gain this much on `Instant` between two readings without a suspension.
const CLOCK_NOISE: Duration = Duration::from_millis(50);

/// Whether this node has to skip tokens if it leads.
pub(super) struct Skip {
    origin: LogOrigin,
    state: Mutex<SkipState>,
    /// Whether the file says that a skip is owed. The mutex is held while `owed_since` changes.
    is_stored: tokio::sync::Mutex<bool>,
}

struct SkipState {
    owed_since: Option<Instant>,
    /// A leader has vouched at this time or later.
    vouched: Option<Instant>,
    /// The last reading of both clocks.
    clocks: (Instant, SystemTime),
    /// When the last suspension of the machine was noticed.
    resumed: Option<Instant>,
}

impl Skip {
    /// Blocks.
    pub(super) fn open(origin: LogOrigin) -> io::Result<Self> {
        if origin.is_copy() {
            origin.set_must_skip_tokens(true)?;
        }
        let is_owed = origin.must_skip_tokens();
        let state = SkipState {
            owed_since: is_owed.then(Instant::now),
            vouched: None,
            clocks: (Instant::now(), SystemTime::now()),
            resumed: None,
        };
        Ok(Self {
            origin,
            state: Mutex::new(state),
            is_stored: is_owed.into(),
        })
    }

    pub(super) fn is_owed(&self) -> bool {
        self.state.lock().owed_since.is_some()
    }

    /// Returns when the debt is stored.
    pub(super) async fn owe(&self) -> io::Result<()> {
        let mut is_stored = self.is_stored.lock().await;
        self.state.lock().owed_since = Some(Instant::now());
        if !*is_stored {
            self.store(true).await?;
            *is_stored = true;
        }
        Ok(())
    }

    /// False if the machine may have been suspended within that time. Only the wall clock counts
    /// that. If it is set forward, a debt merely ends later.
    pub(super) fn is_awake_for(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        let now = Instant::now();
        let date = SystemTime::now();
        let (last, last_date) = std::mem::replace(&mut state.clocks, (now, date));
        if date > last_date + (now - last) + CLOCK_NOISE {
            state.resumed = Some(now);
        }
        state.resumed.is_none_or(|resumed| resumed.elapsed() > time)
    }

    /// Records that a leader has vouched, in answer to a question of that time.
    pub(super) fn note_vouched(&self, asked: Instant) {
        let mut state = self.state.lock();
        state.vouched = state.vouched.max(Some(asked));
    }

    /// Ends the debt if a leader has vouched since it began.
    pub(super) async fn settle(&self) {
        let mut is_stored = self.is_stored.lock().await;
        let settled = {
            let state = &mut *self.state.lock();
            state
                .owed_since
                .take_if(|since| state.vouched > Some(*since))
        };
        if settled.is_some() {
            *is_stored = false;
            // After a failure, a later start skips tokens once more.
            let _ = self.store(false).await;
        }
    }

    async fn store(&self, is_owed: bool) -> io::Result<()> {
        let origin = self.origin.clone();
        spawn_blocking(move || origin.set_must_skip_tokens(is_owed)).await?
    }
}
