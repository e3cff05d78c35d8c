//! Shards with a journal. The simulator tries all features together; these tests name single rules.

mod deltas;
mod deposed;
mod divided;
mod elections;
mod holders;
mod holds;
mod inherited;
mod lapses;
mod operations;
mod remote;
mod reshaping;
mod resumed;
mod sessions;
mod snapshots;
mod spans;
mod threads;
mod unfinished;
mod verdicts;
mod waits;

use tenure::node::Journal;
use tenure::{DurableError, FencingToken, HolderId, Remedy, TransactionError};

use super::*;

const ALL: std::ops::Range<u32> = 0..4;
const HASHED: Routing = Routing::Hashed { slots: 4 };

/// Three replicas of one log. The first leads at epoch 1.
struct Group {
    net: Net,
    journals: [Journal; 3],
    span: Span,
}

impl Group {
    fn new(routing: Routing, span: impl Into<Span>) -> Self {
        Self::on(Net::closed(routing, |locks| locks), span.into())
    }

    fn on(net: Net, span: Span) -> Self {
        Self::in_format(3, net, span)
    }

    fn in_format(format: u32, net: Net, span: Span) -> Self {
        let journals = [0, 1, 2].map(|at| Journal::new(&net[at]));
        journals[0].set_format(format).unwrap();
        journals[0].lead(&span, 1).unwrap();
        let group = Self {
            net,
            journals,
            span,
        };
        group.commit(0);
        group
    }

    fn of_each_routing() -> [Self; 2] {
        [
            Self::new(HASHED, ALL),
            Self::new(Routing::Ranges, Span::keys("", "")),
        ]
    }

    fn apply(&self, delta: &[u8]) {
        for journal in &self.journals {
            journal.apply(delta).unwrap();
        }
    }

    /// Cuts and applies until nothing is left, and returns the deltas.
    fn commit(&self, leader: usize) -> Vec<Vec<u8>> {
        let deltas = std::iter::from_fn(|| self.journals[leader].cut());
        deltas.inspect(|delta| self.apply(delta)).collect()
    }

    /// The old leader learns of it from the first delta of the new one.
    fn take_over(&self, leader: usize, epoch: u64) {
        self.journals[leader].lead(&self.span, epoch).unwrap();
        self.commit(leader);
    }

    /// The locks in each journal.
    fn counts(&self) -> [usize; 3] {
        let count = |journal: &Journal| journal.shards().iter().map(|shard| shard.locks).sum();
        self.journals.each_ref().map(count)
    }
}

impl std::ops::Index<usize> for Group {
    type Output = Node;

    fn index(&self, at: usize) -> &Node {
        &self.net[at]
    }
}

fn take(node: &Node, key: impl tenure::ToKey) -> FencingToken {
    node.try_acquire(key, 1, TTL).unwrap().detach()
}

#[test]
fn a_lease_of_each_mode_keeps_its_token_and_its_time_through_two_takeovers() {
    let modes = [
        Mode::Exclusive,
        Mode::Shared,
        Mode::Permit { of: 2 },
        Mode::IntentionShared,
        Mode::IntentionExclusive,
        Mode::SharedIntentionExclusive,
    ];
    for group in Group::of_each_routing() {
        let name = |mode: Mode| format!("{LONG_NAME}/{mode:?}");
        let acquire = |mode| group[0].acquire(name(mode), 1, TTL).mode(mode).wait();
        let tokens = modes.map(|mode| acquire(mode).unwrap().detach());
        group.commit(0);
        for (leader, epoch) in [(1, 2), (2, 7)] {
            group.net.pass(10, || ());
            group.take_over(leader, epoch);
            for (mode, token) in modes.into_iter().zip(tokens) {
                assert_eq!(
                    group[leader].validate(name(mode), token).unwrap().mode,
                    mode
                );
                assert!(group[leader].try_acquire(name(mode), 2, TTL).is_err());
            }
        }
        assert_eq!(group.net.lens(), [0, 0, 6]);
        group.net.pass(11, || ());
        assert!(take(&group[2], name(modes[0])) > tokens[5], "I2");
        group.commit(2);
        assert_eq!(group.counts(), [1; 3], "the ends by expiry are in the log");
    }
}

#[test]
fn each_change_of_a_lease_reaches_the_followers() {
    type Change = fn(&Node, tenure::Lease<'_>);
    let changes: [(&str, Change); 9] = [
        ("renew", |_, lease| {
            lease.renew(2 * TTL).unwrap();
            let _ = lease.detach();
        }),
        ("renew by token", |node, lease| {
            node.renew(LONG_NAME, lease.detach(), 2 * TTL).unwrap();
        }),
        ("shorten", |node, lease| {
            node.set_ttl(LONG_NAME, lease.detach(), SECOND).unwrap();
        }),
        ("release", |_, lease| lease.release().unwrap()),
        ("drop", |_, lease| drop(lease)),
        ("release by token", |node, lease| {
            node.release(LONG_NAME, lease.detach()).unwrap();
        }),
        ("revoke", |node, _| _ = node.revoke(LONG_NAME).unwrap()),
        ("transfer", |node, lease| {
            node.transfer(LONG_NAME, lease.detach(), 9).unwrap();
        }),
        ("downgrade", |_, mut lease| {
            lease.downgrade().unwrap();
            let _ = lease.detach();
        }),
    ];
    for (name, change) in changes {
        for group in Group::of_each_routing() {
            let lease = group[0].try_acquire(LONG_NAME, 1, TTL).unwrap();
            group.commit(0);
            change(&group[0], lease);
            let before = group[0].holders(LONG_NAME).unwrap();
            assert_eq!(group.commit(0).len(), 1, "{name}");
            group.take_over(1, 2);
            assert_eq!(group[1].holders(LONG_NAME).unwrap(), before, "{name}");
        }
    }
}

/// These take the short paths of a queue.
#[test]
fn each_sharer_of_a_crowd_and_each_waiter_that_is_served_reaches_the_followers() {
    for group in Group::of_each_routing() {
        let request = |owner: u64| group[0].acquire(LONG_NAME, owner, TTL);
        let mut crowd = vec![];
        for count in 1..=40 {
            crowd.push(request(count as u64).mode(Mode::Shared).wait().unwrap());
            group.commit(0);
            assert_eq!(group.counts(), [count; 3]);
        }
        while crowd.pop().is_some() {
            group.commit(0);
            assert_eq!(group.counts(), [crowd.len(); 3]);
        }

        let mut lease = request(0).wait().unwrap();
        let mut waiters = [1, 2, 3, 4, 5].map(|owner| Task::pending(request(owner)));
        for waiter in &mut waiters {
            group.commit(0);
            drop(lease);
            assert_eq!(group.commit(0).len(), 1);
            lease = waiter.granted();
        }
        group.take_over(1, 2);
        group[1].validate(LONG_NAME, lease.token()).unwrap();
    }
}

#[test]
fn a_lock_that_comes_and_goes_between_two_cuts_is_in_no_delta() {
    for group in Group::of_each_routing() {
        let space = group[0].space("index");
        for key in 0..1000_u64 {
            drop(group[0].try_acquire(key, 1, TTL).unwrap());
            group[0]
                .release(LONG_NAME, take(&group[0], LONG_NAME))
                .unwrap();
            let mut transaction = group[0].transaction(1, TTL);
            transaction
                .try_lock_range(&space, key..key + 9, Mode::Shared)
                .unwrap();
        }
        assert_eq!(group.journals[0].cut(), None);
    }
}

#[test]
fn a_guard_of_a_deposed_leader_follows_its_lock_or_is_told_that_it_is_lost() {
    for group in Group::of_each_routing() {
        let kept = group[0].try_acquire(LONG_NAME, 1, TTL).unwrap();
        group.commit(0);
        let lost = group[0].try_acquire("late", 1, TTL).unwrap();
        let waiting = lost.durable();
        group.take_over(1, 2);

        assert_eq!(waiting.wait().unwrap_err().remedy(), Remedy::Elsewhere);
        assert!(matches!(lost.renew(TTL), Err(RenewError::Expired { .. })));
        let asked = group[1].durable("late", lost.token());
        group.commit(1);
        assert!(matches!(asked.wait(), Err(DurableError::Lost { .. })));
        kept.renew(TTL).unwrap();
        group.commit(1);

        group.take_over(0, 3);
        assert!(kept.is_live() && !lost.is_live());
        kept.release().unwrap();
        group.commit(0);
        assert_eq!(group.counts(), [0; 3]);
    }
}

#[test]
fn such_a_guard_also_follows_a_lock_whose_end_has_not_committed() {
    for is_cut in [false, true] {
        for group in Group::of_each_routing() {
            let lease = group[0].try_acquire(LONG_NAME, 1, TTL).unwrap();
            group.commit(0);
            group[0].revoke(LONG_NAME).unwrap();
            assert!(!is_cut || group.journals[0].cut().is_some());
            group.take_over(1, 2);
            lease.renew(TTL).unwrap();
            drop(lease);
            assert_eq!(group[1].len(), 0);
        }
    }
}

#[test]
fn the_abort_of_a_transaction_that_has_lost_its_lock_reaches_the_next_leader() {
    for group in Group::of_each_routing() {
        let mut transaction = group[0].transaction(1, TTL);
        transaction.try_lock(LONG_NAME, Mode::Exclusive).unwrap();
        drop(group[0].replace(LONG_NAME, 2, TTL).unwrap());
        group.commit(0);
        group.take_over(1, 2);
        transaction.handle().abort();
        let part = group[1].transaction_by_id(transaction.detach(), TTL);
        let refusal = part.try_lock("other", Mode::Exclusive);
        assert_eq!(refusal, Err(AcquireError::Aborted { by: None }));
    }
}

#[test]
fn a_lock_that_expires_without_a_leader_leaves_its_lock_delay_and_does_not_come_back() {
    let group = Group::new(HASHED, ALL);
    let lease = group[0].acquire("a", 1, TTL).lock_delay(10 * SECOND).wait();
    let token = lease.unwrap().detach();
    group.commit(0);
    group.net.pass(35, || ());
    group.take_over(1, 2);
    assert!(group[1].validate("a", token).is_err());
    let refused = group[1].try_acquire("a", 2, TTL);
    assert!(matches!(refused, Err(AcquireError::Delayed { .. })));
    assert_eq!(group.counts(), [0; 3]);
    group.net.pass(6, || ());
    assert!(take(&group[1], "a") > token);
}

#[test]
fn dropping_a_journal_closes_its_shards_and_no_others() {
    let node = node(BY_CALLER, &ManualClock::new());
    let journal = Journal::new(&node);
    journal.lead(0, 1).unwrap();
    node.open(1, 1).unwrap();
    let leases = [0, 1].map(|slot| node.shard(slot).try_acquire("a", 1, TTL).unwrap());
    let waits = leases.each_ref().map(tenure::Lease::durable);
    drop(journal);
    let remedies = waits.map(|wait| wait.wait().unwrap_err().remedy());
    assert_eq!(remedies, [Remedy::Elsewhere, Remedy::Fix]);
    assert_eq!(leases.each_ref().map(tenure::Lease::is_live), [false, true]);
}
