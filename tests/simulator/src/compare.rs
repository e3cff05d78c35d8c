//! Compares a subject with the specification, after each operation and each tick.

use std::collections::BTreeSet;
use std::time::Duration;

use tenure::{AcquireError, Checkpoint, FencingToken, Holder, ManualClock, Mode};

use super::Subject;
use super::cluster::builder;
use super::layout::{KEYS, NODES, Target, ticks};
use super::script::{Caller, Terms};
use super::spec::{Delay, Kind, Lock, State};
use super::waits::{Answer, Event, Request};
use super::world::World;
use tenure_test_support::setup::ms;

/// The locks that the nodes list: each with its node.
#[derive(Debug, Default)]
struct Seen(Vec<(usize, Target, Holder)>);

impl World {
    /// Collects what the subject has done, has the specification explain it, and compares the two.
    pub(crate) fn settle(&mut self, mut events: Vec<Event>) {
        if std::mem::take(&mut self.is_behind) {
            self.cluster
                .hosts
                .iter()
                .for_each(|host| _ = host.locks.advance());
        }
        events.extend(self.poll_woken());
        let lost = self.poll_watches();
        let seen = self.observe();
        let late = self.poll_woken();
        assert!(
            late.is_empty(),
            "it took a scan of the locks to wake a waiter (I8)"
        );

        let delays = self.delays_before_releases(&events);
        self.keep_upgraded(&events);
        self.resolve_doubts(&seen);
        for (key, earliest) in delays {
            self.spec.delays[key].earliest = earliest;
        }
        events.extend(self.wounds(&events));
        if !events.is_empty() {
            self.spec.stranded = self.stranded();
            self.note_shortages(&events);
            if self.subject == Subject::Moves && self.spec.may_choose_a_wound() {
                self.comparable.get_or_insert(self.history.len());
            }
            let next = self.spec.explain(&events);
            let (requests, locks) = (&self.spec.requests, &self.spec.locks);
            self.spec = next.unwrap_or_else(|| {
                panic!("no order explains {events:?}\n{requests:?}\n{locks:?}\n{seen:?}")
            });

            self.resolve_doubts(&seen);
        }
        self.compare(&seen);
        self.spec.ended = 0;
        self.check_watches(&lost);
        if self.subject == Subject::Moves && self.thaw_for_waiters().is_some() {
            return self.settle(vec![]);
        }
        self.update_slots();
        self.spec.assert_all_answered();
        self.spec.check_shortages();
        let has_holds = self
            .spec
            .locks
            .iter()
            .any(|lock| lock.has_moved && lock.holds.len() > 1);
        self.note_if(has_holds, "moved lease with several entries");
        if self.subject == Subject::Moves
            && self
                .spec
                .requests
                .iter()
                .any(|request| self.spec.is_in_unspecified_cycle(request))
        {
            self.comparable.get_or_insert(self.history.len());
        }
        self.react();
    }

    fn note_shortages(&mut self, events: &[Event]) {
        for event in events {
            if let &Event::Answered(caller, answer) = event
                && let Some(&request) = self.spec.request(caller)
            {
                let is_granted = matches!(answer, Answer::Granted(_));
                let is_permit = matches!(
                    (caller, request.mode),
                    (Caller::Group(_), Mode::Permit { .. })
                );
                self.note_if(is_granted && request.is_in_line, "slot for a waiter");
                self.note_if(is_granted && is_permit, "permit in a transaction");
                self.note_if(
                    answer == Answer::Deadlock && request.due.is_some(),
                    "cycle through a permit",
                );
            }
        }
    }

    fn observe(&mut self) -> Seen {
        let mut seen = Seen::default();
        for (node, host) in self.cluster.hosts.iter().enumerate() {
            for expired in host.locks.take_expired() {
                let is_live = |lock: &&Lock| {
                    lock.token == expired.token.get()
                        && self.cluster.layout.keys[&lock.target] == expired.key
                        && lock.deadline() > self.spec.now
                        && !lock.doubt.may_end
                        && lock.target.is_key()
                };
                let live = self.spec.locks.iter().find(is_live);
                assert!(live.is_none(), "node {node} reports the expiry of {live:?}");
            }
        }
        let lists: [_; NODES] = Default::default();
        for &target in &self.asked {
            let units = self
                .spec
                .units_of(target)
                .iter()
                .filter(|unit| unit.serves_holders());
            for node in units.map(|unit| unit.node).collect::<BTreeSet<_>>() {
                let holders = self.holders(target, node, &lists[node]);
                seen.0
                    .extend(holders.into_iter().map(|holder| (node, target, holder)));
            }
        }
        seen
    }

    /// A waiter may join a lease just before its unconfirmed release arrives and begins a delay.
    fn delays_before_releases(&self, events: &[Event]) -> Vec<(usize, u64)> {
        let delay = |event: &Event| {
            let &Event::Answered(caller, Answer::Granted(_)) = event else {
                return None;
            };
            let request = self.spec.request(caller)?;
            let Target::Key(key) = request.target else {
                return None;
            };
            let joins = |lock: &Lock| {
                lock.target == request.target
                    && lock.doubt.may_end
                    && !request.excludes(lock.cover, lock.mode())
            };
            self.spec
                .locks
                .iter()
                .any(joins)
                .then(|| (key, self.spec.delays[key].earliest))
        };
        events.iter().filter_map(delay).collect()
    }

    /// The grant of an upgrade shows that an unconfirmed renewal has kept its lock.
    fn keep_upgraded(&mut self, events: &[Event]) {
        for event in events {
            if let &Event::Answered(caller, Answer::Granted(_)) = event
                && let Some((id, _)) = self
                    .spec
                    .request(caller)
                    .and_then(|request| request.upgrades)
            {
                let now = self.spec.now;
                self.spec
                    .pieces(id)
                    .filter(|lock| lock.doubt.renewal > 0)
                    .for_each(|lock| lock.holds[0].extend(now + 1));
            }
        }
    }

    /// A node does not list a range while a piece of it is not served. Only a snapshot shows a
    /// renewal of the others, or their release.
    fn follow_hidden_pieces(&mut self) {
        for at in 0..self.spec.locks.len() {
            let lock = &self.spec.locks[at];
            let unit = self.spec.units[lock.unit];
            if !unit.serves_holders() || !lock.is_in_doubt() || self.spec.is_listed(lock) {
                continue;
            }
            let keys = self.cluster.hosts[unit.node].locks.snapshot().into_iter();
            let own = keys.filter(|key| key.key == self.cluster.layout.keys[&lock.target]);
            let own = own
                .flat_map(|key| key.holders)
                .find(|holder| holder.token.get() == lock.token);
            let is_released = own.is_none() && lock.doubt.may_end;
            let left = own
                .map(|holder| ticks(holder.remaining))
                .filter(|&left| left <= lock.doubt.renewal);
            if let Some(left) = left {
                self.spec.locks[at].holds[0].extend(self.spec.now + left);
            }
            self.spec.locks[at].is_missing |= is_released;
        }
    }

    /// Takes over what unconfirmed calls have done, as far as their doubts allow, and ends what has
    /// expired.
    fn resolve_doubts(&mut self, seen: &Seen) {
        self.follow_hidden_pieces();
        let (now, units) = (self.spec.now, self.spec.units);
        let listed: Vec<_> = self
            .spec
            .locks
            .iter()
            .map(|lock| self.spec.is_listed(lock))
            .collect();
        for (lock, _) in self
            .spec
            .locks
            .iter_mut()
            .zip(listed)
            .filter(|&(_, is_listed)| is_listed)
        {
            let holder = seen.find(units[lock.unit].node, lock);
            lock.is_missing = holder.is_none();
            let (Some(holder), [hold]) = (holder, &mut lock.holds[..]) else {
                continue;
            };
            if ticks(holder.remaining) <= lock.doubt.renewal {
                hold.deadline = hold.deadline.max(now + ticks(holder.remaining));
            }
            if let Some(mode) = lock
                .doubt
                .may_become
                .take_if(|&mut mode| mode == holder.mode)
            {
                hold.mode = mode;
            }
        }
        // A lock that was given up and is still there can have its transaction wounded. It stays to
        // explain that.
        let is_unexplained = |lock: &&Lock| {
            let is_upgraded =
                |request: &Request| request.upgrades.is_some_and(|(id, _)| id == lock.id);
            lock.is_missing
                && !lock.doubt.may_end
                && lock.deadline() > now
                && !self.spec.requests.iter().any(is_upgraded)
        };
        let wounded = self.spec.locks.iter().filter(is_unexplained);
        let wounded: Vec<_> = wounded.map(|lock| lock.group).collect();
        // If it has no other lock on that node, nothing shows whether the wound or the release has
        // come first. A wound ends its other locks when their shards get there.
        let gone = self
            .spec
            .locks
            .iter()
            .filter(|lock| lock.is_missing && lock.doubt.may_end);
        let gone = gone.filter_map(|lock| Some((lock.group?, units[lock.unit].node)));
        for (group, node) in gone.collect::<Vec<_>>() {
            if self.subject == Subject::Faults && self.spec.may_be_wounded(group) {
                self.spec.group(group).may_be_over = true;
                for lock in self.spec.locks_of(group) {
                    let unit = units[lock.unit];
                    lock.doubt.may_end |= unit.node != node || !unit.serves_holders();
                }
            }
        }
        self.spec.end(None, |lock| {
            lock.is_missing && lock.doubt.may_end && !wounded.contains(&lock.group)
        });
        self.spec.expire();
    }

    /// The transactions that have lost a lock without an answer that says why.
    fn wounds(&mut self, events: &[Event]) -> Vec<Event> {
        let is_told = |lock: &Lock| {
            events.iter().any(|event| {
                let &Event::Answered(caller, answer) = event else {
                    return false;
                };
                self.spec
                    .request(caller)
                    .is_some_and(|request| match answer {
                        Answer::Granted(_) => request.upgrades.is_some_and(|(id, _)| id == lock.id),
                        _ => answer == Answer::Aborted && request.group == lock.group,
                    })
            })
        };
        let missing = self
            .spec
            .locks
            .iter()
            .filter(|lock| lock.is_missing && !is_told(lock));
        let mut groups: Vec<_> = missing
            .filter_map(|lock| lock.group)
            .filter(|group| self.spec.groups[group].kind == Kind::Transaction)
            .collect();
        groups.sort_unstable();
        groups.dedup();
        self.note_if(!groups.is_empty(), "wound");
        groups.into_iter().map(Event::Wounded).collect()
    }

    fn compare(&mut self, seen: &Seen) {
        let (now, units) = (self.spec.now, self.spec.units);
        // A node lists its piece of a range while another piece moves, unless the term of that one
        // is over.
        for lock in &self.spec.locks {
            let unit = units[lock.unit];
            if !self.spec.is_listed(lock)
                && unit.serves_holders()
                && !lock.doubt.may_end
                && self.spec.setting.terms != Terms::OfShards
            {
                assert!(
                    seen.find(unit.node, lock).is_some(),
                    "a piece is not listed: {lock:?}"
                );
            }
        }
        for lock in self
            .spec
            .locks
            .iter()
            .filter(|lock| self.spec.is_listed(lock))
        {
            let holder = seen.find(units[lock.unit].node, lock);
            let holder = holder
                .unwrap_or_else(|| panic!("a lock has ended early (I3): {lock:?} at tick {now}"));
            assert_eq!(
                (holder.owner.0, holder.mode),
                (lock.owner, lock.mode()),
                "a lock differs: {lock:?}"
            );
            self.check_deadline(lock, now + ticks(holder.remaining));
            assert!(
                self.subject.has_moves() || !lock.doubt.may_end,
                "a wound has left {lock:?}"
            );
        }
        for (node, target, holder) in &seen.0 {
            self.expected_lock(*node, *target, holder.token);
        }
        let is_in_doubt = |key: usize| {
            self.spec.delays[key].latest > self.spec.delays[key].earliest.max(now)
                && units[key / 2].state == State::Served
        };
        if (0..KEYS).any(is_in_doubt) {
            self.compare_snapshots();
        }
    }

    /// Returns the lock that a node has listed. It may also list what it has in shards that it does
    /// not serve.
    fn expected_lock(&self, node: usize, target: Target, token: FencingToken) -> Option<&Lock> {
        let units = self.spec.units;
        if self
            .spec
            .units_of(target)
            .iter()
            .any(|unit| unit.is_kept_by(node))
        {
            return None;
        }
        let is_it = |lock: &&Lock| {
            (units[lock.unit].node, lock.target, lock.token) == (node, target, token.get())
        };
        let lock = self.spec.locks.iter().find(is_it);
        assert!(
            lock.is_some(),
            "a lock should be over: {token} of {target:?} on node {node} at tick {}",
            self.spec.now
        );
        lock
    }

    /// Compares the holds, the delays, and all that old nodes still have. That reads their whole
    /// tables.
    pub(crate) fn compare_snapshots(&mut self) {
        let now = self.spec.now;
        let mut delays = [now; KEYS];
        for (node, host) in self.cluster.hosts.iter().enumerate() {
            for key in host.locks.snapshot() {
                let target = self.cluster.layout.targets[&key.key];
                for holder in key.holders {
                    let lock = self.expected_lock(node, target, holder.token);
                    assert!(
                        lock.is_none_or(|lock| lock.holds.len() == holder.entries as usize),
                        "{holder:?} is not {lock:?}"
                    );
                }
                if let (Target::Key(at), Some(left)) = (target, key.delayed)
                    && self.node_of(target) == node
                {
                    delays[at] += ticks(left);
                }
            }
        }
        for (key, until) in delays.into_iter().enumerate() {
            if self.spec.is_served(Target::Key(key)) {
                let Delay { earliest, latest } = std::mem::replace(
                    &mut self.spec.delays[key],
                    Delay {
                        earliest: until,
                        latest: until,
                    },
                );
                assert!(
                    (earliest..=latest.max(now)).contains(&until),
                    "key {key} is delayed until {until}, not {earliest} to {latest}"
                );
            }
        }
    }

    /// A node reports the deadline of a lock, or the end of the term if that is earlier.
    pub(crate) fn check_deadline(&self, lock: &Lock, reported: u64) {
        let deadline = lock.deadline();
        let mut units = lock.target.units(self.spec.setting.routing);
        let is_right = reported == deadline
            || reported < deadline && units.any(|unit| reported == self.cluster.term_end(unit))
            || lock.is_automatic && (self.spec.now + 1..deadline).contains(&reported)
            // The last renewal may have been hidden behind the end of a term.
            || lock.doubt.renewal > 0 && (deadline..=self.spec.now + lock.doubt.renewal).contains(&reported);
        assert!(
            is_right,
            "a deadline differs: {reported} for {lock:?} at tick {}",
            self.spec.now
        );
    }

    /// I11.
    pub(crate) fn bad_ttl(&mut self, key: usize) -> Option<()> {
        self.spec.is_served(Target::Key(key)).then_some(())?;
        let locks = &self.cluster.hosts[self.node_of(Target::Key(key))].locks;
        let refusal = |ttl| {
            locks
                .try_acquire(&self.cluster.layout.names[key], 1, ttl)
                .err()
        };
        assert!(matches!(
            refusal(Duration::ZERO),
            Some(AcquireError::TtlTooShort { .. })
        ));
        assert!(matches!(
            refusal(Duration::MAX),
            Some(AcquireError::TtlTooLong { .. })
        ));
        Some(())
    }

    /// Takes and releases enough other keys for the table to grow, three times. That must reuse the
    /// cells (I9).
    pub(crate) fn crowd(&mut self) -> Option<()> {
        self.spec.setting.max_leases.is_none().then_some(())?;
        let locks = &self.cluster.hosts[0].locks;
        let rounds = [0; 3].map(|_| {
            let leases: Vec<_> = (0..600)
                .map(|key| locks.try_acquire(key, 9, ms(1)).unwrap())
                .collect();
            (
                leases.iter().map(tenure::Lease::token).collect::<Vec<_>>(),
                locks.stats().cells,
            )
        });
        for pair in rounds.windows(2) {
            assert!(
                pair[0].0.iter().zip(&pair[1].0).all(|(old, new)| old < new),
                "tokens fall (I2)"
            );
        }
        // A resize, or a dead cell behind an older lease, may take one more batch of 16.
        assert!(rounds[2].1 <= rounds[0].1 + 16, "cells are not reused (I9)");
        self.is_behind = true;
        self.note("crowd");
        Some(())
    }

    /// A manager that is restored from a checkpoint has the same locks.
    pub(crate) fn checkpoint(&self) {
        let locks = &self.cluster.hosts[0].locks;
        let mut before = Checkpoint::from_bytes(&locks.checkpoint().to_bytes()).unwrap();
        assert_eq!(
            before.leases().count(),
            self.spec
                .locks
                .iter()
                .filter(|lock| self
                    .spec
                    .lock(lock.id)
                    .is_some_and(|first| first.unit == lock.unit))
                // No caller knows of the keys of an unfinished `acquire_all`.
                .filter(|lock| lock.group.is_none() || lock.group != self.gathering())
                .count()
        );
        let clock = ManualClock::new();
        clock.set(locks.now());
        let after = builder(self.spec.setting, &clock)
            .restore(&before)
            .unwrap()
            .checkpoint();
        assert!(after.floor() >= before.floor(), "tokens fall (I2)");
        after
            .floor()
            .into_iter()
            .for_each(|floor| before.raise_floor(floor).unwrap());
        assert_eq!(before, after);
    }
}

impl Seen {
    fn find(&self, node: usize, lock: &Lock) -> Option<&Holder> {
        let is_it = |seen: &&(usize, Target, Holder)| {
            (seen.0, seen.1, seen.2.token.get()) == (node, lock.target, lock.token)
        };
        self.0.iter().find(is_it).map(|seen| &seen.2)
    }
}
