//! Callers that hold several locks together: sessions, transactions and `acquire_all`, by guard or
//! by id.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use tenure::{Acquire, HolderId, MultiLease, Session, Transaction};

use super::Subject;
use super::layout::{Target, ttl};
use super::logs::WITNESS;
use super::script::{Begin, Caller, GroupCall, SESSIONS, SET, TRANSACTIONS};
use super::spec::{Group, Kind, Lock, State};
use super::transactions::{Grant, Saved};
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
    Id(HolderId),
}

pub(crate) struct Client {
    /// A lock call that was granted and has not returned.
    pub(crate) untold: Option<Task<Call>>,
    pub(crate) group: u64,
    pub(crate) handle: Handle,
    /// The node of its guard, and an id from before the guard's first lock.
    pub(crate) node: usize,
    pub(crate) since: u64,
    /// All that it has asked for.
    pub(crate) targets: Vec<Target>,
    pub(crate) savepoints: Vec<Saved>,
    pub(crate) grants: Vec<Grant>,
    /// Its calls by id go to the nodes that have granted its locks, not to those that have them
    /// now.
    pub(crate) calls_old_nodes: bool,
    /// It has waited since its last keep-alive, so its node may have renewed its locks.
    pub(crate) has_waited: bool,
    pub(crate) given_up: Option<Target>,
}

impl Client {
    pub(crate) fn id(&self) -> Option<HolderId> {
        match self.handle {
            Handle::Id(id) => Some(id),
            _ => None,
        }
    }
}

/// The answer of several nodes, as their caller has to take it.
pub(crate) fn worst(answers: impl IntoIterator<Item = Answer>) -> Answer {
    answers.into_iter().max().unwrap_or(Answer::Done)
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
        let age = (kind == Kind::Transaction && self.spec.setting.has_ages)
            .then_some(begin.age << 32 | group);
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
            may_fail_prepare: false,
        };
        self.spec.groups.insert(group, state);
        self.clients[at] = Some(Client {
            untold: None,
            group,
            handle,
            node,
            since: group,
            targets: vec![],
            savepoints: vec![],
            grants: vec![],
            calls_old_nodes: begin.age % 2 == 1 && self.spec.setting.forwards,
            has_waited: false,
            given_up: None,
        });
    }

    pub(crate) fn reach_of_group(&self, client: &Client, targets: &[Target]) -> Reach {
        if client.id().is_none() {
            return self.reach(client.node, client.since, targets);
        }
        let may_confirm = targets.iter().all(|&target| self.spec.may_confirm(target));
        let is_served = targets.iter().all(|&target| self.spec.must_confirm(target));
        let has_lapse = self.cluster.has_lapsed(None);
        let has_stayed = self.placed.iter().all(|&placed| placed < client.since);
        Reach {
            must_confirm: is_served && !has_lapse && (self.cluster.is_connected() || has_stayed),
            may_confirm,
        }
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
        // No node may know a session whose records are lost.
        let may_be_unknown = group.kind == Kind::Session && group.may_be_over;
        let must_confirm =
            !may_be_unknown && self.reach_of_group(client, &client.targets).must_confirm;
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
        let handle = if begin.by_id && self.subject != Subject::Manager {
            let id = HolderId::new(self.owner_of(at), group);
            (0..self.cluster.hosts.len()).for_each(|node| {
                drop(
                    self.cluster
                        .node(node)
                        .session_by_id(id, ttl(begin.ttl))
                        .unwrap(),
                );
            });
            Handle::Id(id)
        } else {
            Handle::Session(
                self.cluster.hosts[node]
                    .locks
                    .session(self.owner_of(at), ttl(begin.ttl))
                    .unwrap()
                    .into_owned(),
            )
        };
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
            &Handle::Id(id)
                if group.until > self.spec.now && self.spec.is_served(request.target) =>
            {
                self.cluster
                    .node(node)
                    .session_by_id(id, ttl(group.ttl))
                    .expect("the session is open")
                    .acquire(name)
                    .into_owned()
            }
            _ => return None,
        };
        client.targets.push(request.target);
        Some(acquire)
    }

    /// Calls a session by its id on all nodes. Only those have to know it that serve a key for
    /// which it has asked.
    fn call_session(
        &self,
        at: usize,
        id: HolderId,
        length: u64,
        call: impl Fn(Session<'_>) -> Answer,
    ) -> Answer {
        let client = self.clients[at].as_ref().expect("the slot is in use");
        let answers = (0..self.cluster.hosts.len()).filter_map(|node| {
            let session = self.cluster.node(node).session_by_id(id, ttl(length));
            let answer = session.map_or_else(|error| Answer::of_grant(Err(error)), &call);
            let was_asked = |&target: &Target| self.node_of(target) == node;
            client.targets.iter().any(was_asked).then_some(answer)
        });
        worst(answers)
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
            _ => return self.call_transaction(at, call),
        }
        Some(())
    }

    fn keep_alive(&mut self, at: usize) {
        let (mut is_live, reach) = self.standing(at);
        let client = self.clients[at].as_ref().expect("the slot is in use");
        let (id, node, now) = (
            client.group,
            client.id().is_none().then_some(client.node),
            self.spec.now,
        );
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
            // A node may not know of a loss on another one, and would open the session anew.
            Handle::Id(_) if is_live == Some(false) => return self.finish_group(at, true),
            &Handle::Id(id) if kind == Kind::Session => {
                self.call_session(at, id, length, |session| Answer::of(session.keep_alive()))
            }
            Handle::Id(_) => self.call_parts(at, true, |part, _| part.keep_alive()),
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
        // A part that was forgotten with its expired locks may have begun anew.
        let effect = if node.is_none() && is_live.is_none() {
            Answer::Unconfirmed
        } else {
            answer
        };
        for member in members {
            let asked = node
                .or(Some(self.node_of(member.target)))
                .filter(|_| !has_lapse);
            self.renew(asked, (member.id, None), length, effect);
            let has_left = self.spec.lock(member.id).is_some_and(|lock| lock.has_moved)
                && answer == Answer::Done;
            self.note_if(
                has_left,
                if kind == Kind::Session {
                    "moved session kept alive"
                } else {
                    "moved transaction kept alive"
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
        let Group {
            kind,
            ttl: length,
            until,
            ..
        } = self.spec.groups[&id];
        // A session or a set that is over on its own node releases nothing.
        let releases = kind == Kind::Transaction || until > self.spec.now;
        let by_id = match self.client(at).id() {
            Some(id) if kind == Kind::Session => {
                Some(self.call_session(at, id, length, |session| Answer::of(session.close())))
            }
            Some(_) => Some(self.end_parts(at, asks)),
            None => None,
        };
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
        let now = self.spec.now;
        let must_end = releases && self.spec.setting.forwards && by_id.is_none();
        let answer = match client.handle {
            Handle::Id(_) => {
                by_id.filter(|_| asks && (kind != Kind::Session || is_live != Some(false)))
            }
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
            let has_moved =
                self.spec.locks_of(id).any(|lock| lock.has_moved) && answer == Answer::Done;
            self.note_if(
                has_moved && kind == Kind::Transaction,
                if by_id.is_some() {
                    "commit by id after a move"
                } else {
                    "commit after a move"
                },
            );
        }
        self.spec
            .end(None, |lock| certain.contains(&(lock.id, lock.unit)));
        for lock in self.spec.locks_of(id) {
            (lock.doubt.may_end, lock.doubt.must_end) = (
                true,
                must_end && lock.known_until > now && (lock.doubt.must_end || !lock.doubt.may_end),
            );
        }
        let group = self.spec.group(id);
        (group.has_ended, group.until) = (true, 0);
        self.settle(vec![]);
    }

    /// A node renews the locks of a guard that waits. A coordinator sends heartbeats to all parts.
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
            if client.id().is_some() {
                self.keep_alive(at);
                self.expect_renewals(at);
                continue;
            }
            let has_stayed = self.placed.iter().all(|&placed| placed < client.since)
                && self.standing(at).1.must_confirm;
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
        let by_id = self
            .clients
            .iter()
            .flatten()
            .filter(|client| client.id().is_some())
            .map(|client| client.group);
        let moved = self
            .spec
            .locks
            .iter()
            .filter(|lock| units.contains(&lock.unit))
            .filter_map(|lock| lock.group);
        for id in by_id.chain(moved).collect::<Vec<_>>() {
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
            if client.untold.is_some()
                || is_over && (is_waiting || group.kind == Kind::Session && client.id().is_some())
            {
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
        if let Some(Client {
            handle: Handle::Set(guard),
            ..
        }) = &self.clients[SET]
        {
            let (says, (is_live, reach)) = (guard.is_live(), self.standing(SET));
            self.judge_liveness(says, is_live, reach);
        }
    }

    pub(crate) fn forget_groups_on(&mut self, node: usize) {
        for slot in &mut self.clients {
            if let Some(client) =
                slot.take_if(|client| client.id().is_none() && client.node == node)
            {
                self.spec.group(client.group).has_ended = true;
            }
            if let Some(client) = slot {
                client.calls_old_nodes = false;
            }
        }
    }
}
