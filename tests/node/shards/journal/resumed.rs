//! A lock that another transaction has resumed, through takeovers and moves. The record of its
//! shard says whose it is, and no other transaction can release it.

use tenure::Transaction;

use super::unfinished::{Subject, each_case, part};
use super::*;

const NONE: [(tenure::Key, FencingToken); 0] = [];

/// Owner 1 has the lock by id, and a guard on node 1, which leads, has resumed it.
fn resume(subject: Subject, group: &Group, mode: Mode) -> (Transaction<'_>, FencingToken) {
    let token = subject.lock(&group[0], 1, 1, mode).granted();
    group.commit(0);
    group.take_over(1, 2);
    let mut guard = group[1].transaction(1, TTL);
    guard.resume([(subject.key(&group[1]), token)]).unwrap();
    (guard, token)
}

/// Node 2 leads without the resumption, and the former transaction is prepared there.
fn prepare_the_former(subject: Subject, group: &Group, token: FencingToken) {
    group.take_over(2, 3);
    let named = [(subject.key(&group[2]), token)];
    let mut prepared = Task::new(part(&group[2], 1).prepare(named));
    prepared.poll();
    group.commit(2);
    assert_eq!(prepared.poll(), Some(Ok(())));
}

#[track_caller]
fn assert_held(subject: Subject, node: &Node) {
    let rival = subject.lock(node, 2, 1, Mode::Exclusive).poll();
    assert_eq!(rival, None, "I1: {subject:?}");
}

#[test]
fn the_former_transaction_releases_no_resumed_lock_on_any_later_leader() {
    for next in [0, 1, 2] {
        each_case(|subject, group| {
            let (guard, _) = resume(subject, &group, Mode::Exclusive);
            group.commit(1);
            group.journals[1].resign();
            group.take_over(next, 3);
            part(&group[next], 1).abort().wait().unwrap();
            assert_held(subject, &group[next]);
            group.net.cut(false);
            assert_eq!(guard.commit(), Ok(()), "{subject:?}, on node {next}");
            assert!(group[next].is_empty());
        });
    }
}

#[test]
fn the_former_transaction_releases_no_resumed_lock_after_a_move() {
    for subject in [Subject::Key, Subject::Range] {
        for is_back in [false, true] {
            for (net, shard) in nets() {
                let token = subject.lock(&net[0], 1, 1, Mode::Exclusive).granted();
                net.hand_over(shard.clone(), 0, 1);
                let mut guard = net[1].transaction(1, TTL);
                guard.resume([(subject.key(&net[1]), token)]).unwrap();
                if is_back {
                    net.hand_over(shard, 1, 0);
                }
                part(&net[0], 1).abort().wait().unwrap();
                assert_held(subject, &net[usize::from(!is_back)]);
                assert_eq!(guard.commit(), Ok(()));
            }
        }
    }
}

#[test]
fn a_guard_whose_resumption_has_not_committed_is_told_so_by_each_call() {
    each_case(|subject, group| {
        let (mut guard, token) = resume(subject, &group, Mode::Shared);
        let (key, handle) = (subject.key(&group[1]), guard.handle());
        prepare_the_former(subject, &group, token);
        group.take_over(1, 4);

        let lost = TransactionError::Lost { key, token };
        assert_eq!(guard.keep_alive(), Err(lost));
        assert_eq!(handle.keep_alive(), Err(lost));
        assert!(guard.deadline() <= Some(group[1].now()));
        assert_eq!(guard.try_lock("other", Mode::Shared), Err(lost.into()));
        let upgrade = match subject {
            Subject::Key => guard.try_lock(key, Mode::Exclusive),
            Subject::Range => {
                guard.try_lock_byte_range(&group[1].space("index"), "p".."q", Mode::Exclusive)
            }
        };
        assert_eq!(upgrade, Err(lost.into()));
        assert_eq!(guard.unlock(key), Err(lost));
        assert_eq!(guard.prepare(), Err(lost));
        let detached = group[1].transaction_by_id(guard.detach(), TTL);
        assert_eq!(detached.keep_alive().wait(), Err(lost));
        assert_eq!(Task::new(detached.prepare(NONE)).poll(), Some(Err(lost)));
        assert_eq!(detached.commit(NONE).wait(), Err(lost));

        assert_held(subject, &group[1]);
        assert_eq!(part(&group[1], 1).commit([(key, token)]).wait(), Ok(()));
        assert!(group[1].is_empty());
    });
}

#[derive(Clone, Copy, Debug)]
enum End {
    Drop,
    Commit,
    Restart,
    Abort,
    AbortById,
}

/// The moment of that end.
#[derive(Clone, Copy, Debug, PartialEq)]
enum When {
    Leading,
    Deposed,
    LeadingAgain,
}

#[test]
fn no_end_of_such_a_guard_releases_the_lock_of_the_former_transaction() {
    use End::{Abort, AbortById, Commit, Drop, Restart};
    for end in [Drop, Commit, Restart, Abort, AbortById] {
        for when in [When::Leading, When::Deposed, When::LeadingAgain] {
            each_case(|subject, group| {
                let (guard, token) = resume(subject, &group, Mode::Exclusive);
                let mut guard = Some(guard);
                let mut end_at = |now| match end {
                    _ if now != when => {}
                    Drop => guard = None,
                    Commit => {
                        let committed = guard.take().unwrap().commit();
                        assert_eq!(committed.is_ok(), now == When::Leading);
                    }
                    Restart => guard.as_mut().unwrap().restart(),
                    Abort => assert!(guard.as_mut().unwrap().handle().abort()),
                    AbortById => {
                        let id = guard.take().unwrap().detach();
                        let _ = group[1].transaction_by_id(id, TTL).abort().wait();
                    }
                };
                end_at(When::Leading);
                prepare_the_former(subject, &group, token);
                group.net.cut(false);
                end_at(When::Deposed);
                group.commit(2);
                group.take_over(1, 4);
                end_at(When::LeadingAgain);
                drop(guard);
                group.net.replay();

                assert_held(subject, &group[1]);
                let named = [(subject.key(&group[1]), token)];
                let committed = part(&group[1], 1).commit(named).wait();
                assert_eq!(committed, Ok(()), "{subject:?}, {end:?}, {when:?}");
            });
        }
    }
}

#[test]
fn a_new_transaction_resumes_the_lock_that_such_a_guard_has_lost() {
    each_case(|subject, group| {
        let (lost, token) = resume(subject, &group, Mode::Exclusive);
        group.journals[1].resign();
        group.take_over(1, 3);
        let mut again = group[1].transaction(1, TTL);
        again.resume([(subject.key(&group[1]), token)]).unwrap();
        assert_eq!(lost.commit().unwrap_err().remedy(), Remedy::Over);
        part(&group[1], 1).abort().wait().unwrap();
        assert_held(subject, &group[1]);
        assert_eq!(again.commit(), Ok(()));
    });
}

#[test]
fn a_range_that_was_resumed_in_two_pieces_comes_together_again() {
    let (low, high) = (Span::keys("", "m"), Span::keys("m", ""));
    let net = Net::new(Routing::Ranges, Span::keys("", ""));
    let mut first = net[0].transaction(1, TTL);
    let index = net[0].space("index");
    first
        .try_lock_byte_range(&index, "a".."z", Mode::Exclusive)
        .unwrap();
    net[0].split(&low, &high, 2).unwrap();
    net.hand_over(low, 0, 1);
    net.hand_over(high.clone(), 0, 2);
    let moved = first.take_moved();
    let mut pieces = [1, 2].map(|at| net[at].transaction(1, TTL));
    for piece in &mut pieces {
        piece.resume(moved.clone()).unwrap();
    }
    net.hand_over(high, 2, 1);
    let [mut whole, mut left] = pieces;
    whole.resume(left.take_moved()).unwrap();
    drop(left);
    assert_eq!(whole.commit(), Ok(()));
    assert_eq!(net.lens(), [0; 3]);
}

#[test]
fn the_end_of_a_guard_releases_a_resumed_lock_whose_abort_has_not_committed() {
    for next in [1, 2] {
        for subject in [Subject::Key, Subject::Range] {
            let group = Group::new(HASHED, ALL);
            let (mut guard, _) = resume(subject, &group, Mode::Exclusive);
            group.commit(1);
            assert!(guard.handle().abort());
            group.journals[1].resign();
            group.take_over(next, 3);
            assert_held(subject, &group[next]);
            drop(guard);
            assert!(group[next].is_empty(), "{subject:?}, on node {next}");
        }
    }
}

#[test]
fn a_former_transaction_that_has_ended_before_its_lock_arrived_does_not_release_it() {
    let (net, subject) = (Net::new(HASHED, ALL), Subject::Range);
    let token = subject.lock(&net[0], 1, 1, Mode::Exclusive).granted();
    let named = [(subject.key(&net[0]), token)];
    let early = part(&net[1], 1).commit(NONE).wait();
    assert_eq!(early.unwrap_err().remedy(), tenure::Remedy::Elsewhere);
    net.hand_over(ALL, 0, 1);
    let mut guard = net[1].transaction(1, TTL);
    guard.resume(named).unwrap();
    assert!(part(&net[1], 1).commit(named).wait().is_err());
    assert_held(subject, &net[1]);
    assert_eq!(guard.commit(), Ok(()));
}

#[test]
fn a_guard_keeps_its_piece_of_a_range_when_another_arrives_with_the_former_transaction() {
    let (low, high) = (Span::keys("", "m"), Span::keys("m", ""));
    let group = Group::new(Routing::Ranges, Span::keys("", ""));
    let lock = |at: usize, owner, range| {
        let index = group[at].space("index");
        part(&group[at], owner).try_lock_byte_range(&index, range, Mode::Exclusive)
    };
    let token = lock(0, 1, "a".."z").unwrap();
    group[0].split(&low, &high, 2).unwrap();
    group.commit(0);
    group.journals[1].lead(&low, 3).unwrap();
    let mut guard = group[1].transaction(1, TTL);
    let key = group[1].space("index").byte_key("a".."z");
    guard.resume([(key, token)]).unwrap();
    group.commit(1);
    group.journals[1].lead(&high, 4).unwrap();
    group.commit(1);

    part(&group[1], 1).abort().wait().unwrap();
    assert!(lock(1, 2, "b".."c").is_err(), "I1");
    assert_eq!(guard.commit(), Ok(()));
    assert!(group[1].is_empty());
}

#[test]
fn a_range_is_resumed_on_the_node_of_the_guard_that_has_passed_it_on() {
    for (net, shard) in nets() {
        let mut former = net[0].transaction(1, TTL).with_age(1);
        let index = net[0].space("index");
        former
            .try_lock_byte_range(&index, "p".."q", Mode::Exclusive)
            .unwrap();
        net.hand_over(shard.clone(), 0, 1);
        let moved = former.take_moved();
        net.hand_over(shard, 1, 0);
        let mut guard = net[0].transaction(1, TTL);
        guard.resume(moved).unwrap();
        drop(former);
        assert_held(Subject::Range, &net[0]);
        assert_eq!(guard.commit(), Ok(()));
    }
}
