//! The commands of one client, in their order: runs each here, waits for it, or forwards it to the
//! leader.
//!
//! A command does not wait for the commit of the one before it. So its result depends on its time
//! of arrival, also on a connection that many tasks share.

use std::collections::VecDeque;
use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tokio::time::{Sleep, sleep, sleep_until};

use super::input::Input;
use super::output::Output;
use super::remote::Remote;
use crate::server::budget::{Account, trim};
use crate::server::clients::{Origin, Profile};
use crate::server::command::{Client, Forward, Next, Task, Waiting, dispatch, forward};
use crate::server::frames::{FRAME_HEAD, write_frame_head};
use crate::server::group::Forwarder;
use crate::server::keyspace::{Delivery, Inbox, LockError, Served, Tickets};
use crate::server::node::{CLOSED, Node};
use crate::server::refusals::Limit;
use crate::server::resp::{Malformed, Parsed, Replies, unquote};

/// The requests, and their bytes, that a client may have on their way to the leader.
const MAX_FORWARDED: (usize, usize) = (256, 1 << 20);

/// After running commands for this long, a connection lets the other tasks of its thread run.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// A command that has met a full batch is tried again after this time.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The memory of a blocked command's word: the number of copies, and the overhead in bytes.
const BLOCKED_WORD: (usize, usize) = (3, 64);

/// The last reply to a client that the budget has dropped.
const DROPPED: &str = "OOM the buffers of all clients take too much memory, and this one's take most: retry, or raise client-memory";

/// A command that the later ones wait for.
enum Blocked {
    Wait(Box<Waiting>, Option<Pin<Box<Sleep>>>),
    Task(Task),
}

/// A request that the leader has not answered.
struct Forwarded {
    size: usize,
    may_wait: bool,
    is_transaction: bool,
    since: Instant,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Session<'n> {
    node: &'n Arc<Node>,
    client: Client,
    remote: Option<Box<Remote>>,
    pub(super) input: Input<'n>,
    pub(super) output: Output<'n>,
    blocked: Option<Blocked>,
    /// The memory of the words of the blocked command, if there is one.
    blocked_words: usize,
    forwarder: Option<Forwarder>,
    forwarded: VecDeque<Forwarded>,
    /// The next command has to wait: for the leader's answers, or for the commit of a large batch.
    awaits_answers: bool,
    awaits_commit: bool,
    /// The connection has used up its time slice, or the budget is overdrawn. This lasts until its
    /// next turn.
    pub(super) must_yield: bool,
    /// The next command waits for the throttle, or until the open batch has capacity.
    pause: Option<Pin<Box<Sleep>>>,
    /// No more commands run. The connection closes after the last reply.
    pub(super) is_closing: bool,
    /// The last field, so that the memory is free before the budget has it back.
    account: Account<'n>,
}

impl<'n> Session<'n> {
    pub(super) fn new(node: &'n Arc<Node>, origin: Origin) -> Self {
        let remote = match &origin {
            Origin::Peer { receipts, .. } => {
                Some(Box::new(Remote::new(receipts.as_deref().cloned())))
            }
            Origin::Client { .. } => None,
        };
        let is_peer = remote.is_some();
        let id = node.stats.connections.add(1) + 1;
        let inbox = Inbox::new(Arc::clone(&node.budget));
        let profile = Arc::new(Profile::new(id, origin, inbox));
        let account = Account::new(&node.budget, id, Arc::<Inbox>::clone(&profile.inbox));
        if !is_peer {
            node.clients.add(&profile);
        }
        let mut client = Client::new(profile, node);
        client.authenticated |= is_peer;
        Self {
            node,
            client,
            remote,
            input: Input::new(node),
            output: Output::new(node),
            blocked: None,
            blocked_words: 0,
            forwarder: None,
            forwarded: VecDeque::new(),
            awaits_answers: false,
            awaits_commit: false,
            must_yield: false,
            pause: None,
            is_closing: false,
            account,
        }
    }

    /// Prepares for a *turn*: one poll of the connection's task.
    pub(super) fn begin_turn(&mut self, context: &Context<'_>) {
        self.client.profile.inbox.register(context.waker());
        (self.output.is_tight, self.must_yield) = (false, false);
        self.apply_back_pressure();
    }

    /// Within a turn, back-pressure only rises. Otherwise the turn could end with work left, and
    /// nothing to wake it.
    fn apply_back_pressure(&mut self) {
        self.output.is_tight |= self.node.budget.is_tight();
        self.must_yield |= self.node.budget.is_overdrawn() || self.is_dropped();
    }

    /// Charges the budget with all memory that the client makes this node hold.
    pub(super) fn charge(&mut self) {
        let blocked = match &self.blocked {
            None => 0,
            Some(Blocked::Wait(waiting, _)) => self.blocked_words + waiting.memory,
            Some(Blocked::Task(_)) => self.blocked_words,
        };
        let buffers = self.input.memory() + self.output.memory();
        let client = self.client.memory() + self.client.profile.inbox.take_charge();
        self.account
            .set(buffers + client + blocked + self.forwarding_memory());
    }

    /// The memory of the requests that are on their way to the leader, and of their answers, at
    /// either node.
    fn forwarding_memory(&self) -> usize {
        let is_polled = self.forwarded.is_empty() || !self.output.is_full();
        let forwarder = self
            .forwarder
            .as_ref()
            .map_or(0, |forwarder| forwarder.memory(is_polled));
        let remote = self
            .remote
            .as_ref()
            .map_or(0, |remote| remote.memory(self.can_read()));
        self.forwarded_size()
            + self.forwarded.capacity() * size_of::<Forwarded>()
            + forwarder
            + remote
    }

    /// Call it after each addition to the output. A few bytes of requests can make any amount of
    /// replies within one turn.
    fn charge_growth(&mut self) {
        if self.output.has_grown() {
            self.charge();
            self.apply_back_pressure();
        }
    }

    /// Whether the budget has dropped the client.
    pub(super) fn is_dropped(&self) -> bool {
        let refusal = self.client.profile.inbox.refusal.get();
        matches!(refusal, Some((Limit::ClientMemory, _)))
    }

    /// Writes an error for a dropped client. False if it would be taken for the reply to a command
    /// that may have run.
    pub(super) fn explain_drop(&mut self) -> bool {
        let is_answered = self.output.is_empty()
            && self.blocked.is_none()
            && self.forwarded.is_empty()
            && !self.is_closing;
        if is_answered {
            self.reject(None, DROPPED);
        }
        is_answered
    }

    /// Whether all commands that are complete have their replies.
    pub(super) fn is_idle(&self) -> bool {
        self.blocked.is_none()
            && self.forwarded.is_empty()
            && (self.is_closing || !self.input.may_be_complete())
    }

    /// Whether the idle timeout applies.
    pub(super) fn may_time_out(&self) -> bool {
        self.is_idle() && self.remote.is_none() && self.client.subscriptions.is_empty()
    }

    fn is_waiting(&self) -> bool {
        matches!(self.blocked, Some(Blocked::Wait(..)))
            || self
                .forwarded
                .front()
                .is_some_and(|request| request.may_wait)
    }

    /// Whether the connection reads more input. During a wait it has to, or the client's disconnect
    /// would not be seen.
    pub(super) fn can_read(&self) -> bool {
        !self.must_yield && (self.input.can_read(self.client.authenticated) || self.is_waiting())
    }

    /// Ends a wait for another client, if this one has gone, or has sent too much meanwhile, or the
    /// server shuts down.
    pub(super) fn check_wait(&mut self, is_reading: bool) {
        if !self.is_waiting() {
            return;
        }
        if !is_reading {
            self.close();
        } else if self.input.is_overflowing() {
            let why = "closed a connection that has sent too much while it waited: wait on a connection of its own";
            self.report(Limit::Request, why);
            self.close();
        }
    }

    /// Counts and logs a refusal, with the client's address.
    pub(super) fn report(&self, limit: Limit, why: impl Display) {
        let from = self.client.profile.addresses()[0];
        self.node
            .stats
            .refusals
            .add(limit, format_args!("{why} (from {from})"));
    }

    /// Ends the connection with an error, since the start of its next command is unknown.
    fn reject(&mut self, limit: Option<Limit>, error: &str) {
        if let Some(limit) = limit {
            self.report(limit, error);
        }
        self.reply(Tickets::new(), |replies| replies.error(error));
        self.is_closing = true;
    }

    fn reject_malformed(&mut self, malformed: Malformed) {
        let (limit, advice) = match malformed {
            Malformed::Argument { .. } => (Limit::Argument, "shorten it, or raise max-argument"),
            Malformed::Command { .. } => (Limit::Request, "split it"),
            Malformed::Line => return self.reject(Some(Limit::Request), &malformed.to_string()),
            _ => return self.reject(None, &malformed.to_string()),
        };
        let advice = if self.client.authenticated {
            advice
        } else {
            "authenticate first"
        };
        self.reject(Some(limit), &format!("{malformed}: {advice}"));
    }

    /// Gives up the commands that have no reply yet.
    fn close(&mut self) {
        if let Some(Blocked::Wait(mut waiting, _)) = self.blocked.take() {
            self.end_wait(&mut waiting);
        }
        (self.forwarder, self.is_closing) = (None, true);
        self.forwarded.clear();
    }

    /// Does all that can be done without the socket.
    pub(super) fn advance(&mut self, context: &mut Context<'_>) {
        if self.client.profile.inbox.is_closed() {
            if !self.is_dropped() {
                self.proceed(Next::Abort);
            }
            return;
        }
        loop {
            while !self.is_closing
                && !self.output.is_full()
                && let Some(delivery) = self.client.profile.inbox.pop()
            {
                self.write_message(delivery);
                self.charge_growth();
            }
            if !self.output.poll_commits(context) {
                self.close();
            }
            self.pause
                .take_if(|pause| pause.as_mut().poll(context).is_ready());
            let has_answers = self.poll_blocked(context) | self.poll_forwarded(context);
            let has_run = self.execute();
            if !has_run && !has_answers {
                return;
            }
            self.client
                .report(self.output.replies.is_resp3, self.is_waiting());
        }
    }

    fn write_message(&mut self, delivery: Delivery) {
        let at = self.output.end();
        self.client
            .subscriptions
            .write(&delivery, &mut self.output.replies);
        self.output.hold_message(at, delivery.tickets);
    }

    fn may_execute(&mut self) -> bool {
        self.awaits_commit &= self.output.is_held();
        self.awaits_answers &= !self.forwarded.is_empty();
        let is_forwarding_much = self.forwarded.back().is_some_and(|last| {
            last.is_transaction
                || self.forwarded.len() >= MAX_FORWARDED.0
                || self.forwarded_size() >= MAX_FORWARDED.1
        });
        let must_wait = self.blocked.is_some()
            || self.awaits_commit
            || self.must_yield
            || self.pause.is_some()
            || self.awaits_answers
            || is_forwarding_much;
        !must_wait && !self.is_closing && !self.output.is_full()
    }

    fn forwarded_size(&self) -> usize {
        self.forwarded.iter().map(|request| request.size).sum()
    }

    /// Runs the commands that are complete. True if there was one, or a pause has begun.
    fn execute(&mut self) -> bool {
        if !self.input.may_be_complete() || !self.may_execute() {
            return false;
        }
        let since = Instant::now();
        if let Some(end) = self.node.throttle.pause(since, self.input.bytes.len()) {
            self.pause = Some(Box::pin(sleep_until(end.into())));
            return true;
        }
        let (input, mut parser) = self.input.take();
        let (mut done, mut unheld) = (0, 0);
        self.output.replies.bytes.reserve(256);
        while input.len() - done >= self.input.needed && self.may_execute() {
            match parser.parse(&input[done..], self.input.limits(self.client.authenticated)) {
                Ok(Parsed::Incomplete(needed)) => self.input.needed = needed,
                Ok(Parsed::Command(length)) => {
                    self.input.needed = 1;
                    // A command that is tried again is parsed again, so an inline one must not be
                    // changed.
                    let mut copy;
                    let mut command = &input[done..done + length];
                    if !command.starts_with(b"*") {
                        copy = command.to_vec();
                        unquote(&mut copy, &mut parser.arguments);
                        command = &copy;
                    }
                    let ranges = parser.arguments.iter();
                    let words: SmallVec<[&[u8]; 8]> =
                        ranges.map(|range| &command[range.clone()]).collect();
                    unheld += u64::from(self.run(&words, since));
                    self.charge_growth();
                    if !self.awaits_answers && self.pause.is_none() {
                        done += length;
                        parser.reset();
                        self.check_time(since);
                    }
                }
                Err(_) if !self.forwarded.is_empty() => self.awaits_answers = true,
                Err(malformed) => self.reject_malformed(malformed),
            }
        }
        if unheld > 0 {
            self.node.stats.request_time.record(since.elapsed(), unheld);
        }
        let used = if self.is_closing { input.len() } else { done };
        self.input.put_back(input, used, parser);
        done > 0 || self.pause.is_some()
    }

    /// Ends the time slice that has begun at `since`, if it is used up.
    fn check_time(&mut self, since: Instant) {
        let now = Instant::now();
        let is_used_up = now - since > TIME_SLICE;
        self.must_yield |= is_used_up;
        if is_used_up && self.client.may_have_run_lua() {
            let turn = self.node.throttle.charge(since, now);
            self.pause = turn.map(|turn| Box::pin(sleep_until(turn.into())));
        }
    }

    /// True if the command has a reply that waits for nothing.
    fn run(&mut self, words: &[&[u8]], since: Instant) -> bool {
        if self
            .remote
            .as_mut()
            .is_some_and(|remote| remote.take_line(words, &mut self.client))
        {
            return false;
        }
        self.client.is_forwarding = !self.forwarded.is_empty();
        let access = self.node.shards.access();
        if self
            .remote
            .as_mut()
            .is_some_and(|remote| !remote.begin(&access))
        {
            self.refuse_remote();
            return false;
        }
        // The messages that were published before this command come before its reply.
        for delivery in self.client.profile.inbox.take() {
            self.write_message(delivery);
        }
        let at = self.begin_reply();
        let next = dispatch(
            self.node,
            &access,
            &mut self.client,
            words,
            &mut self.output.replies,
        );
        let has_reply = self.end_reply(at);
        if let Some(remote) = &mut self.remote {
            remote.end(&access, &next, self.client.db, self.output.replies.is_resp3);
        }
        let (tickets, is_congested) = access.finish();
        self.awaits_commit = is_congested;
        let is_unheld = has_reply && !self.output.hold(at, tickets, since);
        self.proceed(next);
        if self.blocked.is_some() {
            let (copies, overhead) = BLOCKED_WORD;
            self.blocked_words = words
                .iter()
                .map(|word| copies * word.len() + overhead)
                .sum();
        }
        is_unheld
    }

    fn proceed(&mut self, next: Next) {
        match next {
            Next::Continue => {}
            Next::Close => self.is_closing = true,
            Next::Abort => {
                self.output = Output::new(self.node);
                self.close();
            }
            Next::Wait(waiting) => {
                self.node.stats.waiting.add(1);
                let waited = self
                    .remote
                    .as_ref()
                    .map_or(Duration::ZERO, |remote| remote.waited);
                let timer = waiting
                    .timeout
                    .map(|timeout| Box::pin(sleep(timeout.saturating_sub(waited))));
                self.blocked = Some(Blocked::Wait(waiting, timer));
            }
            Next::Await(task) | Next::Publish(task, _) => self.blocked = Some(Blocked::Task(task)),
            Next::Forward(forward) => self.forward(*forward),
            Next::Retry => self.awaits_answers = true,
            Next::Pause => self.pause = Some(Box::pin(sleep(RETRY_INTERVAL))),
        }
    }

    fn forward(
        &mut self,
        Forward {
            mut request,
            is_transaction,
        }: Forward,
    ) {
        let Some(group) = self.node.router.group().filter(|_| self.remote.is_none()) else {
            return self.refuse_remote();
        };
        trim(&mut request.bytes);
        self.forwarded.push_back(Forwarded {
            size: request.bytes.capacity(),
            may_wait: request.waits_since.is_some(),
            is_transaction,
            since: Instant::now(),
        });
        self.forwarder
            .get_or_insert_with(|| {
                Forwarder::new(Arc::clone(group), self.client.profile.addresses()[0])
            })
            .send(request);
    }

    /// Ends the session of another node's client with the empty frame.
    fn refuse_remote(&mut self) {
        self.output.replies.bytes.extend([0; FRAME_HEAD]);
        self.is_closing = true;
    }

    /// Returns where the reply begins.
    fn begin_reply(&mut self) -> usize {
        let at = self.output.end();
        if self.remote.is_some() {
            self.output.replies.bytes.extend([0; FRAME_HEAD]);
        }
        at
    }

    /// False if nothing was written.
    fn end_reply(&mut self, at: usize) -> bool {
        let replies = &mut self.output.replies;
        if self.remote.is_some() && replies.bytes.len() == at + FRAME_HEAD {
            replies.bytes.truncate(at);
        } else if let Some(remote) = &mut self.remote {
            if u32::try_from(replies.bytes.len() - at).is_err() {
                replies.bytes.truncate(at + FRAME_HEAD);
                let error = "OOM the reply is too large to forward: ask the leader";
                self.node.stats.refusals.add(Limit::Reply, error);
                replies.error(error);
            }
            write_frame_head(&mut replies.bytes[at..], self.client.db, replies.is_resp3);
            remote.note_reply(&replies.bytes[at..]);
        }
        replies.bytes.len() > at
    }

    fn reply(&mut self, tickets: Tickets, write: impl FnOnce(&mut Replies)) {
        let at = self.begin_reply();
        write(&mut self.output.replies);
        self.end_reply(at);
        self.output.hold(at, tickets, Instant::now());
    }

    /// True if an answer has come. While the output is full, the answers stay with the leader.
    fn poll_forwarded(&mut self, context: &mut Context<'_>) -> bool {
        let before = self.forwarded.len();
        while !self.output.is_full()
            && !self.must_yield
            && let (Some(forwarder), Some(first)) = (&mut self.forwarder, self.forwarded.front())
        {
            match forwarder.poll(context) {
                Poll::Pending => break,
                Poll::Ready(None) => self.close(),
                Poll::Ready(Some(answer)) => {
                    if !first.may_wait {
                        self.node
                            .stats
                            .request_time
                            .record(first.since.elapsed(), 1);
                    }
                    self.forwarded.pop_front();
                    self.output.replies.bytes.extend_from_slice(&answer.reply);
                    (self.client.db, self.output.replies.is_resp3) = (answer.db, answer.is_resp3);
                    self.charge_growth();
                }
            }
        }
        if self.forwarded.is_empty() {
            self.forwarded.shrink_to(4);
        }
        self.forwarded.len() < before
    }

    /// True if the blocked command has ended.
    fn poll_blocked(&mut self, context: &mut Context<'_>) -> bool {
        let served = match &mut self.blocked {
            None => return false,
            Some(Blocked::Task(task)) => {
                let Poll::Ready((reply, tickets)) = task.as_mut().poll(context) else {
                    return false;
                };
                self.blocked = None;
                self.reply(tickets, |replies| replies.bytes.extend(reply.bytes));
                return true;
            }
            Some(Blocked::Wait(waiting, timer)) => {
                match Pin::new(&mut waiting.wait.served).poll(context) {
                    Poll::Ready(served) => Some(served.ok()),
                    Poll::Pending
                        if timer
                            .as_mut()
                            .is_some_and(|timer| timer.as_mut().poll(context).is_ready()) =>
                    {
                        None
                    }
                    Poll::Pending => return false,
                }
            }
        };
        let Some(Blocked::Wait(mut waiting, _)) = self.blocked.take() else {
            return false;
        };
        match served {
            Some(served) => {
                self.node.stats.waiting.subtract(1);
                match served {
                    Some(served) => self.answer_wait(&waiting, served),
                    None => self.wait_elsewhere(&waiting),
                }
            }
            None => match self.end_wait(&mut waiting) {
                Some(served) => self.answer_wait(&waiting, served),
                None => self.reply(Tickets::new(), |replies| replies.error(CLOSED)),
            },
        }
        true
    }

    /// Leaves the queue. Returns the outcome, which may be a grant that has just come, or `None` if
    /// the keyspace has closed.
    fn end_wait(&self, waiting: &mut Waiting) -> Option<Served> {
        self.node.stats.waiting.subtract(1);
        // Grants are made under this mutex, so none comes after the channel is closed.
        let access = self.node.shards.access();
        waiting.wait.served.close();
        let refusal = access
            .keyspace(waiting.shard)
            .ok()
            .and_then(|mut keyspace| keyspace.cancel(&mut waiting.wait));
        let ticket = access.finish().0.pop();
        let served = waiting.wait.served.try_recv().ok();
        served.or(refusal.map(|refusal| Served {
            outcome: Err(refusal),
            ticket,
        }))
    }

    fn answer_wait(&mut self, waiting: &Waiting, served: Served) {
        self.reply(
            served.ticket.into_iter().collect(),
            |replies| match served.outcome {
                Ok(grant) => grant.write(replies),
                Err(LockError::Held) if waiting.is_for_item => replies.nil_array(),
                Err(LockError::Held) => replies.nil(),
                Err(error) => replies.error(error.reply()),
            },
        );
    }

    /// The keyspace has closed. In a group, the client goes on waiting at the next leader.
    fn wait_elsewhere(&mut self, waiting: &Waiting) {
        if self.node.router.group().is_none() {
            return self.reply(Tickets::new(), |replies| replies.error(CLOSED));
        }
        let words: Vec<&[u8]> = waiting.words.iter().map(Vec::as_slice).collect();
        let mut next = forward(&mut self.client, self.output.replies.is_resp3, &words);
        if let Next::Forward(forward) = &mut next {
            forward.request.waits_since = Some(waiting.since);
        }
        self.proceed(next);
    }
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.node.clients.remove(self.client.profile.id);
        self.client.profile.inbox.discard();
        if let Some((limit, why)) = self.client.profile.inbox.refusal.get() {
            self.report(*limit, why);
        }
        self.close();
    }
}
