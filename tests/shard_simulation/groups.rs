//! Clients that hold keys of several shards together: sessions, transactions and `acquire_all`.

use std::time::Duration;

use tenure::{AcquireError, FencingToken, Key, Mode, MultiLease, Session, Timestamp, Transaction};

use crate::layout::{KEYS, Name, with_name};
use crate::oracle::{Lease, Window};
use crate::world::{World, ms};

/// The most groups at once.
const GROUPS: usize = 4;

pub(crate) struct Group<'n> {
    pub(crate) at: usize,
    owner: u64,
    ttl: u64,
    /// The leases that the client relies on this group for.
    members: Vec<(usize, FencingToken)>,
    /// The deadline that it has asked for last.
    wanted: u64,
    handle: Handle<'n>,
}

enum Handle<'n> {
    Session(Session<'n>),
    Transaction(Box<Transaction<'n>>),
    All(MultiLease<'n>),
}

/// The state of the members of a group on its node, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// All are live and served, so calls have to succeed.
    Intact,
    /// The same, but one has moved away and back. Calls may succeed.
    Returned,
    /// One is over, transferred or not served.
    Broken,
}

impl<'n> World<'n> {
    pub(crate) fn group_step(&mut self) {
        let Some(number) = self.rng.choice(self.groups.keys().copied()) else {
            return self.begin_group();
        };
        match self.rng.u32(..12) {
            0..2 if self.groups.len() < GROUPS => self.begin_group(),
            0..3 => self.end_group(number),
            3..7 => self.keep_alive(number),
            _ => self.add_member(number),
        }
    }

    /// Mostly one that the node serves.
    fn key_for(&mut self, at: usize) -> usize {
        let served: Vec<_> = (0..KEYS)
            .filter(|&key| self.servers[at].book.serves(key))
            .collect();
        let any = self.rng.usize(..KEYS);
        self.rng
            .choice(served)
            .filter(|_| !self.one_in(10))
            .unwrap_or(any)
    }

    fn begin_group(&mut self) {
        let key = self.rng.usize(..KEYS);
        let (at, owner, ttl) = (self.node_for(key), self.new_owner(), self.any_ttl());
        let (node, number) = (self.servers[at].node, owner as usize);
        let (handle, members) = match self.rng.u32(..3) {
            0 => (
                node.session(owner, ms(ttl)).ok().map(Handle::Session),
                vec![],
            ),
            1 => (
                Some(Handle::Transaction(Box::new(
                    node.transaction(owner, ms(ttl)),
                ))),
                vec![],
            ),
            _ => self.acquire_all(at, owner, ttl),
        };
        let Some(handle) = handle else {
            return;
        };
        let kind = match handle {
            Handle::Session(_) => "session",
            Handle::Transaction(_) => "transaction",
            Handle::All(_) => "acquire_all",
        };
        self.note(format!("node {at}: {kind} {number} begins, TTL {ttl}"));
        let wanted = self.now + ttl;
        self.groups.insert(
            number,
            Group {
                at,
                owner,
                ttl,
                members,
                wanted,
                handle,
            },
        );
    }

    fn identity(&self, at: usize, key: usize) -> Key {
        with_name!(self.layout.names[key], |it| self.servers[at].node.key(it))
    }

    fn acquire_all(
        &mut self,
        at: usize,
        owner: u64,
        ttl: u64,
    ) -> (Option<Handle<'n>>, Vec<(usize, FencingToken)>) {
        let (node, keys) = (self.servers[at].node, [self.key_for(at), self.key_for(at)]);
        let acquire = match keys.map(|key| &self.layout.names[key]) {
            [Name::Bytes(one), Name::Bytes(other)] => {
                node.acquire_all([one, other], owner, ms(ttl))
            }
            [Name::Number(one), Name::Number(other)] => {
                node.acquire_all([one, other], owner, ms(ttl))
            }
            [Name::InSlot(one), Name::InSlot(other)] => {
                node.acquire_all([one, other], owner, ms(ttl))
            }
            _ => return (None, vec![]),
        };
        for key in keys {
            self.check(at, key);
        }
        let answer = acquire.wait_timeout(Duration::ZERO);
        self.note(format!(
            "node {at}: acquire_all of {keys:?}: {:?}",
            answer.as_ref().err()
        ));
        let mut members = vec![];
        for key in keys {
            let Ok(all) = &answer else {
                self.check(at, key);
                continue;
            };
            let mut lease = Lease::new(owner, Mode::Exclusive, self.times(at), ttl);
            lease.token = all
                .token(self.identity(at, key))
                .expect("it has all its keys");
            lease.group = Some(owner as usize);
            self.check_grant(at, key, &lease);
            members.push((key, lease.token));
        }
        (answer.ok().map(Handle::All), members)
    }

    fn standing(&mut self, group: &Group<'_>, number: usize) -> Standing {
        let mut standing = Standing::Intact;
        for &(key, token) in &group.members {
            self.check(group.at, key);
            let book = &mut self.servers[group.at].book;
            let is_served = book.serves(key);
            standing = standing.max(match book.keys[key].get(token) {
                Some(lease) if !is_served || lease.group != Some(number) => Standing::Broken,
                Some(lease) if lease.has_moved => Standing::Returned,
                Some(_) => Standing::Intact,
                None => Standing::Broken,
            });
        }
        standing
    }

    fn add_member(&mut self, number: usize) {
        let mut group = self
            .groups
            .remove(&number)
            .expect("the caller has chosen it");
        let (at, mode) = (group.at, self.any_mode());
        let own = self
            .rng
            .choice(&group.members)
            .map(|it| it.0)
            .filter(|_| self.one_in(3));
        let key = own.unwrap_or_else(|| self.key_for(at));
        self.check(at, key);
        let is_intact = self.standing(&group, number) == Standing::Intact;
        let mut lease = Lease::new(group.owner, mode, self.times(at), group.ttl);
        let mut before = None;
        let answer = match &mut group.handle {
            Handle::Session(session) => {
                lease.end = Window::new(self.servers[at].time(session.deadline()), group.wanted);
                let acquire = with_name!(self.layout.names[key], |it| session.acquire(it));
                Some(acquire.mode(mode).try_now().map(tenure::Lease::detach))
            }
            Handle::Transaction(transaction) => with_name!(self.layout.names[key], |it| {
                before = transaction.token(it);
                Some(transaction.try_lock(it, mode))
            }),
            Handle::All(_) => None,
        };
        self.note(format!(
            "node {at}, key {key}: group {number} asks for {mode:?}: {answer:?}"
        ));
        match (answer, before) {
            (Some(Ok(token)), None) => {
                (lease.token, lease.group, lease.wanted) = (token, Some(number), lease.end.latest);
                self.check_room(at, key);
                self.check_grant(at, key, &lease);
                group.members.push((key, token));
            }
            (Some(Ok(token)), Some(old)) if token != old => {
                self.check_upgrade(at, key, (old, token), mode, group.ttl);
                group.members.retain(|it| it.0 != key);
                group.members.push((key, token));
            }
            (Some(Ok(token)), Some(_)) => {
                // Also in a frozen shard: nothing is granted, and the lock is still in force.
                let lease = self.servers[at].book.keys[key].get(token);
                assert!(
                    lease.is_some_and(|it| self.now < it.end.latest),
                    "I4: locked again"
                );
            }
            (Some(Err(AcquireError::SessionOver)), _) => {
                assert!(lease.end.earliest <= self.now, "I3");
            }
            (
                Some(Err(
                    AcquireError::Lapsed { .. }
                    | AcquireError::Moved { .. }
                    | AcquireError::NotServed { .. },
                )),
                _,
            ) if !is_intact => {}
            // No call, or an upgrade that has to wait.
            (None, _) | (Some(Err(_)), Some(_)) => {}
            (Some(Err(error)), None) => self.check_refusal(at, key, mode, &error),
        }
        self.check(at, key);
        self.groups.insert(number, group);
    }

    /// The leases that a group acts on, with their keys. A lease that has moved is in no session any more.
    fn leases_of(
        &mut self,
        at: usize,
        number: usize,
        is_transaction: bool,
    ) -> impl Iterator<Item = (usize, &mut Lease)> {
        let keys = self.servers[at].book.keys.iter_mut().enumerate();
        let leases = keys.flat_map(|(key, state)| state.leases.iter_mut().map(move |it| (key, it)));
        leases.filter(move |it| it.1.group == Some(number) && (is_transaction || !it.1.has_moved))
    }

    fn keep_alive(&mut self, number: usize) {
        let mut group = self
            .groups
            .remove(&number)
            .expect("the caller has chosen it");
        let (at, standing) = (group.at, self.standing(&group, number));
        let ((now, term), wanted) = (self.times(at), self.now + group.ttl);
        let words = |error: &dyn std::fmt::Debug| format!("{error:?}");
        let (event, answer): (_, Result<Option<Timestamp>, _>) = match &group.handle {
            Handle::Session(it) => (
                "session kept alive",
                it.keep_alive().map(Some).map_err(|it| words(&it)),
            ),
            Handle::Transaction(it) => (
                "transaction kept alive",
                it.keep_alive().map_err(|it| words(&it)),
            ),
            Handle::All(it) => (
                "acquire_all kept alive",
                it.renew(ms(group.ttl)).map(Some).map_err(|it| words(&it)),
            ),
        };
        self.note(format!(
            "node {at}: group {number} is kept alive: {answer:?}"
        ));
        // Also after an error, some of the leases may have been renewed.
        group.wanted = wanted;
        let is_transaction = matches!(group.handle, Handle::Transaction(_));
        self.leases_of(at, number, is_transaction)
            .for_each(|(_, it)| it.end.latest = it.end.latest.max(wanted));
        match answer {
            Ok(None) => assert!(group.members.is_empty()),
            Ok(Some(deadline)) => {
                let deadline = self.servers[at].time(deadline);
                assert!(
                    deadline >= wanted.min(term),
                    "I5: kept alive until {deadline}"
                );
                let is_session = matches!(group.handle, Handle::Session(_));
                assert!(
                    standing != Standing::Broken || is_session,
                    "I5: kept alive without one of its leases"
                );
                for &(key, token) in &group.members {
                    if self.is_member_somewhere(&group, key, token) {
                        self.promise(at, key, token, deadline);
                    }
                }
                self.count(event);
            }
            Err(error) => {
                let may_be_over = group.members.is_empty() || now >= term;
                let has_left = error.contains("NotServed") || error.contains("Moved");
                assert!(standing != Standing::Intact || may_be_over, "I3: {error}");
                if has_left {
                    self.count("group told of a move");
                    self.take_moved(&mut group);
                }
            }
        }
        self.groups.insert(number, group);
    }

    /// False for a lease that has been transferred to another owner.
    fn is_member_somewhere(&mut self, group: &Group<'_>, key: usize, token: FencingToken) -> bool {
        let mut copies = self
            .servers
            .iter_mut()
            .filter_map(|it| it.book.keys[key].get(token))
            .peekable();
        copies.peek().is_some() && copies.all(|it| it.owner == group.owner)
    }

    /// The client goes on by token with the leases that have left its session.
    fn take_moved(&mut self, group: &mut Group<'_>) {
        if let Handle::Session(session) = &group.handle {
            let moved = session.take_moved();
            self.note(format!("  moved: {moved:?}"));
            group
                .members
                .retain(|&(key, token)| !moved.contains(&(self.identity(group.at, key), token)));
        }
    }

    pub(crate) fn end_group(&mut self, number: usize) {
        let group = self
            .groups
            .remove(&number)
            .expect("the caller has chosen it");
        let (at, standing) = (group.at, self.standing(&group, number));
        let is_transaction = matches!(group.handle, Handle::Transaction(_));
        let (is_ok, is_session) = match group.handle {
            Handle::Session(session) => (session.close().is_ok(), true),
            Handle::Transaction(transaction) => {
                let is_ok = transaction.commit().is_ok();
                if is_ok && !group.members.is_empty() {
                    self.count("commit");
                }
                (is_ok, false)
            }
            Handle::All(all) => (all.release().is_ok(), false),
        };
        self.note(format!("node {at}: group {number} ends: {is_ok}"));
        assert!(
            is_ok || standing != Standing::Intact || group.members.is_empty(),
            "I3: an intact group was over"
        );
        assert!(
            !is_ok || standing != Standing::Broken || is_session,
            "I4: a group ends well without one of its leases"
        );
        let leases = self
            .leases_of(at, number, is_transaction)
            .map(|(key, it)| (key, it.token, it.has_moved));
        for (key, token, has_moved) in leases.collect::<Vec<_>>() {
            let book = &mut self.servers[at].book;
            if book.serves(key) && (is_ok || !has_moved) {
                book.keys[key].release(token);
            } else if let Some(lease) = book.keys[key].get(token) {
                lease.may_vanish = true;
            }
        }
        for &(key, _) in &group.members {
            self.check(at, key);
        }
    }
}
