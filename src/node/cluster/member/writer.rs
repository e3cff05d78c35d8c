//! The thread that stores the journal's deltas in the stream of the member's session.
//! `journaled.rs` has the protocol.
//!
//! Only this thread applies anything to the member's journal, or makes it forget. It stores the
//! same operations in the same order, so a replay of the stream gives that journal. All changes
//! that come during one append make up the next delta.
//!
//! One append is under way at a time. After each, the writer gathers its callers
//! (`journal/pace.rs`).
//!
//! The writer has four states:
//!
//! 1. *Idle*, until the worker names a session.
//! 2. *Beginning*: it stores a base in that session's stream, until the store confirms it.
//! 3. *Paused*: it keeps the delta that was in flight, until the worker resumes it.
//! 4. *Running*: it stores that delta, the worker's commands, and new deltas, until the session
//!    ends or the worker names another.
//!
//! It retries an append until the store confirms it, or the stream is given up. So a number never
//! has two contents. An append that takes a term costs the member its session (`term.rs`), and one
//! that finds records missing stops the member.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use super::journaled::PROOF_OF_LEAD;
use super::shared::{RecordUnderWay, SharedMember};
use crate::Timestamp;
use crate::engine::block_on::block_on;
use crate::node::ShardError;
use crate::node::cluster::journal::commands::{MemberJournal, WriterCommand};
use crate::node::cluster::journal::stream::{self, StreamChange, StreamTail};
use crate::node::cluster::{ClusterError, SessionId, Store, StoreError};
use crate::node::pacing::backoff;
use crate::types::Nanos;

/// The pause before an append is retried. It doubles up to the worker's pause at rest.
const FIRST_PAUSE: Duration = Duration::from_millis(2);

enum WriterTask {
    End,
    Begin(SessionId),
    Commands(Vec<WriterCommand>),
    Delta(Vec<u8>),
}

/// The stream takes no more records.
struct StreamClosed;

fn is_base_due(shared: &SharedMember, stream: &StreamTail) -> bool {
    stream.needs_base() && (stream.is_base_overdue() || are_all_shards_served(shared))
}

fn are_all_shards_served(shared: &SharedMember) -> bool {
    let routes = shared.routes.load();
    routes.map().shards.unsettled().next().is_none()
}

impl MemberJournal {
    /// The body of the thread.
    pub(crate) fn run(&self, shared: &SharedMember, store: &dyn Store) {
        // If the store panics, the worker has to stop too.
        scopeguard::defer! { shared.stop(ClusterError::Stopped); }
        if let Err(error) = self.serve(shared, store) {
            shared.stop(error.into());
        }
    }

    fn serve(&self, shared: &SharedMember, store: &dyn Store) -> Result<(), ShardError> {
        if shared.is_fenced() {
            (self.journal.log()).let_flushes_commit_from(Timestamp::ZERO);
        }
        let mut session = None;
        let mut stream = None::<StreamTail>;
        let mut in_flight = None;
        loop {
            match self.next_task(session, stream.is_some(), &mut in_flight) {
                WriterTask::End => return Ok(()),
                WriterTask::Begin(next) => {
                    session = Some(next);
                    stream = Some(StreamTail::new(next));
                    if self.store(
                        shared,
                        store,
                        &mut stream,
                        &StreamChange::base(&self.journal)?,
                    ) {
                        self.control.lock().begun = session;
                        shared.wake_worker();
                    }
                }
                WriterTask::Commands(commands) => {
                    debug_assert!(in_flight.is_none(), "commands overtake a delta");
                    let has_operations = commands
                        .iter()
                        .any(|command| !matches!(command, WriterCommand::Forget(_)));
                    let mut change = if has_operations {
                        self.begin_change(shared, stream.as_ref())?
                    } else {
                        StreamChange::default()
                    };
                    let flags = self.execute(commands, &mut change)?;
                    if has_operations && self.store(shared, store, &mut stream, &change) {
                        for is_stored in flags {
                            is_stored.store(true, Ordering::SeqCst);
                        }
                        shared.wake_worker();
                    }
                }
                WriterTask::Delta(delta) => {
                    debug_assert!(in_flight.is_none(), "a delta overtakes another");
                    let mut change = self.begin_change(shared, stream.as_ref())?;
                    change.apply(&delta);
                    let begin = Instant::now();
                    if self.store(shared, store, &mut stream, &change) {
                        let took = begin.elapsed();
                        let callers = self.journal.log().active_callers();
                        self.journal.apply(&delta)?;
                        if let Some((gathered, limit)) = self.journal.log().gather(callers, took) {
                            block_on(gathered, Some(Instant::now() + limit), None);
                        }
                    } else {
                        in_flight = Some(delta);
                    }
                }
            }
        }
    }

    /// An empty change, or a base if one is due. A base shares the append of the next operations,
    /// so that no caller waits for one more round trip.
    fn begin_change(
        &self,
        shared: &SharedMember,
        stream: Option<&StreamTail>,
    ) -> Result<StreamChange, ShardError> {
        debug_assert!(stream.is_some(), "the writer runs without a stream");
        match stream {
            Some(stream) if is_base_due(shared, stream) => StreamChange::base(&self.journal),
            _ => Ok(StreamChange::default()),
        }
    }

    /// Waits for a task. The delta in flight comes before the commands, since these may forget its
    /// shards.
    fn next_task(
        &self,
        session: Option<SessionId>,
        has_stream: bool,
        in_flight: &mut Option<Vec<u8>>,
    ) -> WriterTask {
        let log = self.journal.log();
        let mut cutter = None;
        let task = poll_fn(|context| {
            let mut control = self.control.lock();
            control.waker = Some(context.waker().clone());
            if control.is_ended {
                return Poll::Ready(WriterTask::End);
            }
            if control.session != session
                && let Some(next) = control.session
            {
                return Poll::Ready(WriterTask::Begin(next));
            }
            if !control.is_running || !has_stream {
                return Poll::Pending;
            }
            if let Some(delta) = in_flight.take() {
                return Poll::Ready(WriterTask::Delta(delta));
            }
            if !control.commands.is_empty() {
                return Poll::Ready(WriterTask::Commands(mem::take(&mut control.commands)));
            }
            drop(control);
            // First, so that a change during the cut wakes the thread.
            drop(log.add_cutter(&mut cutter, context.waker().clone()));
            let delta = self.journal.cut();
            delta.map_or(Poll::Pending, |delta| Poll::Ready(WriterTask::Delta(delta)))
        });
        let task = block_on(task, None, None);
        if let Some(number) = cutter {
            drop(log.remove_cutter(number));
        }
        task.unwrap_or(WriterTask::End)
    }

    /// Returns the flags of the adoptions.
    fn execute(
        &self,
        commands: Vec<WriterCommand>,
        change: &mut StreamChange,
    ) -> Result<Vec<Arc<AtomicBool>>, ShardError> {
        let mut flags = Vec::new();
        for command in commands {
            match command {
                WriterCommand::Forget(span) => self.journal.forget(span)?,
                WriterCommand::Pause(span) => {
                    change.depart(&span);
                    self.journal.pause(&span, Nanos::ZERO);
                }
                WriterCommand::Adopt {
                    span,
                    snapshot,
                    is_stored,
                } => {
                    change.adopt(&span, &snapshot);
                    self.journal.forget(&span)?;
                    self.journal.apply(&snapshot)?;
                    self.journal.pause(&span, Nanos::ZERO);
                    flags.push(is_stored);
                }
            }
        }
        Ok(flags)
    }

    /// Returns whether the change is durable. Otherwise the stream is gone.
    fn store(
        &self,
        shared: &SharedMember,
        store: &dyn Store,
        stream: &mut Option<StreamTail>,
        change: &StreamChange,
    ) -> bool {
        let Some(open) = stream else {
            return false;
        };
        let session = open.session;
        shared.begin_append();
        let written = open.write(change, &shared.node, |number, record, keep_from| {
            let began = shared.node.precise_now();
            shared.state.lock().record = Some(RecordUnderWay { began, renewals: 0 });
            let appended = self.retry(shared, session, || {
                stream::append(store, session, number, record, keep_from)
            });
            shared.state.lock().record = None;
            if appended.is_ok() {
                if shared.is_fenced() {
                    let until = began.saturating_add(PROOF_OF_LEAD);
                    self.journal.log().let_flushes_commit_from(until);
                }
                shared.stream_ends.note(session, number);
            }
            appended
        });
        shared.end_append();
        if written.is_err() {
            *stream = None;
        }
        written.is_ok()
    }

    /// Calls `append` until the store confirms it, or the session's stream is given up.
    fn retry(
        &self,
        shared: &SharedMember,
        session: SessionId,
        append: impl Fn() -> Result<(), StoreError>,
    ) -> Result<(), StreamClosed> {
        let mut failures = 0;
        loop {
            match append() {
                Ok(()) => return Ok(()),
                Err(StoreError::SessionEnded) => {
                    shared.lose_term(session);
                    return Err(StreamClosed);
                }
                Err(error @ StoreError::RolledBack) => {
                    shared.report(error);
                    return Err(StreamClosed);
                }
                Err(error) => shared.report(error),
            }
            let given_up = poll_fn(|context| {
                let mut control = self.control.lock();
                control.waker = Some(context.waker().clone());
                if control.is_ended || control.session != Some(session) {
                    Poll::Ready(StreamClosed)
                } else {
                    Poll::Pending
                }
            });
            let pause = backoff(FIRST_PAUSE, failures, shared.idle_poll());
            if block_on(given_up, Some(Instant::now() + pause), None).is_some() {
                return Err(StreamClosed);
            }
            failures = failures.saturating_add(1);
        }
    }
}
