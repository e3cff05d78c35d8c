//! One process: a node, its replicas of all logs, and the requests that it works on.

use std::future::Future;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::mpsc::{self, Receiver, Sender};
use std::task::Waker;

use fastrand::Rng;
use tenure::node::{Forwarded, LogReplica};
use tenure::{HashSeed, ManualClock, Node};

use super::ambush::OpenCall;
use super::client::Shared;
use super::log::Log;
use super::member::Member;
use super::network::Message;
use super::plan::{Setting, TICK, duration};
use super::server::Server;
use super::wire::{Answer, POSITIONS, Reply, Request, Tick};
use tenure_test_support::setup::on;
use tenure_test_support::task::{Task, poll_with};

/// A guard waits so many ticks for a forwarded call.
const CALL_TIMEOUT: Tick = 20;

struct Handler {
    number: u64,
    began: Tick,
    expires: Tick,
    task: Task<Pin<Box<dyn Future<Output = Answer>>>>,
    /// The number of its wakes at its last poll.
    seen: Option<usize>,
}

pub(super) struct Host {
    at: usize,
    setting: Setting,
    handlers: Vec<Handler>,
    /// Its own callers.
    pub(super) guards: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    /// By group.
    pub(super) members: Vec<Member>,
    pub(super) server: Rc<Server>,
    clock: ManualClock,
    forwarded: Receiver<Forwarded>,
    /// Those to other nodes' calls.
    pub(super) answers: (Sender<Message>, Receiver<Message>),
}

impl Host {
    pub(super) fn start(setting: Setting, at: usize, now: Tick, rng: &mut Rng) -> Self {
        let clock = ManualClock::new();
        clock.advance(duration(rng.u64(..1_000_000)));
        let mut locks = on(&clock)
            .tick(TICK)
            .hash_seed(HashSeed::new(setting.seed.into()));
        if let Some(prevention) = setting.prevention {
            locks = locks.deadlock_prevention(prevention);
        }
        let mut node = Node::builder("bank", setting.routing).locks(locks);
        if setting.coordinates(at) {
            node = node.coordinating();
        }
        let node = node.build().unwrap();
        let (transport, forwarded) = mpsc::channel();
        if setting.forwards || setting.coordinates(at) {
            node.forward_with(duration(CALL_TIMEOUT), move |call| _ = transport.send(call));
        }
        let member = |group: usize| {
            let share =
                group * POSITIONS / setting.groups..(group + 1) * POSITIONS / setting.groups;
            let replica = LogReplica::builder(&node, group as u64)
                .shards([setting.span(&share)])
                .patience(duration(setting.timeout))
                .delta_format(setting.format);
            Member::new(at, replica.build().unwrap())
        };
        let members = (0..setting.groups)
            .filter(|_| at < setting.nodes)
            .map(member)
            .collect();
        let server = Server::new(setting, node);
        server.now.set(now);
        Self {
            at,
            setting,
            handlers: vec![],
            guards: vec![],
            answers: mpsc::channel(),
            members,
            server: Rc::new(server),
            clock,
            forwarded,
        }
    }

    /// Sets the clock after a tick or a pause, and cancels the requests that have expired.
    pub(super) fn wake(&mut self, now: Tick) {
        self.clock
            .advance(duration(now - self.server.now.replace(now)));
        self.server.node.advance();
        self.handlers.retain(|handler| handler.expires > now);
    }

    pub(super) fn receive(&mut self, request: Request) {
        let server = Rc::clone(&self.server);
        self.handlers.push(Handler {
            number: request.number,
            began: server.now.get(),
            expires: request.expires,
            task: Task::new(Box::pin(async move {
                server.answer(request.holder, &request.call).await
            })),
            seen: None,
        });
    }

    /// Takes a forwarded call, or its answer.
    pub(super) fn receive_bytes(&self, sender: usize, bytes: &[u8], tag: Option<u64>) {
        let from = self.at;
        let answers = self.answers.0.clone();
        let reply = move |bytes| {
            _ = answers.send(Message::Forwarded {
                from,
                to: sender,
                bytes,
                tag,
            });
        };
        self.server.node.receive_with(bytes, reply).unwrap();
    }

    /// Polls its own callers. Returns the node's requests so far, and for some the call that has
    /// sent them.
    pub(super) fn poll_guards(&mut self, shared: &Shared) -> Vec<(Forwarded, Weak<OpenCall>)> {
        let mut requests: Vec<_> = self.new_requests().collect();
        for mut caller in std::mem::take(&mut self.guards) {
            let before = requests.len();
            shared.polled.take();
            if poll_with(&mut caller, Waker::noop()).is_pending() {
                self.guards.push(caller);
            }
            requests.extend(self.new_requests());
            // An earlier one may be the rollback before that call.
            if let Some((_, call)) = requests[before..].last_mut() {
                *call = shared.polled.take();
            }
        }
        requests
    }

    pub(super) fn new_requests(&self) -> impl Iterator<Item = (Forwarded, Weak<OpenCall>)> {
        self.forwarded
            .try_iter()
            .map(|request| (request, Weak::new()))
    }

    /// Polls the new handlers, and some of those that were woken.
    pub(super) fn serve(&mut self, rng: &mut Rng) -> Vec<Reply> {
        let mut replies = vec![];
        self.handlers.retain_mut(|handler| {
            let wakes = handler.task.wakes();
            if handler
                .seen
                .is_some_and(|seen| seen == wakes || rng.u8(..100) < self.setting.sloth)
            {
                return true;
            }
            handler.seen = Some(wakes);
            let Some(answer) = handler.task.poll() else {
                return true;
            };
            replies.push(Reply {
                number: handler.number,
                node: self.at,
                began: handler.began,
                sent: self.server.now.get(),
                named: self.server.named_in(&answer),
                answer,
            });
            false
        });
        replies
    }

    /// Whether it leads each log.
    pub(super) fn leads(&self) -> Vec<bool> {
        self.members
            .iter()
            .map(|member| member.replica.is_leader())
            .collect()
    }

    /// Applies what has committed, and proposes what is new.
    pub(super) fn replicate(&mut self, logs: &mut [impl Log], rng: &mut Rng) {
        let leads = self.leads();
        for (member, log) in self.members.iter_mut().zip(&mut *logs) {
            member.follow(log);
            member.transfer_if_ready(log);
        }
        for member in &self.members {
            if rng.u8(..100) >= self.setting.sloth / 2 {
                member.propose(logs);
            }
        }
        if self.leads() != leads {
            self.server.generation.set(self.server.generation.get() + 1);
        }
    }
}

impl Drop for Host {
    /// The messages of a process that is killed reach no other node.
    fn drop(&mut self) {
        self.server.node.stop_forwarding();
    }
}
