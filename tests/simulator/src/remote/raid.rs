//! Wounds by a deposed leader, which the true one never hears of.
//!
//! While two nodes take themselves for the leader of a position, a new coordinator asks one of them
//! for a lock, as the oldest transaction. It aborts soon after, and is gone. Its two messages pass
//! by the network: a late copy could explain any wound, and so would hide the false ones.

use std::sync::mpsc;
use std::task::Waker;

use tenure::node::Forwarded;
use tenure::{Mode, Prevention};

use super::checker::GuardEvent;
use super::holders::{Holder, Kind, Target, Tick};
use super::plan::duration;
use super::server::{CALL_TIMEOUT, Server, bounds};
use super::{Log, World};
use tenure_test_support::task::poll_with;

/// The ticks from a request to its abort, and from one raid to the next.
const LENGTH: Tick = 3;
const PAUSE: Tick = 15;

pub(super) struct Raid {
    began: Tick,
    owner: u64,
    leader: usize,
    abort: Vec<Forwarded>,
}

impl<L: Log> World<L> {
    pub(super) fn raid(&mut self) {
        let now = self.shared.now();
        self.raid.take_if(|raid| now >= raid.began + PAUSE);
        match &self.raid {
            Some(raid) if now == raid.began + LENGTH => {
                self.hand_to(raid.leader, &raid.abort);
                let event = GuardEvent::StoppedAsking { last_copy: now };
                (self.shared.checker.borrow_mut()).enter(raid.owner, event, now);
            }
            Some(_) => {}
            None => self.raid = self.begin_raid(),
        }
    }

    fn hand_to(&self, leader: usize, requests: &[Forwarded]) {
        let node = &self.hosts[leader].server.node;
        for request in requests {
            node.receive_with(request.bytes(), drop).unwrap();
        }
    }

    fn begin_raid(&mut self) -> Option<Raid> {
        let (setting, now) = (self.setting, self.shared.now());
        let wounds = setting.prevention == Some(Prevention::WoundWait);
        (wounds && !self.shared.is_calm.get()).then_some(())?;
        let target = self.new_client().choose_target(true);
        let leaders = self.leaders_of(setting.positions_of(target).start);
        (leaders.len() > 1).then_some(())?;
        let leader = self.rng.choice(leaders).filter(|&at| self.is_running(at))?;
        let owner = self.shared.next_serial();
        let (kind, mode, age) = (Kind::Transaction, Mode::Exclusive, 0);
        let mut checker = self.shared.checker.borrow_mut();
        checker.mention(now, format!("{owner} raids {target:?} on node {leader}"));
        checker.admit(Holder { kind, owner, age });
        for account in target.accounts() {
            let step = 0;
            checker.enter(
                owner,
                GuardEvent::Asked {
                    account,
                    mode,
                    step,
                },
                now,
            );
        }
        let server = Server::start(setting, true, now, &mut self.rng);
        let (transport, sent) = mpsc::channel();
        (server.node).forward_with(duration(CALL_TIMEOUT), move |call| _ = transport.send(call));
        let mut attempt = Box::pin(async {
            let transaction = server.node.transaction(owner, duration(setting.ttl));
            let mut transaction = transaction.with_age(age);
            match target {
                Target::Row(row) => transaction.lock(&server.rows[row], mode).await,
                Target::Range(first, end) => {
                    (transaction.lock_byte_range(&server.index, bounds(first, end), mode)).await
                }
            }
        });
        assert!(poll_with(&mut attempt, Waker::noop()).is_pending());
        self.hand_to(leader, &sent.try_iter().collect::<Vec<_>>());
        drop(attempt);
        server.wake(now + LENGTH);
        let abort = sent.try_iter().collect();
        server.node.stop_forwarding();
        Some(Raid {
            began: now,
            owner,
            leader,
            abort,
        })
    }
}
