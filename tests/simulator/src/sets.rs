//! The caller of `acquire_all`. To the specification, it asks for one key after the other.
//!
//! It asks for the next key when it is polled. So its grant is first explained with the other
//! answers of the same call, and the poll comes after that.

use std::cell::Cell;
use std::rc::Rc;

use tenure::Mode;

use super::groups::Handle;
use super::layout::{Target, ttl};
use super::script::{Begin, Caller, Operation, SET};
use super::waits::{Answer, Event, Request};
use super::world::World;

pub(crate) const GATHERER: Caller = Caller::Group(SET);

impl World {
    pub(crate) fn acquire_all(&mut self, keys: [usize; 3], length: u64) -> Option<()> {
        let mut targets = keys.map(Target::Key).to_vec();
        targets.sort_by_key(|target| self.cluster.layout.keys[target]);
        targets.dedup();
        let node = self.node_of(targets[0]);
        let is_here = |&target: &Target| self.spec.is_served(target) && self.is_on(target, node);
        (self.clients[SET].is_none() && targets.iter().all(is_here)).then_some(())?;
        let (group, result) = (self.spec.next_id(), Rc::new(Cell::new(None)));
        let begin = Begin {
            ttl: length,
            age: 0,
            max_hold: 0,
        };
        self.add_client(
            SET,
            (group, node),
            Handle::Gathering(Rc::clone(&result)),
            begin,
        );
        // By this owner its grants are found.
        let owner = 1_000 + group;
        self.spec.group(group).owner = owner;
        let names = keys.map(|key| &self.cluster.layout.names[key]);
        let locks = &self.cluster.hosts[node].locks;
        let acquire = locks.acquire_all(names, owner, ttl(length)).into_owned();
        let call = async move {
            let set = acquire.await?;
            let token = set.tokens()[0].1;
            result.set(Some(set));
            Ok((token, None))
        };
        let request = Request {
            owner,
            group: Some(group),
            may_wait: true,
            ..self
                .spec
                .new_request(GATHERER, targets[0], Mode::Exclusive, length)
        };
        self.asked.extend(&targets);
        self.client(SET).targets = targets;
        self.add_waiter(request, Operation::Probe, Box::pin(call));
        self.gather();
        Some(())
    }

    /// The group of an `acquire_all` that has not returned.
    pub(crate) fn gathering(&self) -> Option<u64> {
        self.waiters.get(&GATHERER)?.request.group
    }

    pub(crate) fn wanted_keys(&self) -> &[Target] {
        let client = self.gathering().and(self.clients[SET].as_ref());
        client.map_or(&[], |client| &client.targets)
    }

    /// Polls an `acquire_all` that is new or was granted a key. It goes on up to the first key that
    /// is in use.
    pub(crate) fn gather(&mut self) -> Option<()> {
        let (group, waiter) = (self.gathering()?, self.waiters.get_mut(&GATHERER)?);
        (self.spec.request(GATHERER).is_none() && !waiter.is_stranded).then_some(())?;
        let (reply, last, node) = (waiter.poll(), waiter.request, waiter.node);
        let (targets, held) = (
            self.wanted_keys().to_vec(),
            self.spec.group(group).members.len(),
        );
        let request = |world: &mut Self, target| Request {
            id: world.spec.next_id(),
            target,
            may_be_unconfirmed: !world.spec.is_served(target) || !world.is_on(target, node),
            ..last
        };
        if let Some(Err(error)) = reply {
            // The error does not name its key, and the keys before that one have come and gone.
            let answer = Answer::of_grant(Err(error));
            let is_allowed = targets.iter().enumerate().any(|(at, &target)| {
                let (request, mut trial) = (request(self, target), self.spec.clone());
                trial.ended += if trial.is_over(group) {
                    targets.len()
                } else {
                    at.saturating_sub(held)
                };
                trial.ask(request);
                trial
                    .explain(&[Event::Answered(GATHERER, answer)])
                    .is_some()
            });
            assert!(is_allowed, "acquire_all is answered {answer:?}");
            self.record(None, answer);
            self.stop_waiting(GATHERER);
            self.settle(vec![]);
            return Some(());
        }
        // It notices the loss of a key when it has all the others.
        let is_had = |&target: &Target| self.untold_grant(&Request { target, ..last }).is_some();
        let has_all = |world: &Self| {
            targets[held..].iter().all(|&target| {
                !world.spec.is_kept_out(&Request {
                    id: u64::MAX,
                    target,
                    ..last
                })
            })
        };
        let starts_over = self.spec.is_over(group) && (has_all(self) || is_had(&targets[0]));
        if starts_over {
            self.spec.end(None, |lock| lock.group == Some(group));
            self.spec.group(group).members.clear();
            self.note("acquire_all starts over");
        }
        let (mut events, mut is_complete) = (vec![], true);
        for &target in &targets[if starts_over { 0 } else { held }..] {
            let request = request(self, target);
            self.spec.ask(request);
            self.waiters.get_mut(&GATHERER)?.request = request;
            let Some(grant) = self.gathered_key() else {
                is_complete = false;
                break;
            };
            events.push(grant);
        }
        assert_eq!(
            reply.is_some(),
            is_complete,
            "acquire_all returns when it has all keys"
        );
        if let Handle::Gathering(result) = &self.client(SET).handle
            && let Some(set) = result.take()
        {
            self.waiters.remove(&GATHERER);
            self.client(SET).handle = Handle::Set(set);
            self.spec.group(group).until = self.spec.now + last.ttl;
            self.note(if held == 0 {
                "acquire_all"
            } else {
                "acquire_all after a wait"
            });
        }
        self.settle(events);
        Some(())
    }

    /// Finds the grant of the key that it waits for, without a poll.
    pub(crate) fn gathered_key(&mut self) -> Option<Event> {
        let request = self.waiters[&GATHERER].request;
        let answer = Answer::Granted(self.untold_grant(&request)?);

        self.record(Some(&request), answer);
        Some(Event::Answered(GATHERER, answer))
    }

    /// Its keys last for a TTL from each tick of the wait.
    pub(crate) fn keep_gathered_keys(&mut self) -> Option<()> {
        let (group, now) = (self.gathering()?, self.spec.now);
        let (length, until) = (self.spec.group(group).ttl, self.spec.group(group).until);
        let has_keys = self.spec.locks_of(group).next().is_some();
        self.note_if(
            has_keys && until < now,
            "acquire_all keeps a key beyond its TTL",
        );
        self.spec
            .locks_of(group)
            .for_each(|lock| lock.holds[0].extend(now + length));
        Some(())
    }

    /// An `acquire_all` that has failed or was cancelled leaves nothing behind.
    pub(crate) fn end_gathering(&mut self) {
        if let Some(client) = self.clients[SET].take() {
            self.spec.end(None, |lock| lock.group == Some(client.group));
            self.spec.group(client.group).has_ended = true;
        }
    }
}
