//! One process: a node, its replicas of all logs, and its callers.

use std::future::Future;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::mpsc::{self, Receiver, Sender};
use std::task::Waker;

use fastrand::Rng;
use tenure::node::{Forwarded, LogReplica};

use super::ambush::OpenCall;
use super::client::Shared;
use super::holders::{POSITIONS, Tick};
use super::log::Log;
use super::member::Member;
use super::network::Message;
use super::plan::{Setting, duration};
use super::server::{CALL_TIMEOUT, Server};
use tenure_test_support::task::poll_with;

pub(super) struct Host {
    at: usize,
    setting: Setting,
    /// Its own callers.
    pub(super) guards: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    /// By group.
    pub(super) members: Vec<Member>,
    pub(super) server: Rc<Server>,
    forwarded: Receiver<Forwarded>,
    /// Those to other nodes' calls.
    pub(super) answers: (Sender<Message>, Receiver<Message>),
}

impl Host {
    pub(super) fn start(setting: Setting, at: usize, now: Tick, rng: &mut Rng) -> Self {
        let server = Server::start(setting, setting.has_callers(at), now, rng);
        let node = &server.node;
        let (transport, forwarded) = mpsc::channel();
        if setting.has_callers(at) {
            node.forward_with(duration(CALL_TIMEOUT), move |call| _ = transport.send(call));
        }
        let member = |group: usize| {
            let share =
                group * POSITIONS / setting.groups..(group + 1) * POSITIONS / setting.groups;
            let replica = LogReplica::builder(node, group as u64)
                .shards([setting.span(&share)])
                .patience(duration(setting.timeout));
            Member::new(at, replica.build().unwrap())
        };
        let members = (0..setting.groups)
            .filter(|_| at < setting.nodes)
            .map(member)
            .collect();
        Self {
            at,
            setting,
            guards: vec![],
            answers: mpsc::channel(),
            members,
            server: Rc::new(server),
            forwarded,
        }
    }

    /// Takes a coordinator's request, or its answer.
    pub(super) fn receive_bytes(&self, sender: usize, bytes: &[u8], tag: Option<u64>) {
        let from = self.at;
        let answers = self.answers.0.clone();
        let reply = move |bytes| {
            _ = answers.send(Message {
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

    /// Whether it leads each log.
    pub(super) fn leads(&self) -> Vec<bool> {
        self.members
            .iter()
            .map(|member| member.replica.is_leader())
            .collect()
    }

    /// Applies what has committed, and proposes what is new.
    pub(super) fn replicate(&mut self, logs: &mut [impl Log], rng: &mut Rng) {
        for (member, log) in self.members.iter_mut().zip(&mut *logs) {
            member.follow(log);
            member.transfer_if_ready(log);
        }
        for member in &self.members {
            if rng.u8(..100) >= self.setting.sloth {
                member.propose(logs);
            }
        }
    }
}

impl Drop for Host {
    /// The messages of a process that is killed reach no other node.
    fn drop(&mut self) {
        self.server.node.stop_forwarding();
    }
}
