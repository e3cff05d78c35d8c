//! Shards with a journal. The simulator tries all features together; these tests name single rules.

mod deltas;
mod deposed;
mod divided;
mod elections;
mod group;
mod holders;
mod holds;
mod lapses;
mod operations;
mod remote;
mod reshaping;
mod resumed;
mod snapshots;
mod spans;
mod threads;
mod unfinished;
mod verdicts;
mod waits;

use tenure::node::LogReplica;
use tenure::{DurableError, FencingToken, Key, Prevention, Remedy, Transaction, TransactionError};

use self::group::{Group, Route, commit_alone, lead_alone, local_node};
use super::*;

const ALL: std::ops::Range<u32> = 0..4;
const HASHED: Routing = Routing::Hashed { slots: 4 };

fn all() -> Span {
    Span::keys("", "")
}

/// The first one has [`LONG_NAME`].
fn halves() -> [Span; 2] {
    [Span::keys("", "m"), Span::keys("m", "")]
}

/// The first log has all keys, and the second one none.
fn with_empty_log() -> Group {
    Group::with(Routing::Ranges, [vec![all()], vec![]], builder)
}

/// Each half is in a log of its own, and older transactions wound younger ones.
fn with_two_logs() -> Group {
    Group::with(
        Routing::Ranges,
        halves().map(|half| vec![half]),
        |routing, clock| {
            let locks = LockManager::builder().clock(clock.clone());
            Node::builder("test", routing).locks(locks.deadlock_prevention(Prevention::WoundWait))
        },
    )
}

fn take(node: &Node, key: impl tenure::ToKey) -> FencingToken {
    node.try_acquire(key, 1, TTL).unwrap().detach()
}

/// Polls a call once. A coordinator carries an end on after that.
fn start<F: IntoFuture>(call: F) -> Option<F::Output> {
    Task::new(call.into_future()).poll()
}

#[track_caller]
fn assert_lost<T: std::fmt::Debug>(answer: &Result<T, TransactionError>) {
    let is_lost = matches!(answer, Err(TransactionError::Lost { .. }));
    assert!(is_lost, "{answer:?}");
}

/// The subject of a request: a key, or a range.
#[derive(Clone, Copy, Debug)]
enum Subject {
    Key,
    Range,
}

impl Subject {
    async fn lock(
        self,
        node: &Node,
        transaction: &mut Transaction<'_>,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        match self {
            Self::Key => transaction.lock(LONG_NAME, mode).await,
            Self::Range => {
                let space = node.space("index");
                transaction.lock_byte_range(&space, "p".."q", mode).await
            }
        }
    }

    /// Locks it by the coordinator. The grant does not commit.
    #[track_caller]
    fn grant(self, group: &Group, transaction: &mut Transaction<'_>, mode: Mode) -> FencingToken {
        Task::new(self.lock(&group.client, transaction, mode)).granted()
    }

    fn key(self, node: &Node) -> Key {
        match self {
            Self::Key => node.key(LONG_NAME),
            Self::Range => node.space("index").byte_key("p".."q"),
        }
    }

    /// Whether a holder on that node excludes the mode.
    fn refuses(self, node: &Node, mode: Mode) -> bool {
        let mut rival = node.transaction(99, TTL);
        let answer = match self {
            Self::Key => rival.try_lock(LONG_NAME, mode),
            Self::Range => rival.try_lock_byte_range(&node.space("index"), "p".."q", mode),
        };
        matches!(answer, Err(AcquireError::Held { .. }))
    }
}

fn each_case(test: impl Fn(Subject, &Group)) {
    for subject in [Subject::Key, Subject::Range] {
        for group in Group::of_each_routing() {
            println!("{subject:?}, {:?}", group.routing);
            test(subject, &group);
        }
    }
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
        for leader in [1, 2] {
            group.pass(10, || ());
            group.take_over(leader);
            for (mode, token) in modes.into_iter().zip(tokens) {
                assert_eq!(
                    group[leader].validate(name(mode), token).unwrap().mode,
                    mode
                );
                assert!(group[leader].try_acquire(name(mode), 2, TTL).is_err());
            }
        }
        assert_eq!(group.lens(), [0, 0, 6]);
        group.pass(11, || ());
        assert!(take(&group[2], name(modes[0])) > tokens[5], "I2");
        group.commit(2);
        assert_eq!(group.counts(), [1; 3]);
    }
}

#[test]
fn the_end_of_a_lease_by_expiry_is_in_the_log() {
    for group in Group::of_each_routing() {
        let sizes = || [0, 1, 2].map(|at| group.snapshot(at).len());
        (0..100_u64).for_each(|key| _ = take(&group[0], key));
        group.commit(0);
        group.take_over(1);
        assert!(sizes().iter().all(|&size| size > 1_600));
        group.pass(31, || ());
        group.commit(1);
        assert!(sizes().iter().all(|&size| size < 200), "{:?}", sizes());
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
            let before = group[0].local_holders(LONG_NAME).unwrap();
            assert_eq!(group.commit(0).len(), 1, "{name}");
            group.take_over(1);
            assert_eq!(group[1].local_holders(LONG_NAME).unwrap(), before, "{name}");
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
        group.take_over(1);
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
        assert_eq!(group.cut(0), None);
    }
}

#[test]
fn the_guards_of_a_deposed_leader_end_and_a_committed_lease_lives_on_by_token() {
    for group in Group::of_each_routing() {
        let kept = group[0].try_acquire(LONG_NAME, 1, TTL).unwrap();
        group.commit(0);
        let lost = group[0].try_acquire("late", 1, TTL).unwrap();
        let waiting = lost.durable();
        group.take_over(1);

        assert_eq!(waiting.wait().unwrap_err().remedy(), Remedy::Elsewhere);
        for guard in [&kept, &lost] {
            assert!(!guard.is_live());
            assert_eq!(guard.renew(TTL).unwrap_err().remedy(), Remedy::Elsewhere);
        }
        let asked = group[1].durable("late", lost.token());
        group.commit(1);
        assert!(matches!(asked.wait(), Err(DurableError::Lost { .. })));
        group[1].renew(LONG_NAME, kept.token(), TTL).unwrap();
        group.commit(1);

        group.take_over(0);
        assert!(kept.is_live() && !lost.is_live());
        kept.release().unwrap();
        group.commit(0);
        assert_eq!(group.counts(), [0; 3]);
    }
}

#[test]
fn a_lease_whose_end_has_not_committed_is_back_on_the_next_leader() {
    for is_cut in [false, true] {
        for group in Group::of_each_routing() {
            let token = take(&group[0], LONG_NAME);
            group.commit(0);
            group[0].revoke(LONG_NAME).unwrap();
            assert!(!is_cut || group.cut(0).is_some());
            group.take_over(1);
            group[1].renew(LONG_NAME, token, TTL).unwrap();
            group[1].release(LONG_NAME, token).unwrap();
            assert_eq!(group[1].len(), 0);
        }
    }
}

#[test]
fn a_lock_that_expires_without_a_leader_leaves_its_lock_delay_and_does_not_come_back() {
    let group = Group::new(HASHED, ALL);
    let lease = group[0].acquire("a", 1, TTL).lock_delay(10 * SECOND).wait();
    let token = lease.unwrap().detach();
    group.commit(0);
    group.pass(35, || ());
    group.take_over(1);
    assert!(group[1].validate("a", token).is_err());
    let refused = group[1].try_acquire("a", 2, TTL);
    assert!(matches!(refused, Err(AcquireError::Delayed { .. })));
    assert_eq!(group.counts(), [0; 3]);
    group.pass(6, || ());
    assert!(take(&group[1], "a") > token);
}

#[test]
fn dropping_a_replica_closes_its_shards_and_no_others() {
    let node = local_node(BY_CALLER, &ManualClock::new());
    let replicas = [0_u32, 1].map(|slot| LogReplica::new(&node, slot.into(), slot).unwrap());
    replicas.iter().for_each(lead_alone);
    let leases = [0, 1].map(|slot| node.shard(slot).try_acquire("a", 1, TTL).unwrap());
    let [failed, durable] = leases.each_ref().map(tenure::Lease::durable);
    let [dropped, kept] = replicas;
    drop(dropped);
    commit_alone(&kept);
    assert_eq!(failed.wait().unwrap_err().remedy(), Remedy::Elsewhere);
    durable.wait().unwrap();
    assert_eq!(leases.each_ref().map(tenure::Lease::is_live), [false, true]);
}
