//! Callers that hold several locks together: sessions, transactions and `acquire_all`.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use tenure::{Acquire, MultiLease, Prevention, Session, Transaction};

use super::Subject;
use super::layout::{Target, UNITS, ttl};
use super::logs::WITNESS;
use super::script::{Begin, Caller, GroupCall, Operation, SESSIONS, SET, TRANSACTIONS, Terms};
use super::spec::{Group, Kind, Lock, State};
use super::transactions::Saved;
use super::waits::{Answer, Request};
use super::world::{Call, Reach, World};
use tenure_test_support::task::Task;

pub(crate) enum Handle {
    /// A lock that waits borrows it.
    Transaction(Rc<RefCell<Transaction<'static>>>),
    Session(Session<'static>),
    Set(MultiLease<'static>),
    /// An `acquire_all` that has not returned, with a slot for its result.
    Gathering(Rc<Cell<Option<MultiLease<'static>>>>),
}

pub(crate) struct Client {
    /// A lock call that was granted and has not returned.
    pub(crate) untold: Option<Task<Call>>,
    pub(crate) group: u64,
    pub(crate) handle: Handle,
    pub(crate) node: usize,
    /// By unit: its shard has moved or changed its leader since the guard has asked for it.
    pub(crate) has_left: [bool; UNITS],
    /// All that it has asked for.
    pub(crate) targets: Vec<Target>,
    pub(crate) savepoints: Vec<Saved>,
    /// It has waited since its last keep-alive, so its node may have renewed its locks.
    pub(crate) has_waited: bool,
    pub(crate) given_up: Option<Target>,
}

impl World {
    /// Transactions share owners, except where a grant has to be found by its owner.
    pub(crate) fn owner_of(&self, at: usize) -> u64 {
        100 + if TRANSACTIONS.contains(&at) && self.subject != Subject::Faults {
            at % 3
        } else {
            at
        } as u64
    }

    pub(crate) fn client(&mut self, at: usize) -> &mut Client {
        self.clients[at].as_mut().expect("the slot is in use")
    }

    pub(crate) fn add_client(
        &mut self,
        at: usize,
        (group, node): (u64, usize),
        handle: Handle,
        begin: Begin,
    ) {
        let now = self.spec.now;
        let (kind, until) = match at {
            SET => (Kind::Set, now + begin.ttl),
            _ if !TRANSACTIONS.contains(&at) => (Kind::Session, now + begin.ttl),
            _ => (
                Kind::Transaction,
                if begin.max_hold > 0 {
                    now + 1 + begin.max_hold
                } else {
                    0
                },
            ),
        };
        let age = (self.age_of(group, begin)).filter(|_| kind == Kind::Transaction);
        let (owner, ttl) = (self.owner_of(at), begin.ttl);
        let state = Group {
            kind,
            owner,
            ttl,
            age,
            until,
            renewal: 0,
            members: vec![],
            is_prepared: false,
            is_aborted: false,
            has_ended: false,
            may_be_over: false,
            is_detached: false,
        };
        self.spec.groups.insert(group, state);
        self.clients[at] = Some(Client {
            untold: None,
            group,
            handle,
            node,
            has_left: [false; UNITS],
            targets: vec![],
            savepoints: vec![],
            has_waited: false,
            given_up: None,
        });
    }

    pub(crate) fn reach_of_group(&self, client: &Client, targets: &[Target]) -> Reach {
        self.reach(client.node, |unit| !client.has_left[unit], targets)
    }

    /// Whether the group is in force, and how well its caller can learn that.
    pub(crate) fn standing(&self, at: usize) -> (Option<bool>, Reach) {
        let client = self.clients[at].as_ref().expect("the slot is in use");
        let group = &self.spec.groups[&client.group];
        let locks = self
            .spec
            .locks
            .iter()
            .filter(|lock| group.members.iter().any(|member| member.id == lock.id));

        let has_outlasted = group.kind == Kind::Set && group.until <= self.spec.now;
        let is_certain = group.kind == Kind::Session
            || !has_outlasted && locks.clone().all(|lock| self.is_live(Some(lock)).is_some());
        let is_live = if self.spec.is_over(client.group) {
            Some(false)
        } else {
            (is_certain && !group.may_be_over).then_some(true)
        };
        // A lease of a session that may have been released no longer counts.
        let counted: Vec<_> = locks
            .filter(|lock| self.is_live(Some(lock)).is_some())
            .map(|lock| lock.target)
            .collect();
        let must_confirm = self.reach_of_group(client, &client.targets).must_confirm;
        (
            is_live,
            Reach {
                must_confirm,
                ..self.reach_of_group(client, &counted)
            },
        )
    }

    pub(crate) fn open_session(&mut self, at: usize, key: usize, begin: Begin) -> Option<()> {
        let is_healthy = self
            .spec
            .units
            .iter()
            .all(|unit| unit.state != State::Lapsed)
            && !self.cluster.has_lapsed(None);
        (self.clients[at].is_none() && is_healthy).then_some(())?;
        let (group, node) = (self.spec.next_id(), self.node_of(Target::Key(key)));
        let locks = &self.cluster.hosts[node].locks;
        let session = locks.session(self.owner_of(at), ttl(begin.ttl)).unwrap();
        let handle = Handle::Session(session.into_owned());
        self.add_client(at, (group, node), handle, begin);
        Some(())
    }

    pub(crate) fn acquire_in_session(
        &mut self,
        at: usize,
        request: &mut Request,
    ) -> Option<Acquire<'static>> {
        let Target::Key(key) = request.target else {
            return None;
        };
        let (node, name, client) = (
            self.node_of(request.target),
            &self.cluster.layout.names[key],
            self.clients[at].as_mut()?,
        );
        let group = &self.spec.groups[&client.group];
        (request.owner, request.group) = (group.owner, Some(client.group));
        let acquire = match &client.handle {
            Handle::Session(session) if client.node == node => session.acquire(name).into_owned(),
            _ => return None,
        };
        client.targets.push(request.target);
        Some(acquire)
    }

    pub(crate) fn call_group(&mut self, at: usize, call: GroupCall) -> Option<()> {
        self.clients[at].as_ref()?;
        match call {
            GroupCall::Abort => self.abandon(at),
            _ if self.waiters.contains_key(&Caller::Group(at)) => return None,
            GroupCall::KeepAlive if self.spec.setting.has_journals && SESSIONS.contains(&at) => {
                // The comparison after each step notes the keys that have a queue. That would hide
                // a heartbeat without a note.
                let shards = 0..self.cluster.shards.len();
                shards.clone().for_each(|shard| self.rest(shard));
                self.keep_alive(at);
                for shard in shards {
                    self.rest(shard);
                    self.try_takeover(shard, WITNESS);
                }
            }
            GroupCall::KeepAlive => self.keep_alive(at),
            GroupCall::Finish => self.finish_group(at, true),
            GroupCall::Detach => self.detach_group(at)?,
            _ => return self.call_transaction(at, call),
        }
        Some(())
    }

    fn keep_alive(&mut self, at: usize) {
        let (mut is_live, reach) = self.standing(at);
        let client = self.clients[at].as_ref().expect("the slot is in use");
        let (id, node, now) = (client.group, client.node, self.spec.now);
        let Group {
            kind,
            ttl: length,
            members,
            ..
        } = self.spec.groups[&id].clone();
        let answer = match &client.handle {
            Handle::Transaction(guard) => Answer::of(guard.borrow().keep_alive()),
            Handle::Session(guard) => Answer::of(guard.keep_alive()),
            Handle::Set(guard) => Answer::of(guard.renew(ttl(length))),
            Handle::Gathering(_) => return,
        };
        let has_lapse = client
            .targets
            .iter()
            .flat_map(|target| target.units(self.spec.setting.routing))
            .any(|unit| self.cluster.term_end(unit) <= now)
            || self.cluster.has_lapsed(node);
        is_live = is_live.filter(|&is_live| !is_live || kind != Kind::Session || !has_lapse);
        self.judge(answer, is_live, reach);
        self.client(at).has_waited = false;
        for member in members {
            let asked = (!has_lapse).then_some(node);
            let has_left =
                (self.spec.lock(member.id)).is_some_and(|lock| self.spec.has_left(lock, node));
            if !has_left {
                self.renew(asked, (member.id, None), length, answer);
            }
            self.note_if(
                has_left && answer == Answer::Unconfirmed,
                match kind {
                    Kind::Session => "session told of a move",
                    Kind::Transaction => "transaction told of a move",
                    Kind::Set => "set told of a move",
                },
            );
            let is_frozen = self
                .spec
                .lock(member.id)
                .is_some_and(|lock| self.spec.units[lock.unit].state == State::Frozen);
            self.note_if(is_frozen, "heartbeat during a freeze");
            self.note_frozen("heartbeat in a compared freeze", |lock| {
                lock.id == member.id
            });
        }
        // After a heartbeat during a lapse, the deadline of a session is not specified.
        if answer == Answer::Over || kind == Kind::Session && answer != Answer::Done && has_lapse {
            self.abandon(at);
        } else if kind == Kind::Session || kind == Kind::Set && answer == Answer::Done {
            self.spec.group(id).until = now + length;
        }
    }

    /// Gives up the guard of a group, and leaves its locks in place.
    fn detach_group(&mut self, at: usize) -> Option<()> {
        let ((is_live, reach), id) = (self.standing(at), self.client(at).group);
        (self.subject != Subject::Manager && is_live == Some(true) && reach.must_confirm)
            .then_some(())?;
        let group = &self.spec.groups[&id];
        // A wound would end only its locks on one node.
        let may_be_wounded = self.spec.setting.prevention == Some(Prevention::WoundWait)
            && group.kind == Kind::Transaction
            && !group.is_prepared;
        (self.subject != Subject::Moves || !may_be_wounded).then_some(())?;
        match self.clients[at].take()?.handle {
            Handle::Transaction(guard) => {
                _ = Rc::into_inner(guard)?.into_inner().detach();
                self.note("transaction detached");
            }
            handle => self.detached.push(handle),
        }
        let group = self.spec.group(id);
        (group.has_ended, group.is_detached) = (true, true);
        Some(())
    }

    /// Detaches the groups that have asked for a lock in these units, or else aborts them.
    pub(crate) fn detach_groups(&mut self, units: &[usize]) {
        let routing = self.spec.setting.routing;
        for at in 0..=SET {
            let targets = self.clients[at].iter().flat_map(|client| &client.targets);
            let mut asked = targets.flat_map(|target| target.units(routing));
            if asked.any(|unit| units.contains(&unit)) {
                self.apply(Operation::Cancel(Caller::Group(at)));
                self.apply(Operation::Group(at, GroupCall::Detach));
                self.apply(Operation::Group(at, GroupCall::Abort));
            }
        }
    }

    /// The guard of a group on that node releases these locks without a confirmation. Those that
    /// have left live on.
    pub(crate) fn give_up(&mut self, node: usize, which: impl Fn(&Lock) -> bool) {
        for at in 0..self.spec.locks.len() {
            let has_left = self.spec.has_left(&self.spec.locks[at], node);
            let lock = &mut self.spec.locks[at];
            if which(lock) {
                lock.given_up_on = Some(node);
                lock.doubt.may_end |= !has_left;
            }
        }
    }

    /// Drops or aborts the group, and its wait.
    pub(crate) fn abandon(&mut self, at: usize) {
        if self.stop_waiting(Caller::Group(at)).is_some() {
            if let Some(client) = &mut self.clients[at] {
                client.has_waited = false;
            }
            self.settle(vec![]);
        }
        if self.clients[at].is_some() {
            self.finish_group(at, false);
        }
    }

    /// Ends a group: with a call that says whether it was in force, or without an answer.
    pub(crate) fn finish_group(&mut self, at: usize, asks: bool) {
        let (is_live, reach) = self.standing(at);
        self.client(at).untold = None;
        let id = self.client(at).group;
        let Group { kind, until, .. } = self.spec.groups[&id];
        // A session or a set that is over on its own node releases nothing.
        let releases = kind == Kind::Transaction || until > self.spec.now;
        let client = self.clients[at].take().expect("the slot is in use");
        let is_certain =
            |lock: &Lock| releases && self.reach_of_group(&client, &[lock.target]).must_confirm;
        let certain: Vec<_> = self
            .spec
            .locks
            .iter()
            .filter(|lock| {
                lock.group == Some(id) && is_certain(lock) && self.is_live(Some(lock)).is_some()
            })
            .map(|lock| (lock.id, lock.unit))
            .collect();
        let answer = match client.handle {
            _ if !asks => {
                drop(client.handle);
                None
            }
            Handle::Transaction(guard) => {
                Rc::into_inner(guard).map(|guard| Answer::of(guard.into_inner().commit()))
            }
            Handle::Session(guard) => Some(Answer::of(guard.close())),
            Handle::Set(guard) => Some(Answer::of(guard.release())),
            Handle::Gathering(_) => None,
        };
        if let Some(answer) = answer {
            self.judge_release(answer, is_live, reach);
            self.note_frozen("commit in a compared freeze", |lock| {
                kind == Kind::Transaction && lock.group == Some(id)
            });
            let has_left =
                |lock: &Lock| lock.group == Some(id) && self.spec.has_left(lock, client.node);
            let has_left = self.spec.locks.iter().any(has_left);
            self.note_if(has_left && kind == Kind::Transaction, "commit after a move");
        }
        self.spec
            .end(None, |lock| certain.contains(&(lock.id, lock.unit)));
        self.give_up(client.node, |lock| lock.group == Some(id));
        let group = self.spec.group(id);
        (group.has_ended, group.until) = (true, 0);
        self.settle(vec![]);
    }

    /// A node renews the locks of a guard that waits.
    pub(crate) fn keep_waiting_transactions_alive(&mut self) {
        for at in TRANSACTIONS {
            let (true, Some(client)) = (
                self.waiters.contains_key(&Caller::Group(at)),
                &self.clients[at],
            ) else {
                continue;
            };
            let (group, now, is_faulty) =
                (client.group, self.spec.now, self.subject == Subject::Faults);
            let has_stayed = self.standing(at).1.must_confirm;
            let locks = self
                .spec
                .locks_of(group)
                .filter(|lock| (has_stayed || !is_faulty) && !lock.doubt.may_end);
            for lock in locks.filter(|lock| {
                !is_faulty && lock.deadline() > now
                    || lock.deadline() == now + 1 && self.cluster.term_end(lock.unit) == u64::MAX
            }) {
                lock.holds[0].extend(now + 2);
            }
        }
    }

    /// The node may renew the locks of this transaction at any time, until its next keep-alive.
    pub(crate) fn expect_renewals(&mut self, at: usize) {
        let Some(client) = &mut self.clients[at] else {
            return;
        };
        client.has_waited = true;
        let ttl = self.spec.groups[&client.group].ttl;
        self.spec
            .locks_of(client.group)
            .for_each(|lock| lock.doubt.renewal = ttl);
    }

    /// After a slow move or a crash, the parts of a group may have different deadlines, and later
    /// take the latest.
    pub(crate) fn loosen_groups(&mut self, units: &Range<usize>) {
        let moved = self
            .spec
            .locks
            .iter()
            .filter(|lock| units.contains(&lock.unit))
            .filter_map(|lock| lock.group);
        for id in moved.collect::<Vec<_>>() {
            let ttl = self.spec.groups[&id].ttl;
            self.spec.group(id).renewal = ttl;
            self.spec
                .locks_of(id)
                .for_each(|lock| lock.doubt.renewal = ttl);
        }
    }

    /// What callers do by themselves, so that their locks do not depend on when a node renews or
    /// tells them.
    pub(crate) fn react(&mut self) {
        self.gather();
        for at in 0..SET {
            let Some(client) = &self.clients[at] else {
                continue;
            };
            let (group, is_waiting) = (
                &self.spec.groups[&client.group],
                self.waiters.contains_key(&Caller::Group(at)),
            );
            let is_over = self.spec.is_over(client.group);
            if client.untold.is_some() || is_over && is_waiting {
                self.abandon(at);
            } else if group.is_aborted {
                self.finish_group(at, true);
            } else if client.has_waited && !is_waiting {
                self.keep_alive(at);
                self.settle(vec![]);
            }
        }
    }

    pub(crate) fn probe_groups(&mut self) {
        for at in SESSIONS.start..=SET {
            let says = match self.clients[at].as_ref().map(|client| &client.handle) {
                Some(Handle::Set(guard)) => guard.is_live(),
                // It is not specified whether a session is live during a lapse.
                Some(Handle::Session(guard)) if self.spec.setting.terms == Terms::None => {
                    guard.is_live()
                }
                _ => continue,
            };
            let (is_live, reach) = self.standing(at);
            self.judge_liveness(says, is_live, reach);
        }
    }

    pub(crate) fn forget_groups_on(&mut self, node: usize) {
        for slot in &mut self.clients {
            if let Some(client) = slot.take_if(|client| client.node == node) {
                self.spec.group(client.group).has_ended = true;
            }
        }
    }
}
