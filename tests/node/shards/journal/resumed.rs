//! A lock that another transaction has resumed, through takeovers and moves. The record of its
//! shard says whose it is, and no other transaction can release it.

use super::*;

/// The coordinator's transaction has the lock, and a guard on node 1, which leads, has resumed it.
fn resume(subject: Subject, group: &Group, mode: Mode) -> ([Transaction<'_>; 2], FencingToken) {
    let mut former = group.begin(1);
    let token = subject.grant(group, &mut former, mode);
    group.commit(0);
    group.take_over(1);
    let mut guard = group[1].transaction(1, TTL);
    guard.resume([(subject.key(&group[1]), token)]).unwrap();
    ([former, guard], token)
}

/// Node 2 leads without the resumption, and the former transaction is prepared there.
fn prepare_the_former(group: &Group, former: &mut Transaction<'_>) {
    group.take_over(2);
    assert_eq!(group.run(former.prepare_async()), Ok(()));
}

fn abort(group: &Group, former: Transaction<'_>) {
    drop(former);
    group.pass(1, || _ = group.settle());
}

#[track_caller]
fn assert_held(subject: Subject, node: &Node) {
    assert!(subject.refuses(node, Mode::Exclusive), "I1: {subject:?}");
}

/// Commits the locks of a guard on that node, to which they may have moved.
#[track_caller]
fn commit_on(node: &Node, mut guard: Transaction<'_>) {
    let mut next = node.transaction(1, TTL);
    next.resume(guard.take_moved()).unwrap();
    assert_eq!((guard.commit(), next.commit()), (Ok(()), Ok(())));
    assert!(node.is_empty());
}

#[test]
fn the_former_transaction_releases_no_resumed_lock_on_any_later_leader() {
    for next in [0, 1, 2] {
        each_case(|subject, group| {
            let ([former, guard], _) = resume(subject, group, Mode::Exclusive);
            group.commit(1);
            group.take_over(next);
            abort(group, former);
            assert_held(subject, &group[next]);
            commit_on(&group[next], guard);
        });
    }
}

#[test]
fn the_former_transaction_releases_no_resumed_lock_after_a_move() {
    for subject in [Subject::Key, Subject::Range] {
        for is_back in [false, true] {
            let group = with_empty_log();
            group.logs[1].take_over(1);
            let mut former = group.begin(1);
            let token = subject.grant(&group, &mut former, Mode::Exclusive);
            group.move_to(&all(), 0, 1);
            let mut guard = group[1].transaction(1, TTL);
            guard.resume([(subject.key(&group[1]), token)]).unwrap();
            if is_back {
                group.move_to(&all(), 1, 0);
            }
            abort(&group, former);
            let node = &group[usize::from(!is_back)];
            assert_held(subject, node);
            commit_on(node, guard);
        }
    }
}

#[test]
fn a_range_that_is_resumed_just_before_a_hand_over_leaves_its_former_transaction() {
    for group in Group::of_each_routing() {
        let (subject, mut former) = (Subject::Range, group.begin(1));
        let token = subject.grant(&group, &mut former, Mode::Exclusive);
        group.commit(0);
        let mut guard = group[0].transaction(1, TTL).with_age(1);
        guard.resume([(subject.key(&group[0]), token)]).unwrap();
        group.run(group.leading().hand_over()).unwrap();
        group.take_over(1);
        abort(&group, former);
        assert_held(subject, &group[1]);
    }
}

#[test]
fn a_guard_whose_resumption_has_not_committed_is_told_so_by_each_call() {
    each_case(|subject, group| {
        let ([mut former, mut guard], token) = resume(subject, group, Mode::Shared);
        let (key, handle) = (subject.key(&group[1]), guard.handle());
        prepare_the_former(group, &mut former);
        group.take_over(1);

        let lost = TransactionError::Lost { key, token };
        assert_eq!(guard.keep_alive(), Err(lost));
        assert_eq!(handle.keep_alive(), Err(lost));
        assert!(guard.deadline() <= Some(group[1].now()));
        assert_eq!(guard.try_lock("other", Mode::Shared), Err(lost.into()));
        let upgrade = start(subject.lock(&group[1], &mut guard, Mode::Exclusive));
        assert_eq!(upgrade, Some(Err(lost.into())));
        assert_eq!(guard.unlock(key), Err(lost));
        assert_eq!(guard.prepare(), Err(lost));
        let _ = guard.detach();

        assert_held(subject, &group[1]);
        assert_eq!(group.run(former.commit_async()), Ok(()));
        assert!(group[1].is_empty());
    });
}

#[derive(Clone, Copy, Debug)]
enum End {
    Drop,
    Commit,
    Restart,
    Abort,
    ByOperator,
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
    use End::{Abort, ByOperator, Commit, Drop, Restart};
    for end in [Drop, Commit, Restart, Abort, ByOperator] {
        for when in [When::Leading, When::Deposed, When::LeadingAgain] {
            each_case(|subject, group| {
                let ([mut former, guard], _) = resume(subject, group, Mode::Exclusive);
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
                    ByOperator => {
                        let id = guard.take().unwrap().detach();
                        start(group[1].inspect().force_end(id));
                    }
                };
                end_at(When::Leading);
                prepare_the_former(group, &mut former);
                end_at(When::Deposed);
                group.commit(2);
                group.take_over(1);
                end_at(When::LeadingAgain);
                drop(guard);

                assert_held(subject, &group[1]);
                let committed = group.run(former.commit_async());
                assert_eq!(committed, Ok(()), "{end:?}, {when:?}");
            });
        }
    }
}

#[test]
fn a_new_transaction_resumes_the_lock_that_such_a_guard_has_lost() {
    each_case(|subject, group| {
        let ([former, lost], token) = resume(subject, group, Mode::Exclusive);
        group.take_over(1);
        let mut again = group[1].transaction(1, TTL);
        again.resume([(subject.key(&group[1]), token)]).unwrap();
        assert_eq!(lost.commit().unwrap_err().remedy(), Remedy::Over);
        abort(group, former);
        assert_held(subject, &group[1]);
        assert_eq!(again.commit(), Ok(()));
    });
}

/// Three nodes without logs. The first one has that shard.
fn nodes(routing: Routing, shard: &Span) -> [Node; 3] {
    let clock = ManualClock::new();
    let nodes = [(); 3].map(|()| node(routing, &clock));
    nodes[0].open(shard, 1).unwrap();
    nodes
}

#[test]
fn a_range_that_was_resumed_in_two_pieces_comes_together_again() {
    let (nodes, [low, high]) = (nodes(Routing::Ranges, &all()), halves());
    let mut first = nodes[0].transaction(1, TTL);
    let index = nodes[0].space("index");
    first
        .try_lock_byte_range(&index, "a".."z", Mode::Exclusive)
        .unwrap();
    nodes[0].split(&low, &high, 2).unwrap();
    move_shard(&nodes[0], &nodes[1], low, 3);
    move_shard(&nodes[0], &nodes[2], &high, 4);
    let moved = first.take_moved();
    let mut pieces = [1, 2].map(|at| nodes[at].transaction(1, TTL));
    for piece in &mut pieces {
        piece.resume(moved.clone()).unwrap();
    }
    move_shard(&nodes[2], &nodes[1], high, 5);
    let [mut whole, mut left] = pieces;
    whole.resume(left.take_moved()).unwrap();
    drop(left);
    assert_eq!(whole.commit(), Ok(()));
    assert!(nodes.iter().all(|node| node.is_empty()));
}

#[test]
fn the_end_of_a_guard_releases_a_resumed_lock_whose_abort_has_not_committed() {
    each_case(|subject, group| {
        let ([_former, mut guard], _) = resume(subject, group, Mode::Exclusive);
        group.commit(1);
        assert!(guard.handle().abort());
        group.take_over(1);
        assert_held(subject, &group[1]);
        drop(guard);
        assert!(group[1].is_empty());
    });
}

#[test]
fn a_former_transaction_whose_commit_has_come_before_its_lock_does_not_release_it() {
    each_case(|subject, group| {
        let mut former = group.begin(1);
        let token = subject.grant(group, &mut former, Mode::Exclusive);
        group.commit(0);
        group.route(Route::Node(1));
        let mut commit = Task::pending(former.commit_async());
        group.take_over(1);
        let mut guard = group[1].transaction(1, TTL);
        guard.resume([(subject.key(&group[1]), token)]).unwrap();
        assert_lost(&group.finish(&mut commit));
        assert_held(subject, &group[1]);
        assert_eq!(guard.commit(), Ok(()));
    });
}

#[test]
fn a_guard_keeps_its_piece_of_a_range_when_another_arrives_with_the_former_transaction() {
    let (group, [low, high]) = (with_empty_log(), halves());
    let (mut former, index) = (group.begin(1), group.client.space("index"));
    let token = former.try_lock_byte_range(&index, "a".."z", Mode::Exclusive);
    group.split(&low, &high);
    group.move_to(&high, 0, 1);
    group.take_over(1);
    let (mut guard, index) = (group[1].transaction(1, TTL), group[1].space("index"));
    guard
        .resume([(index.byte_key("a".."z"), token.unwrap())])
        .unwrap();
    group.commit(1);
    group.logs[1].take_over(1);

    abort(&group, former);
    let rival = (group[1].transaction(2, TTL)).try_lock_bytes(&index, "b", Mode::Exclusive);
    assert!(rival.is_err(), "I1");
    assert_eq!(guard.commit(), Ok(()));
    assert!(group[1].is_empty());
}

#[test]
fn a_range_is_resumed_on_the_node_of_the_guard_that_has_passed_it_on() {
    for (routing, shard) in [(HASHED, ALL.into()), (Routing::Ranges, all())] {
        let [home, other, _] = &nodes(routing, &shard);
        let mut former = home.transaction(1, TTL).with_age(1);
        Task::new(Subject::Range.lock(home, &mut former, Mode::Exclusive)).granted();
        move_shard(home, other, &shard, 2);
        let moved = former.take_moved();
        move_shard(other, home, shard, 3);
        let mut guard = home.transaction(1, TTL);
        guard.resume(moved).unwrap();
        drop(former);
        assert_held(Subject::Range, home);
        assert_eq!(guard.commit(), Ok(()));
    }
}
