//! One life of a server's process: its node, its replicas, and the queue before them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, Waker};

use tenure::ManualClock;
use tenure::node::{LogReplica, NextProposal, Node, Proposal};

use super::tasks::Woken;
use super::{Millis, Setting};

/// A request of that client, or a reply to it.
pub(super) struct Message {
    pub(super) client: usize,
    pub(super) bytes: Vec<u8>,
}

pub(super) struct Server {
    pub(super) node: Node,
    pub(super) replicas: Vec<LogReplica>,
    pub(super) queue: VecDeque<Message>,
    pub(super) replies: Receiver<Message>,
    /// Until then it does nothing, and its queue fills.
    pub(super) stalled_until: Millis,
    /// Until then its messages are lost.
    pub(super) down_until: Millis,
    /// The number of entries that it has applied, of all logs.
    applied: usize,
    /// When the first message of the queue will be done.
    busy_until: Option<Millis>,
    reply_to: Sender<Message>,
    proposers: Vec<(NextProposal, Waker)>,
    woken: Woken,
}

impl Server {
    pub(super) fn new(setting: &Setting, clock: &ManualClock) -> Self {
        let mut node = setting.node(clock);
        if setting.grants_before_durable {
            node = node.grant_before_durable();
        }
        let node = node.build().unwrap();
        let replicas: Vec<_> = (0..setting.logs())
            .map(|log| LogReplica::new(&node, log as u64, setting.span(log)).unwrap())
            .collect();
        let woken = Woken::default();
        let proposers = (0..replicas.len())
            .map(|log| (replicas[log].next_proposal(), woken.add(log)))
            .collect();
        let (reply_to, replies) = channel();
        Self {
            node,
            replicas,
            queue: VecDeque::new(),
            replies,
            stalled_until: 0,
            down_until: 0,
            applied: 0,
            busy_until: None,
            reply_to,
            proposers,
            woken,
        }
    }

    pub(super) fn runs(&self, now: Millis) -> bool {
        now >= self.stalled_until.max(self.down_until)
    }

    pub(super) fn apply(&mut self, committed: &[Proposal]) {
        for entry in &committed[self.applied..] {
            let replica = &self.replicas[entry.log() as usize];
            replica.apply(replica.applied() + 1, entry.bytes()).unwrap();
        }
        self.applied = committed.len();
    }

    /// Passes the node each message whose time of service is over.
    pub(super) fn serve(&mut self, setting: &Setting, now: Millis) {
        while let Some(message) = self.queue.front()
            && *self
                .busy_until
                .get_or_insert(now + setting.time_for(message.bytes.len()))
                <= now
        {
            self.busy_until = None;
            let Message { client, bytes } = self.queue.pop_front().unwrap();
            let reply_to = self.reply_to.clone();
            let reply = move |bytes| _ = reply_to.send(Message { client, bytes });
            if !setting.polls {
                self.node.receive_with(&bytes, reply).unwrap();
            } else if let Some(answer) = self.node.receive(&bytes).unwrap() {
                reply(answer);
            }
        }
    }

    pub(super) fn proposals(&mut self) -> Vec<Proposal> {
        let mut proposals = vec![];
        while let Some(log) = self.woken.pop() {
            let (next, waker) = &mut self.proposers[log];
            let mut context = Context::from_waker(waker);
            while let Poll::Ready(proposal) = Pin::new(&mut *next).poll(&mut context) {
                proposals.push(proposal);
                *next = self.replicas[log].next_proposal();
            }
        }
        proposals
    }
}
