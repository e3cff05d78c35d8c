//! Requests by id that wait, or whose task has not seen its grant, when their shard moves on.

use tenure::{Key, TransactionPart};

use super::*;

/// The subject of the requests: a key, or a range.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject {
    Key,
    Range,
}

pub(super) fn part(node: &Node, owner: u64) -> TransactionPart<'_> {
    node.transaction_by_id(HolderId::new(owner, 1), TTL)
}

impl Subject {
    pub(super) fn lock(
        self,
        node: &Node,
        owner: u64,
        step: u64,
        mode: Mode,
    ) -> Task<tenure::PartLock<'_>> {
        let part = part(node, owner).at_step(step);
        Task::new(match self {
            Self::Key => part.lock(LONG_NAME, mode),
            Self::Range => part.lock_byte_range(&node.space("index"), "p".."q", mode),
        })
    }

    pub(super) fn key(self, node: &Node) -> Key {
        match self {
            Self::Key => node.key(LONG_NAME),
            Self::Range => node.space("index").byte_key("p".."q"),
        }
    }

    /// Owner 1 has waited for the lock, and its task has not seen the grant.
    fn grant_unseen(self, node: &Node) -> Task<tenure::PartLock<'_>> {
        self.lock(node, 2, 1, Mode::Exclusive).granted();
        let mut waiter = self.lock(node, 1, 1, Mode::Exclusive);
        assert!(waiter.poll().is_none());
        part(node, 2).abort().wait().unwrap();
        assert_eq!(waiter.wakes(), 1);
        waiter
    }

    /// Owner 1 waits for an upgrade, since owner 2 shares the lock.
    fn wait_for_upgrade(self, node: &Node) -> (FencingToken, Task<tenure::PartLock<'_>>) {
        let shared = self.lock(node, 1, 1, Mode::Shared).granted();
        self.lock(node, 2, 1, Mode::Shared).granted();
        let mut upgrade = self.lock(node, 1, 2, Mode::Exclusive);
        assert!(upgrade.poll().is_none());
        (shared, upgrade)
    }

    fn assert_retry_waits(self, node: &Node, shared: FencingToken) {
        let mut retry = self.lock(node, 1, 2, Mode::Exclusive);
        assert_eq!(retry.poll(), None, "I1: {self:?}");
        part(node, 2).abort().wait().unwrap();
        assert!(retry.granted() > shared, "I2");
    }
}

pub(super) fn each_case(test: impl Fn(Subject, Group)) {
    for subject in [Subject::Key, Subject::Range] {
        for group in Group::of_each_routing() {
            // No forwarded call repairs anything.
            group.net.cut(true);
            test(subject, group);
        }
    }
}

#[test]
fn an_upgrade_that_waited_at_a_move_waits_again() {
    for subject in [Subject::Key, Subject::Range] {
        for (net, shard) in nets() {
            let (shared, _upgrade) = subject.wait_for_upgrade(&net[0]);
            net.hand_over(shard, 0, 1);
            subject.assert_retry_waits(&net[1], shared);
        }
    }
}

#[test]
fn an_upgrade_that_waited_at_a_failover_waits_again() {
    each_case(|subject, group| {
        let (shared, _upgrade) = subject.wait_for_upgrade(&group[0]);
        group.commit(0);
        group.take_over(1, 2);
        subject.assert_retry_waits(&group[1], shared);
    });
}

#[test]
fn the_next_leader_rolls_back_an_upgrade_whose_task_has_not_seen_it() {
    each_case(|subject, group| {
        let _upgrade = subject.wait_for_upgrade(&group[0]);
        part(&group[0], 2).abort().wait().unwrap();
        group.commit(0);
        group.take_over(1, 2);
        assert!(
            subject.lock(&group[1], 3, 1, Mode::Shared).poll().is_none(),
            "I1"
        );
        part(&group[1], 1).rollback(2..3).wait().unwrap();
        subject.lock(&group[1], 3, 1, Mode::Shared).granted();
    });
}

#[test]
fn the_next_leader_gives_an_unseen_grant_to_its_retry_and_frees_it_at_the_abort() {
    each_case(|subject, group| {
        let _waiter = subject.grant_unseen(&group[0]);
        group.commit(0);
        group.take_over(1, 2);
        let token = subject.lock(&group[1], 1, 1, Mode::Exclusive).granted();
        let holders = group[1].holders(subject.key(&group[1])).unwrap();
        assert_eq!(holders[0].token, token);
        part(&group[1], 1).abort().wait().unwrap();
        assert!(group[1].is_empty());
    });
}

#[test]
fn an_unseen_grant_that_is_dropped_leaves_no_lost_lock_in_the_journal() {
    each_case(|subject, group| {
        let waiter = subject.grant_unseen(&group[0]);
        group.commit(0);
        drop(waiter);
        group.commit(0);
        group.take_over(1, 2);
        let token = subject.lock(&group[1], 1, 2, Mode::Exclusive).granted();
        let locks = [(subject.key(&group[1]), token)];
        assert_eq!(part(&group[1], 1).commit(locks).now(), Some(Ok(())));
    });
}

#[test]
fn a_rollback_or_a_commit_frees_an_unseen_grant_at_once() {
    for commits in [false, true] {
        each_case(|subject, group| {
            let mut waiter = subject.grant_unseen(&group[0]);
            let part = part(&group[0], 1);
            let ended = if commits {
                part.commit::<Key>([])
            } else {
                part.rollback(1..2)
            };
            assert_eq!(ended.now(), Some(Ok(())));
            assert!(group[0].is_empty());
            assert_eq!(waiter.poll(), Some(Err(AcquireError::Aborted { by: None })));
        });
    }
}

/// A round of many keys takes several deltas. The later ones have locks that were granted since it
/// began.
#[test]
fn no_delta_of_a_long_round_has_a_lock_without_its_transaction() {
    const KEYS: u64 = 8_000;
    let group = Group::new(HASHED, ALL);
    group.net.cut(true);
    let tokens: Vec<_> = (0..KEYS).map(|key| take(&group[0], key)).collect();
    group.apply(&group.journals[0].cut().unwrap());
    for (key, token) in (0..KEYS).zip(tokens) {
        group[0].release(key, token).unwrap();
        part(&group[0], 7).try_lock(key, Mode::Exclusive).unwrap();
    }
    group.apply(&group.journals[0].cut().unwrap());
    group.take_over(1, 2);
    let held = || group[1].iter().filter(|holder| holder.owner.0 == 7).count();
    assert!(held() > 0);
    part(&group[1], 7).abort().wait().unwrap();
    assert_eq!(held(), 0);
}

#[test]
fn an_unseen_grant_that_heartbeats_have_kept_for_over_a_ttl_is_the_answer() {
    each_case(|subject, group| {
        let mut waiter = subject.grant_unseen(&group[0]);
        group
            .net
            .pass(40, || part(&group[0], 1).keep_alive().wait().unwrap());
        let holders = group[0].holders(subject.key(&group[0])).unwrap();
        assert_eq!(waiter.granted(), holders[0].token);
        part(&group[0], 1).abort().wait().unwrap();
        assert!(group[0].is_empty());
    });
}

#[test]
fn an_unseen_upgrade_that_its_leader_has_lost_does_not_replace_the_surviving_lock() {
    each_case(|subject, group| {
        let (shared, mut upgrade) = subject.wait_for_upgrade(&group[0]);
        group.commit(0);
        part(&group[0], 2).abort().wait().unwrap();
        group.journals[0].resign();
        group.take_over(0, 2);
        assert_eq!(upgrade.poll().unwrap().unwrap_err().remedy(), Remedy::Retry);
        let locks = [(subject.key(&group[0]), shared)];
        assert_eq!(part(&group[0], 1).commit(locks).now(), Some(Ok(())));
        assert!(group[0].is_empty());
    });
}

/// The first grant is lost with its leader, so the next one takes the late copy for a new request.
#[test]
fn a_late_request_that_changes_the_token_leaves_the_known_one_durable() {
    for late in [Mode::Shared, Mode::Exclusive] {
        each_case(|subject, group| {
            subject.lock(&group[0], 1, 1, late).granted();
            group.take_over(1, 2);
            let known = subject.lock(&group[1], 1, 2, Mode::Shared).granted();
            subject.lock(&group[1], 1, 1, late).granted();
            let durable = || {
                let durable = group[1].durable(subject.key(&group[1]), known);
                group.commit(1);
                durable.wait().map(drop).map_err(|error| error.remedy())
            };
            assert_eq!(durable(), Ok(()), "{subject:?}, {late:?}");
            part(&group[1], 1).rollback(1..3).wait().unwrap();
            assert_eq!(durable(), Err(Remedy::Over));
        });
    }
}
