//! The commands of one client that are on their way to a group's leader, in their order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use super::output::LostCommand;
use crate::server::budget::trim;
use crate::server::command::{ClientContext, Forward};
use crate::server::disconnect::resends;
use crate::server::group::{ForwardOutcome, ForwardedRequest, Forwarder, ServerGroup};

/// The requests, and their bytes, that a client may have sent to the leader.
const MAX_REQUESTS: usize = 256;
const MAX_BYTES: usize = 1 << 20;

/// A command that the leader has not answered.
pub(super) struct Unanswered {
    size: usize,
    pub(super) is_transaction: bool,
    pub(super) may_wait: bool,
    pub(super) since: Instant,
    /// For a command whose batch was lost here: the replies that follow its own.
    pub(super) sequel: Option<Vec<u8>>,
}

#[derive(Default)]
pub(super) struct Forwarding {
    forwarder: Option<Forwarder>,
    sent: VecDeque<Unanswered>,
    unsent: VecDeque<(ForwardedRequest, Unanswered)>,
    /// The bytes of the sent commands, and of all.
    sent_size: usize,
    size: usize,
}

impl Forwarding {
    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty() && self.unsent.is_empty()
    }

    fn first(&self) -> Option<&Unanswered> {
        self.sent
            .front()
            .or(self.unsent.front().map(|(_, first)| first))
    }

    /// Whether the first command may be waiting for another client.
    pub(super) fn may_wait(&self) -> bool {
        self.first().is_some_and(|first| first.may_wait)
    }

    /// Whether it has commands whose batch was lost. The state of the connection is ahead of them.
    pub(super) fn is_retrying(&self) -> bool {
        self.first().is_some_and(|first| first.sequel.is_some())
    }

    /// Whether the client's next command has to wait.
    pub(super) fn is_full(&self) -> bool {
        !self.unsent.is_empty() || self.is_retrying() || !self.can_send()
    }

    fn can_send(&self) -> bool {
        self.sent.back().is_none_or(|last| {
            !last.is_transaction && self.sent.len() < MAX_REQUESTS && self.sent_size < MAX_BYTES
        })
    }

    /// The memory of the requests and their answers. `is_read` if the answers are being taken.
    pub(super) fn memory(&self, is_read: bool) -> usize {
        let is_polled = self.sent.is_empty() || is_read;
        let buffers = self
            .forwarder
            .as_ref()
            .map_or(0, |forwarder| forwarder.memory(is_polled));
        let slots = self.sent.capacity() * size_of::<Unanswered>()
            + self.unsent.len() * size_of::<(ForwardedRequest, Unanswered)>();
        self.size + slots + buffers
    }

    fn admit(
        &mut self,
        forward: Forward,
        sequel: Option<Vec<u8>>,
    ) -> (ForwardedRequest, Unanswered) {
        let mut request = forward.request;
        trim(&mut request.bytes);
        let unanswered = Unanswered {
            size: request.bytes.capacity() + sequel.as_ref().map_or(0, Vec::capacity),
            is_transaction: forward.is_transaction,
            may_wait: request.waits_since.is_some(),
            since: Instant::now(),
            sequel,
        };
        self.size += unanswered.size;
        (request, unanswered)
    }

    pub(super) fn push(&mut self, forward: Forward) {
        let last = self.admit(forward, None);
        self.unsent.push_back(last);
    }

    /// Adds commands that are older than all others.
    pub(super) fn repeat(&mut self, commands: Vec<LostCommand>) {
        debug_assert!(commands.is_empty() || self.sent.is_empty());
        for LostCommand { forward, sequel } in commands.into_iter().rev() {
            let first = self.admit(forward, Some(sequel));
            self.unsent.push_front(first);
        }
    }

    /// Sends the commands, as far as the limits allow.
    pub(super) fn send(&mut self, group: &Arc<ServerGroup>, client: &ClientContext) {
        while self.can_send()
            && let Some((request, unanswered)) = self.unsent.pop_front()
        {
            self.sent_size += unanswered.size;
            if self.sent.is_empty() {
                // Most clients have one command at a time.
                self.sent.reserve_exact(1);
            }
            self.sent.push_back(unanswered);
            let new = || {
                Forwarder::new(
                    Arc::clone(group),
                    client.profile.addresses()[0],
                    resends(client),
                )
            };
            self.forwarder.get_or_insert_with(new).send(request);
        }
    }

    /// Records that the client has closed its connection, or half of it.
    pub(super) fn end_input(&self) {
        if let Some(forwarder) = &self.forwarder {
            forwarder.end_input();
        }
    }

    /// The first command that was sent, with its answer. `None` if its outcome is unknown.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<(Unanswered, ForwardOutcome)>> {
        let Some(forwarder) = self.forwarder.as_mut().filter(|_| !self.sent.is_empty()) else {
            return Poll::Pending;
        };
        let answer = ready!(forwarder.poll(context));
        let first = self.sent.pop_front().expect("it was checked");
        self.sent_size -= first.size;
        self.size -= first.size;
        if self.is_empty() {
            self.sent.shrink_to(1);
            self.unsent.shrink_to(4);
        }
        Poll::Ready(answer.map(|answer| (first, answer)))
    }
}
