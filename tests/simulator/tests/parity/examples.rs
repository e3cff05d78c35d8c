//! The shortest programs on which a cluster once answered unlike a manager. No difference is
//! allowed in them.

use tenure::Mode::{self, Exclusive, IntentionShared, Shared};
use tenure_test_support::seeds::Case;

use crate::Program;
use crate::cluster::Setting;
use crate::differences::Difference;
use crate::program::Operation::{self, Acquire, Begin, Guard, Key, Open, Pass, Token, Transaction};
use crate::program::{
    Caller, GuardCall, KeyCall, Request, Reshape, SessionCall, SetCall, Time, TokenCall,
    TransactionCall,
};

const FIRST: Caller = Caller {
    node: 0,
    awaits: true,
};
const SECOND: Caller = Caller { node: 1, ..FIRST };

/// A try of owner 1 for key 0.
fn request(mode: Mode, ticks: u64) -> Request {
    Request {
        key: 0,
        owner: 1,
        ttl: Time(ticks),
        mode,
        waits: false,
        is_reentrant: false,
        session: None,
        lock_delay: None,
        min_hold: None,
        max_hold: None,
        has_floor: false,
        permits: None,
        value: None,
    }
}

fn reentrant(mode: Mode, ticks: u64) -> Request {
    Request {
        is_reentrant: true,
        ..request(mode, ticks)
    }
}

#[track_caller]
fn agrees(operations: &[Operation]) {
    for setting in Setting::EXAMPLES {
        let operations = operations.to_vec();
        let program = Program {
            setting,
            operations,
        };
        let notes = program.run();
        let mut names = Difference::ALL.map(Difference::name).into_iter();
        assert_eq!(names.find(|name| notes.contains(name)), None, "{setting:?}");
    }
}

#[test]
fn a_guard_that_has_lapsed_closes_no_cycle_of_upgrades() {
    agrees(&[
        Acquire(FIRST, reentrant(Shared, 5)),
        Acquire(SECOND, request(Shared, 20)),
        Acquire(FIRST, reentrant(IntentionShared, 20)),
        Guard(true, 1, GuardCall::Upgrade(Time(20))),
        Guard(true, 0, GuardCall::Detach),
        Pass(8),
        Guard(true, 0, GuardCall::TryUpgrade(Exclusive, Time(3))),
    ]);
}

#[test]
fn a_waiter_whose_session_is_over_is_in_no_deadlock() {
    let waiter = |request, session| Request {
        waits: true,
        session: Some(session),
        ..request
    };
    agrees(&[
        Open(1, 1, Time(20), None),
        Acquire(FIRST, request(Exclusive, 3)),
        Open(1, 1, Time(3), None),
        Acquire(SECOND, waiter(request(Exclusive, 20), 1)),
        Acquire(SECOND, waiter(reentrant(Shared, 20), 0)),
        Pass(4),
    ]);
}

#[test]
fn a_lease_whose_session_ends_before_its_max_hold_is_lost_by_its_session() {
    let limited = Request {
        session: Some(0),
        max_hold: Some(Time(5)),
        ..request(Shared, 20)
    };
    let waiter = Request {
        waits: true,
        session: Some(0),
        ..request(Exclusive, 20)
    };
    agrees(&[
        Open(1, 1, Time(5), None),
        Acquire(SECOND, limited),
        Guard(true, 0, GuardCall::Watch),
        Acquire(FIRST, waiter),
        Pass(10),
    ]);
}

#[test]
fn a_check_finds_all_holds_of_a_lease_shortened() {
    agrees(&[
        Acquire(FIRST, reentrant(Shared, 20)),
        Acquire(FIRST, reentrant(Shared, 20)),
        Token(SECOND, 0, TokenCall::SetTtl(Time(9))),
        Guard(true, 1, GuardCall::Inspect),
    ]);
}

#[test]
fn a_further_lock_of_a_transaction_renews_no_earlier_one() {
    agrees(&[
        Begin(0, 10, Time(3)),
        Transaction(0, TransactionCall::Lock(0, Shared)),
        Token(SECOND, 0, TokenCall::Renew(Time(9))),
        Pass(8),
        Transaction(0, TransactionCall::Lock(4, Shared)),
        Key(FIRST, 0, KeyCall::Holders),
    ]);
}

#[test]
fn a_range_that_is_locked_again_lasts_for_a_further_ttl() {
    let lock = Transaction(0, TransactionCall::LockRange([4, 4], Shared));
    agrees(&[
        Begin(0, 10, Time(9)),
        lock,
        Pass(4),
        lock,
        Pass(8),
        Transaction(0, TransactionCall::Commit),
    ]);
}

#[test]
fn each_unlock_of_a_lost_lock_fails_and_a_heartbeat_renews_the_others() {
    agrees(&[
        Begin(0, 10, Time(20)),
        Transaction(0, TransactionCall::Lock(0, Shared)),
        Transaction(0, TransactionCall::Lock(4, Shared)),
        Key(SECOND, 0, KeyCall::Revoke),
        Transaction(0, TransactionCall::Unlock(0)),
        Transaction(0, TransactionCall::Unlock(0)),
        Pass(4),
        Transaction(0, TransactionCall::KeepAlive),
        Key(SECOND, 4, KeyCall::Holders),
    ]);
}

#[test]
fn a_try_to_upgrade_behind_the_upgrade_of_its_own_lease_is_a_deadlock() {
    agrees(&[
        Acquire(FIRST, request(IntentionShared, 20)),
        Acquire(SECOND, request(Shared, 9)),
        Guard(true, 0, GuardCall::Upgrade(Time(5))),
        Acquire(SECOND, reentrant(IntentionShared, 9)),
        Guard(
            true,
            0,
            GuardCall::TryUpgrade(Mode::IntentionExclusive, Time(5)),
        ),
    ]);
}

#[test]
fn a_member_asks_another_node_at_once_for_a_shard_that_has_come_and_gone() {
    let move_shard = |from, to, at| {
        Operation::Reshape(Reshape {
            kind: 2,
            from,
            to,
            at,
        })
    };
    agrees(&[
        Operation::AcquireAll(SECOND, [0, 3], 1, Time(20), None),
        move_shard(2, 0, 22),
        Operation::Set(0, SetCall::Release),
        move_shard(0, 2, 52),
        Key(SECOND, 0, KeyCall::Holders),
    ]);
}

#[test]
fn waiters_that_come_back_after_a_failover_are_all_told_of_their_grants() {
    let waiter = |request| Request {
        key: 4,
        waits: true,
        ..request
    };
    let holder = Request {
        key: 4,
        owner: 2,
        ..request(Exclusive, 3)
    };
    agrees(&[
        Acquire(FIRST, holder),
        Acquire(FIRST, waiter(request(Exclusive, 20))),
        Acquire(FIRST, waiter(reentrant(Exclusive, 5))),
        Operation::Reshape(Reshape {
            kind: 4,
            from: 2,
            to: 0,
            at: 48,
        }),
        Pass(3),
    ]);
}

#[test]
fn a_watched_guard_hears_of_a_late_renewal_by_another_node() {
    agrees(&[
        Acquire(FIRST, request(Exclusive, 3)),
        Guard(true, 0, GuardCall::Watch),
        Pass(3),
        Token(SECOND, 0, TokenCall::Renew(Time(20))),
        Pass(5),
    ]);
}

#[test]
fn a_try_to_upgrade_finds_its_cycle_with_a_lease_that_could_have_waited() {
    let patient = Request {
        waits: true,
        ..request(Shared, 20)
    };
    agrees(&[
        Acquire(FIRST, request(Shared, 20)),
        Acquire(SECOND, patient),
        Guard(true, 1, GuardCall::Upgrade(Time(20))),
        Guard(true, 0, GuardCall::TryUpgrade(Exclusive, Time(5))),
    ]);
}

#[test]
fn the_end_of_a_session_grants_none_of_its_waiters() {
    let waiter = |mode| Request {
        waits: true,
        session: Some(0),
        ..request(mode, 20)
    };
    agrees(&[
        Acquire(FIRST, request(Shared, 9)),
        Open(1, 2, Time(20), Some(Time(20))),
        Acquire(SECOND, waiter(Exclusive)),
        Acquire(SECOND, waiter(Shared)),
        Operation::Session(true, 0, SessionCall::Drop),
        Acquire(SECOND, request(Shared, 20)),
    ]);
}

#[test]
fn a_watch_by_token_names_the_expiry_of_a_lease_that_another_node_has_shortened() {
    agrees(&[
        Acquire(FIRST, request(Shared, 20)),
        Pass(1),
        Token(FIRST, 0, TokenCall::Watch),
        Token(SECOND, 0, TokenCall::SetTtl(Time(9))),
        Pass(16),
    ]);
}

#[test]
fn a_session_ends_its_leases_before_its_waiters_leave() {
    let waiter = |mode, session| Request {
        waits: true,
        session,
        ..request(mode, 20)
    };
    let lingering = Request {
        min_hold: Some(Time(20)),
        ..waiter(Shared, Some(0))
    };
    agrees(&[
        Open(0, 1, Time(5), None),
        Acquire(FIRST, lingering),
        Acquire(FIRST, waiter(Exclusive, Some(0))),
        Acquire(SECOND, waiter(Shared, None)),
        Operation::Session(true, 0, SessionCall::Close),
    ]);
}
