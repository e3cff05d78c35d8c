//! The commands of one client, in their order: runs each here, waits for it, or forwards it to the
//! leader.
//!
//! A command does not wait for the commit of the one before it. So its result depends on its time
//! of arrival, also on a connection that many tasks share. But it does not overtake one whose
//! batch may still be lost: until that is decided, it runs only in the same keyspace.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use smallvec::SmallVec;
use tokio::time::{Sleep, sleep};

use super::forwarding::Forwarding;
use super::input::Input;
use super::output::{ReplyLoss, ReplyQueue};
use super::remote::RemoteClient;
use crate::server::budget::MemoryAccount;
use crate::server::clients::{ClientOrigin, Profile};
use crate::server::command::{
    AfterCommand, ClientContext, Forward, Repetition, ReplyFuture, WaitingClient, dispatch,
    forward_wait,
};
use crate::server::disconnect::Disconnect;
use crate::server::frames::{FRAME_HEAD, write_frame_head};
use crate::server::group::ForwardOutcome;
use crate::server::keyspace::{
    ChannelDelivery, ClientInbox, KeyspaceAccess, LockError, ServedWait, Tickets,
};
use crate::server::node::{CLOSED, ServerNode};
use crate::server::refusals::RefusingLimit;
use crate::server::resp::{Parsed, ProtocolError, Replies, unquote};

/// After running commands for this long, a connection lets the other tasks of its thread run.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// A command that has met a full batch, or a shard that moves, is tried again after this time.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The memory of a blocked command's word: the number of copies, and the overhead in bytes.
const BLOCKED_WORD: (usize, usize) = (3, 64);

/// The last reply to a client that the budget has dropped.
const DROPPED: &str = "OOM the buffers of all clients take too much memory, and this one's take most: retry, or raise client-memory";

/// A command that the later ones wait for.
enum BlockingCommand {
    Wait(Box<WaitingClient>, Option<Pin<Box<Sleep>>>),
    Task(ReplyFuture, Option<Box<Repetition>>),
}

/// What has become of a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommandProgress {
    /// It has to be tried again.
    Postponed,
    /// Its reply waits for something, or it has none.
    Taken,
    Answered,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct ConnectionState<'n> {
    node: &'n Arc<ServerNode>,
    client: ClientContext,
    remote: Option<Box<RemoteClient>>,
    pub(super) input: Input<'n>,
    pub(super) output: ReplyQueue<'n>,
    blocked: Option<BlockingCommand>,
    /// The memory of the words of the blocked command, if there is one.
    blocked_words: usize,
    forwarding: Forwarding,
    /// The writer ID of the keyspace that was open at the last command.
    writer: Option<u64>,
    /// The next command has to wait: for the leader's answers, for a commit, or for the client's
    /// turn for scripts.
    awaits_answers: bool,
    awaits_commit: bool,
    awaits_scheduler: bool,
    /// The connection has used up its time slice, or the budget is overdrawn. This lasts until its
    /// next turn.
    pub(super) must_yield: bool,
    /// The next command waits until the open batch has capacity, or its shard has moved.
    pause: Option<Pin<Box<Sleep>>>,
    /// No more commands run. The connection closes after the last reply.
    pub(super) is_closing: bool,
    pub(super) disconnect: Disconnect,
    /// The last field, so that the memory is free before the budget has it back.
    account: MemoryAccount,
}

impl<'n> ConnectionState<'n> {
    pub(super) fn new(node: &'n Arc<ServerNode>, origin: ClientOrigin) -> Self {
        let remote = match &origin {
            ClientOrigin::Peer { receipts, .. } => {
                Some(Box::new(RemoteClient::new((**receipts).clone())))
            }
            ClientOrigin::Client { .. } => None,
        };
        let is_peer = remote.is_some();
        let id = node.stats.connections.add(1) + 1;
        let inbox = ClientInbox::new(Arc::clone(&node.budget));
        let profile = Arc::new(Profile::new(id, origin, inbox));
        let account = MemoryAccount::new(
            Arc::clone(&node.budget),
            id,
            Arc::<ClientInbox>::clone(&profile.inbox),
        );
        if !is_peer {
            node.clients.add(&profile);
            // The other clients may have been told to disconnect before this one's first byte.
            let group = node.router.group();
            if group.is_some_and(|group| *group.has_left.borrow()) {
                profile.inbox.request_disconnect();
            }
        }
        let mut client = ClientContext::new(profile, node);
        client.authenticated |= is_peer;
        Self {
            node,
            client,
            remote,
            input: Input::new(node),
            output: ReplyQueue::new(node),
            blocked: None,
            blocked_words: 0,
            forwarding: Forwarding::default(),
            writer: None,
            awaits_scheduler: false,
            disconnect: Disconnect::default(),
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
        self.output.is_tight = false;
        self.must_yield = false;
        self.apply_back_pressure();
        if let Some(group) = self.node.router.group() {
            self.disconnect
                .review(group, &self.client, self.has_input());
        }
    }

    fn has_input(&self) -> bool {
        !self.input.is_empty()
    }

    /// Whether the replies of a client that is being disconnected wait for the close. The rest of a
    /// command may take long to arrive, so they don't wait for that.
    pub(super) fn withholds(&self) -> bool {
        self.disconnect.withholds(&self.client)
            && !self.is_closing
            && !self.output.is_full()
            && (!self.input.is_unfinished() || !self.is_idle())
    }

    /// During a disconnect, once all commands have run: the time after which the connection closes,
    /// unless it sends another command.
    pub(super) fn time_to_close(&self) -> Option<Duration> {
        let has_replies = !self.output.is_empty();
        let is_answered = self.is_idle() && (!has_replies || self.withholds());
        is_answered.then(|| {
            self.disconnect
                .quiet_time(&self.client, self.has_input(), has_replies)
        })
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
            Some(BlockingCommand::Wait(waiting, _)) => self.blocked_words + waiting.memory,
            Some(BlockingCommand::Task(..)) => self.blocked_words,
        };
        let mut unfinished = self.client.memory() + blocked;
        let mut flowing = self.output.memory()
            + self.client.profile.inbox.take_charge()
            + self.forwarding_memory();
        if self.input.is_unfinished() || self.is_waiting() {
            unfinished += self.input.memory();
        } else {
            flowing += self.input.memory();
        }
        self.account.set_parts(flowing, unfinished);
    }

    /// The memory of the requests that are on their way to the leader, and of their answers, at
    /// either node.
    fn forwarding_memory(&self) -> usize {
        let remote = self
            .remote
            .as_ref()
            .map_or(0, |remote| remote.memory(self.can_read()));
        self.forwarding.memory(!self.output.is_full()) + remote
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
        matches!(refusal, Some((RefusingLimit::ClientMemory, _)))
    }

    /// Writes an error for a dropped client. False if it would be taken for the reply to a command
    /// that may have run.
    pub(super) fn explain_drop(&mut self) -> bool {
        let is_answered = self.output.is_empty()
            && self.blocked.is_none()
            && self.forwarding.is_empty()
            && !self.is_closing;
        if is_answered {
            self.reject(None, DROPPED);
        }
        is_answered
    }

    /// Whether all commands that are complete have their replies.
    pub(super) fn is_idle(&self) -> bool {
        self.blocked.is_none()
            && self.forwarding.is_empty()
            && (self.is_closing || self.disconnect.is_overdue() || !self.input.may_be_complete())
    }

    /// Whether the idle timeout applies.
    pub(super) fn may_time_out(&self) -> bool {
        self.is_idle() && self.remote.is_none() && self.client.subscriptions.is_empty()
    }

    fn is_waiting(&self) -> bool {
        matches!(self.blocked, Some(BlockingCommand::Wait(..))) || self.forwarding.may_wait()
    }

    /// Whether the connection reads more input. During a wait it has to, or the client's disconnect
    /// would not be seen.
    pub(super) fn can_read(&self) -> bool {
        !self.must_yield && (self.input.can_read(self.client.authenticated) || self.is_waiting())
    }

    /// Ends a wait for another client, if this one has gone, or has sent too much meanwhile, or the
    /// server shuts down. A client that has gone may have sent its commands again elsewhere, so
    /// those that were put off do not run.
    pub(super) fn check_wait(&mut self, is_reading: bool) {
        if !is_reading {
            self.forwarding.end_input();
            if self.is_waiting() || self.awaits_scheduler || self.forwarding.is_retrying() {
                self.close();
            }
        } else if self.is_waiting() && self.input.is_overflowing() {
            let why = "closed a connection that has sent too much while it waited: wait on a connection of its own";
            self.report(RefusingLimit::Request, why);
            self.close();
        }
    }

    /// Counts and logs a refusal, with the client's address.
    pub(super) fn report(&self, limit: RefusingLimit, why: impl Display) {
        let from = self.client.profile.addresses()[0];
        self.node
            .stats
            .refusals
            .add(limit, format_args!("{why} (from {from})"));
    }

    /// Ends the connection with an error, since the start of its next command is unknown.
    fn reject(&mut self, limit: Option<RefusingLimit>, error: &str) {
        if let Some(limit) = limit {
            self.report(limit, error);
        }
        self.reply(Tickets::new(), None, |replies| replies.error(error));
        self.is_closing = true;
    }

    fn reject_malformed(&mut self, malformed: ProtocolError) {
        let (limit, advice) = match malformed {
            ProtocolError::Argument { .. } => {
                (RefusingLimit::Argument, "shorten it, or raise max-argument")
            }
            ProtocolError::Command { .. } => (RefusingLimit::Request, "split it"),
            ProtocolError::Line => {
                return self.reject(Some(RefusingLimit::Request), &malformed.to_string());
            }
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
        if let Some(BlockingCommand::Wait(mut waiting, _)) = self.blocked.take() {
            self.end_wait(&mut waiting);
        }
        self.client.share.leave();
        self.forwarding = Forwarding::default();
        self.is_closing = true;
    }

    /// Does all that can be done without the socket.
    pub(super) fn advance(&mut self, context: &mut Context<'_>, is_reading: bool) {
        if self.client.profile.inbox.is_closed() {
            if !self.is_dropped() {
                self.proceed(AfterCommand::Abort, None);
            }
            return;
        }
        loop {
            while !self.is_closing
                && !self.disconnect.is_overdue()
                && !self.output.is_full()
                && !self.forwarding.is_retrying()
                && let Some(delivery) = self.client.profile.inbox.pop()
            {
                self.write_message(delivery);
                self.charge_growth();
            }
            match self
                .output
                .poll_commits(context, is_reading && self.can_forward())
            {
                Ok(()) => {}
                Err(ReplyLoss::Commands(commands)) => self.forwarding.repeat(commands),
                Err(ReplyLoss::Replies) => self.close(),
            }
            self.pause
                .take_if(|pause| pause.as_mut().poll(context).is_ready());
            let has_answers = self.poll_blocked(context) | self.poll_forwarded(context);
            self.poll_scheduler(context);
            let has_run = self.execute();
            if !has_run && !has_answers {
                if self.is_idle() && !self.output.is_held() {
                    self.disconnect.pipelined = 0;
                }
                return;
            }
            self.client
                .report(self.output.replies.is_resp3, self.is_waiting());
        }
    }

    /// A client that can't use its turn for scripts gives it up, since all later ones would wait.
    fn poll_scheduler(&mut self, context: &mut Context<'_>) {
        self.awaits_scheduler = self.client.share.poll_turn(context).is_pending();
        if self.client.share.is_queued()
            && !self.awaits_scheduler
            && !self.must_yield
            && !self.may_execute()
        {
            self.client.share.leave();
        }
    }

    fn write_message(&mut self, delivery: ChannelDelivery) {
        let at = self.output.end();
        self.client
            .subscriptions
            .write(&delivery, &mut self.output.replies);
        self.output.hold_message(at, delivery.tickets);
    }

    fn may_execute(&mut self) -> bool {
        self.awaits_commit &= self.output.is_held();
        self.awaits_answers &= !self.forwarding.is_empty();
        let must_wait = self.blocked.is_some()
            || self.awaits_commit
            || self.must_yield
            || self.pause.is_some()
            || self.awaits_answers
            || self.awaits_scheduler
            || self.forwarding.is_full();
        !must_wait && !self.is_closing && !self.disconnect.is_overdue() && !self.output.is_full()
    }

    /// Runs the commands that are complete. True if there was one, there may be more, or a wait has
    /// begun.
    fn execute(&mut self) -> bool {
        if !self.input.may_be_complete() || !self.may_execute() {
            return false;
        }
        let since = Instant::now();
        let (mut input, mut parser) = self.input.take();
        let mut done = 0;
        let mut unheld = 0;
        self.output.replies.bytes.reserve(256);
        while input.len() - done >= self.input.needed && self.may_execute() {
            match parser.parse(&input[done..], self.input.limits(self.client.authenticated)) {
                Ok(Parsed::Incomplete(needed)) => self.input.needed = needed,
                Ok(Parsed::Command(_)) if parser.skipped > 0 => {
                    debug_assert_eq!(done, 0);
                    self.input.join(&mut input, &mut parser);
                }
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
                    let words: SmallVec<&[u8], 8> =
                        ranges.map(|range| &command[range.clone()]).collect();
                    let progress = self.run(&words, since);
                    unheld += u64::from(progress == CommandProgress::Answered);
                    if progress != CommandProgress::Postponed {
                        self.disconnect.pipelined += 1;
                        done += length;
                        parser.reset();
                    }
                    self.must_yield |= since.elapsed() > TIME_SLICE;
                }
                Err(_) if !self.forwarding.is_empty() => self.awaits_answers = true,
                Err(malformed) => self.reject_malformed(malformed),
            }
        }
        if unheld > 0 {
            self.node.stats.request_time.record(since.elapsed(), unheld);
        }
        if self.is_closing {
            self.input = Input::new(self.node);
        } else if self.input.put_back(input, done, parser) {
            return true;
        }
        done > 0 || self.pause.is_some() || self.client.share.is_queued()
    }

    fn run(&mut self, words: &[&[u8]], since: Instant) -> CommandProgress {
        if self
            .remote
            .as_mut()
            .is_some_and(|remote| remote.take_line(words, &mut self.client))
        {
            return CommandProgress::Taken;
        }
        self.client.is_forwarding = !self.forwarding.is_empty();
        let access = self.node.shards.access();
        if self
            .remote
            .as_mut()
            .is_some_and(|remote| !remote.begin(&access))
        {
            self.refuse_remote();
            return CommandProgress::Taken;
        } else if !self.may_run_in(&access) {
            return CommandProgress::Postponed;
        }
        let is_resp3 = self.output.replies.is_resp3;
        let mut repetition = self
            .writer
            .and_then(|_| Repetition::of(&self.client, is_resp3, words));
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
        self.charge_growth();
        let (tickets, is_congested) = access.finish();
        let progress = match next {
            AfterCommand::Retry | AfterCommand::Pause | AfterCommand::Queue => {
                CommandProgress::Postponed
            }
            _ if has_reply && !self.output.hold(at, tickets, since, repetition.take()) => {
                CommandProgress::Answered
            }
            _ => CommandProgress::Taken,
        };
        self.awaits_commit = is_congested || self.output.keeps_much();
        self.proceed(next, repetition);
        if self.blocked.is_some() {
            let (copies, overhead) = BLOCKED_WORD;
            self.blocked_words = words
                .iter()
                .map(|word| copies * word.len() + overhead)
                .sum();
        }
        progress
    }

    /// Whether this is a client of a group's node itself.
    fn can_forward(&self) -> bool {
        self.remote.is_none() && self.node.router.group().is_some()
    }

    /// Checks what may have changed while the connection waited for the mutex of the shards.
    fn may_run_in(&mut self, access: &KeyspaceAccess<'_>) -> bool {
        if self.can_forward() {
            let writer = access.inspect().next().map(|keyspace| keyspace.writer);
            if writer != self.writer && self.output.is_held() {
                self.awaits_commit = true;
                return false;
            }
            self.writer = writer;
        }
        self.must_yield |= self.node.budget.is_overdrawn();
        !self.must_yield
    }

    fn proceed(&mut self, next: AfterCommand, repetition: Option<Repetition>) {
        self.awaits_scheduler = matches!(next, AfterCommand::Queue);
        if !self.awaits_scheduler {
            self.client.share.leave();
        }
        match next {
            AfterCommand::Continue | AfterCommand::Queue => {}
            AfterCommand::Close => self.is_closing = true,
            AfterCommand::Abort => {
                self.output = ReplyQueue::new(self.node);
                self.close();
            }
            AfterCommand::Wait(waiting) => {
                self.node.stats.waiting.add(1);
                // The time that a forwarded command has already waited counts against its timeout.
                let waited = self
                    .remote
                    .as_ref()
                    .map_or(Duration::ZERO, |remote| remote.waited);
                let timer = waiting
                    .timeout
                    .map(|timeout| Box::pin(sleep(timeout.saturating_sub(waited))));
                self.blocked = Some(BlockingCommand::Wait(waiting, timer));
            }
            AfterCommand::Await(task) | AfterCommand::Publish(task, _) => {
                self.blocked = Some(BlockingCommand::Task(task, repetition.map(Box::new)));
            }
            AfterCommand::Forward(forward) => self.forward(*forward),
            AfterCommand::Retry => self.awaits_answers = true,
            AfterCommand::Pause => self.pause = Some(Box::pin(sleep(RETRY_INTERVAL))),
        }
    }

    fn forward(&mut self, forward: Forward) {
        if !self.can_forward() {
            return self.refuse_remote();
        }
        self.forwarding.push(forward);
        self.send_forwarded();
    }

    fn send_forwarded(&mut self) {
        if let Some(group) = self
            .node
            .router
            .group()
            .filter(|_| !self.output.is_provisional())
        {
            self.forwarding.send(group, &self.client);
        }
    }

    /// Ends the tunnel of another node's client with the empty frame.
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
                self.node.stats.refusals.add(RefusingLimit::Reply, error);
                replies.error(error);
            }
            write_frame_head(&mut replies.bytes[at..], self.client.db, replies.is_resp3);
            remote.note_reply(&replies.bytes[at..]);
        }
        replies.bytes.len() > at
    }

    fn reply(
        &mut self,
        tickets: Tickets,
        repetition: Option<Repetition>,
        write: impl FnOnce(&mut Replies),
    ) {
        let at = self.begin_reply();
        write(&mut self.output.replies);
        self.end_reply(at);
        self.output.hold(at, tickets, Instant::now(), repetition);
        self.charge_growth();
    }

    /// True if an answer has come. While the output is full, the answers stay with the leader.
    fn poll_forwarded(&mut self, context: &mut Context<'_>) -> bool {
        self.send_forwarded();
        let mut has_answers = false;
        while !self.output.is_full()
            && !self.must_yield
            && let Poll::Ready(answered) = self.forwarding.poll(context)
        {
            has_answers = true;
            let Some((command, answer)) = answered else {
                self.close();
                break;
            };
            if !command.may_wait {
                self.node
                    .stats
                    .request_time
                    .record(command.since.elapsed(), 1);
            }
            match answer {
                ForwardOutcome::Reply(frame) => {
                    if command.sequel.is_none() {
                        self.client.db = frame.db;
                        self.output.replies.is_resp3 = frame.is_resp3;
                    }
                    self.output.replies.append(frame.reply);
                }
                ForwardOutcome::Refusal(error) => {
                    let group = self.node.router.group();
                    if group.is_some_and(|group| {
                        self.disconnect.refuses_by_close(
                            group,
                            &self.client,
                            command.is_transaction,
                        )
                    }) {
                        self.close();
                        break;
                    }
                    self.output.replies.error(&error);
                }
            }
            self.output
                .replies
                .append(command.sequel.unwrap_or_default());
            self.charge_growth();
        }
        has_answers
    }

    /// True if the blocked command has ended.
    fn poll_blocked(&mut self, context: &mut Context<'_>) -> bool {
        let served = match &mut self.blocked {
            None => return false,
            // Earlier commands are being retried.
            Some(_) if !self.forwarding.is_empty() => return false,
            Some(BlockingCommand::Task(task, repetition)) => {
                let Poll::Ready((reply, tickets)) = task.as_mut().poll(context) else {
                    return false;
                };
                let repetition = repetition.take().map(|boxed| *boxed);
                self.blocked = None;
                self.reply(tickets, repetition, |replies| replies.append(reply.bytes));
                return true;
            }
            Some(BlockingCommand::Wait(waiting, timer)) => {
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
        let Some(BlockingCommand::Wait(mut waiting, _)) = self.blocked.take() else {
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
                None => self.reply(Tickets::new(), None, |replies| replies.error(CLOSED)),
            },
        }
        true
    }

    /// Leaves the queue. Returns the outcome, which may be a grant that has just come, or `None` if
    /// the keyspace has closed.
    fn end_wait(&self, waiting: &mut WaitingClient) -> Option<ServedWait> {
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
        served.or(refusal.map(|refusal| ServedWait {
            outcome: Err(refusal),
            ticket,
        }))
    }

    fn answer_wait(&mut self, waiting: &WaitingClient, served: ServedWait) {
        let is_resp3 = self.output.replies.is_resp3;
        let rest = self
            .can_forward()
            .then(|| forward_wait(&self.client, is_resp3, waiting));
        self.reply(
            served.ticket.into_iter().collect(),
            rest.map(Repetition::Forward),
            |replies| match served.outcome {
                Ok(grant) => grant.write(replies),
                Err(LockError::Held) if waiting.is_for_item => replies.nil_array(),
                Err(LockError::Held) => replies.nil(),
                Err(error) => replies.error(error.reply()),
            },
        );
    }

    /// The keyspace has closed. In a group, the client goes on waiting at the next leader.
    fn wait_elsewhere(&mut self, waiting: &WaitingClient) {
        if self.node.router.group().is_none() {
            return self.reply(Tickets::new(), None, |replies| replies.error(CLOSED));
        }
        self.forward(forward_wait(
            &self.client,
            self.output.replies.is_resp3,
            waiting,
        ));
    }
}

impl Drop for ConnectionState<'_> {
    fn drop(&mut self) {
        self.node.clients.remove(self.client.profile.id);
        self.client.profile.inbox.discard();
        if let Some((limit, why)) = self.client.profile.inbox.refusal.get() {
            self.report(*limit, why);
        }
        self.close();
    }
}
