//! One process: a node, its replicas of all logs, and the requests that it works on.

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::mpsc::{self, Receiver};

use fastrand::Rng;
use tenure::node::Forwarded;
use tenure::{HashSeed, ManualClock, Node};

use super::log::Log;
use super::member::{Entry, Member};
use super::plan::{Setting, TICK, duration};
use super::server::Server;
use super::wire::{Answer, Reply, Request, Tick};
use crate::setup::on;
use crate::task::Task;

/// A guard waits so many ticks for a forwarded call.
const PATIENCE: Tick = 20;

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
    /// By group.
    pub(super) members: Vec<Member>,
    pub(super) server: Rc<Server>,
    clock: ManualClock,
    pub(super) forwarded: Receiver<Forwarded>,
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
        let node = Node::builder("bank", setting.routing)
            .locks(locks)
            .build()
            .unwrap();
        let (courier, forwarded) = mpsc::channel();
        if setting.forwards {
            node.forward_with(duration(PATIENCE), move |call| _ = courier.send(call));
        }
        let members = (0..setting.groups).map(|group| Member::new(setting, group, at, &node));
        let members = members.collect();
        let server = Server::new(setting, node);
        server.now.set(now);
        Self {
            at,
            setting,
            handlers: vec![],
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

    /// The term of each log that it leads.
    pub(super) fn terms(&self) -> Vec<Option<u64>> {
        let term = |member: &Member| Some(member.lead.as_ref()?.term);
        self.members.iter().map(term).collect()
    }

    /// Applies what has committed, and proposes what is new.
    pub(super) fn replicate(&mut self, logs: &mut [impl Log], rng: &mut Rng) {
        let server = &self.server;
        let now = server.now.get();
        let terms = self.terms();
        for (member, log) in self.members.iter_mut().zip(&mut *logs) {
            member.follow(log);
        }
        for (member, log) in self.members.iter_mut().zip(&mut *logs) {
            member.work(log, now, rng.u8(..100) >= self.setting.sloth / 2);
            if let Some(lead) = member.lead.as_ref().filter(|_| server.asked.get() == now) {
                member.propose(
                    log,
                    &Entry::Barrier {
                        term: lead.term,
                        tick: now,
                    },
                );
            }
        }
        for (member, log) in self.members.iter().zip(logs) {
            for other in &self.members {
                member.carry_moves(other, log, now);
            }
        }
        if self.terms() != terms {
            server.generation.set(server.generation.get() + 1);
        }
        let leads = self
            .members
            .iter()
            .filter_map(|member| member.lead.as_ref());
        server
            .confirmed
            .set(leads.map(|lead| lead.confirmed).min().unwrap_or(0));
    }
}

impl Drop for Host {
    /// The messages of a process that is killed reach no other node.
    fn drop(&mut self) {
        self.server.node.stop_forwarding();
    }
}
