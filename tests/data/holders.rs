//! The holders in the exports, logs and streams since 8bd0bbba, and what each of them has to find
//! on its next node. `Scene` in `8bd0bbba/write.rs` has what they did before.

mod since_0_3;
mod since_0_4;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tenure::node::{Node, NodeBuilder, Routing, Span};
use tenure::{
    AcquireError, Builder, FencingToken, HolderId, Key, KeyHash, LockManager, ManualClock, Mode,
    OwnerId, Prevention, Shard, TransactionError, TransactionPart,
};
use tenure_test_support::task::Task;

use crate::{json, token};

pub(crate) const V0_2: &str = "8bd0bbba";
pub(crate) const V0_3: &str = "d0c58f8f";
pub(crate) const V0_4: &str = "62ec134f";

pub(crate) const SECOND: Duration = Duration::from_secs(1);
const LONG_NAME: &str = "a name of more than fifteen bytes";

/// The nodes of one cluster, and the shard that has the locks.
pub(crate) struct Setup {
    pub(crate) release: &'static str,
    pub(crate) name: &'static str,
    pub(crate) routing: Routing,
    pub(crate) hash: KeyHash,
    pub(crate) span: Span,
    /// All slots or keys, and the same in two parts.
    pub(crate) all: Span,
    pub(crate) halves: [Span; 2],
}

/// Those of all three releases.
pub(crate) fn setups() -> impl Iterator<Item = Setup> {
    [V0_2, V0_3, V0_4].into_iter().flat_map(setups_of)
}

pub(crate) fn setups_of(release: &'static str) -> [Setup; 4] {
    let slots = |name, routing, hash, span| Setup {
        release,
        name,
        routing,
        hash,
        span,
        all: Span::slots(0..1024),
        halves: [0..512, 512..1024].map(Span::slots),
    };
    let (hashed, caller) = (
        Routing::Hashed { slots: 1024 },
        Routing::Caller { slots: 1024 },
    );
    let ranges = Setup {
        release,
        name: "ranges",
        routing: Routing::Ranges,
        hash: KeyHash::default(),
        span: Span::keys("", "t"),
        all: Span::keys("", ""),
        halves: [Span::keys("", "m"), Span::keys("m", "")],
    };
    [
        slots("hashed", hashed, KeyHash::default(), Span::slots(0..1023)),
        slots("xxh3", hashed, KeyHash::Xxh3, Span::slots(0..1023)),
        slots("caller", caller, KeyHash::default(), Span::from(7)),
        ranges,
    ]
}

impl Setup {
    /// The name of its file with that ending.
    pub(crate) fn file(&self, ending: &str) -> String {
        format!("{}/{}{ending}", self.release, self.name)
    }

    pub(crate) fn builder(&self, locks: Builder) -> NodeBuilder {
        let locks = locks.key_hash(self.hash).introspection(true);
        let locks = locks.deadlock_prevention(Prevention::WoundWait);
        Node::builder("bank", self.routing).locks(locks)
    }

    pub(crate) fn node(&self, clock: &ManualClock) -> Node {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        self.builder(locks).build().unwrap()
    }
}

pub(crate) fn id(owner: u64) -> HolderId {
    HolderId::new(owner, 1)
}

/// A lock, with its remaining time.
type Row = (Key, OwnerId, FencingToken, Mode, Duration);

/// What the old version had told the holders, and its list of their locks.
pub(crate) struct Told {
    name: String,
    /// Tokens, and a few other numbers.
    pub(crate) numbers: BTreeMap<String, u64>,
    pub(crate) locks: Vec<Row>,
}

impl Told {
    pub(crate) fn read(name: &str) -> Self {
        let file = json(&format!("{name}.holders.json"));
        let (numbers, locks) = file.as_array().unwrap().split_first().unwrap();
        Self {
            name: name.to_owned(),
            numbers: serde_json::from_value(numbers.clone()).unwrap(),
            locks: serde_json::from_value(Value::from(locks)).unwrap(),
        }
    }

    fn is_of(&self, release: &str) -> bool {
        self.name.starts_with(release)
    }

    fn token(&self, label: &str) -> FencingToken {
        token(self.numbers[label])
    }

    /// The node has these locks and no others. The time of each differs by `slack` at most.
    pub(crate) fn assert_listed_by(&self, node: &Node, slack: Duration) {
        let mut found: Vec<_> = node.iter().collect();
        found.retain(|lock| !since_0_3::has_divided_range(lock.owner));
        found.sort_by_key(|lock| (lock.key, lock.token));
        let mut expected = self.locks.clone();
        expected.retain(|row| !since_0_3::has_divided_range(row.1));
        expected.sort_by_key(|row| (row.0, row.2));
        assert_eq!(found.len(), expected.len(), "{}: {found:#?}", self.name);
        for (lock, (key, owner, token, mode, remaining)) in found.iter().zip(expected) {
            let found = (lock.key, lock.owner, lock.token, lock.mode);
            assert_eq!(found, (key, owner, token, mode), "{}", self.name);
            // The next node may renew these at once.
            if [OwnerId(11), OwnerId(23)].contains(&owner) {
                continue;
            }
            let difference = lock.remaining.abs_diff(remaining);
            assert!(
                difference <= slack,
                "{}: {lock:?}: {remaining:?}",
                self.name
            );
        }
    }
}

/// The holders on their next node.
pub(crate) struct Holders<'a> {
    pub(crate) told: &'a Told,
    pub(crate) node: &'a Node,
    pub(crate) shard: Shard<'a>,
    /// The TTL that most of them have asked for.
    pub(crate) ttl: Duration,
    /// Commits the changes of the node, if it has a journal that does not do that by itself.
    pub(crate) commit_deltas: &'a dyn Fn(),
}

impl Holders<'_> {
    /// Each holder goes on with its work, and ends.
    pub(crate) fn assert_all_go_on(&self) {
        println!("the holders of {}", self.told.name);
        self.assert_names_are_shown();
        self.assert_leases_are_held();
        self.assert_entries_are_counted();
        self.assert_steps_are_undone();
        self.assert_ages_decide();
        self.assert_losses_are_reported();
        self.assert_ranges_are_held();
        self.assert_guards_have_left_their_locks();
        self.assert_sessions_go_on();
        self.assert_ended_holders_stay_ended();
        if !self.told.is_of(V0_2) {
            self.assert_those_of_0_3_go_on();
        }
        if self.told.is_of(V0_4) {
            self.assert_those_of_0_4_go_on();
        }
    }

    fn part(&self, owner: u64) -> TransactionPart<'_> {
        self.shard.transaction_by_id(id(owner), self.ttl)
    }

    /// The owner and the mode of each lock of a key.
    fn locks_of(&self, name: &str) -> Vec<(u64, Mode)> {
        let holders = self.shard.holders(name).unwrap();
        let mut locks: Vec<_> = holders.iter().map(|it| (it.owner.0, it.mode)).collect();
        locks.sort_by_key(|(owner, _)| *owner);
        locks
    }

    #[track_caller]
    fn assert_held(&self, name: &str) {
        let refused = self.shard.try_acquire(name, 99, self.ttl).unwrap_err();
        let is_held = matches!(refused, AcquireError::Held { .. });
        assert!(is_held, "{name}: I1: {refused:?}");
    }

    #[track_caller]
    fn assert_free(&self, name: &str) {
        let next = self.shard.try_acquire(name, 99, self.ttl).expect(name);
        assert!(next.token() > self.told.token("released"), "{name}: I2");
    }

    /// Prepares and commits a transaction that holds the keys with these names.
    fn finish(&self, part: TransactionPart<'_>, names: &[&str]) {
        let locks = || names.iter().map(|name| (name, self.told.token(name)));
        let prepared = part.prepare(locks());
        (self.commit_deltas)();
        assert_eq!(prepared.wait(), Ok(()), "{names:?}");
        for name in names {
            self.assert_held(name);
        }
        assert_eq!(part.commit(locks()).wait(), Ok(()), "{names:?}");
        for name in names {
            self.assert_free(name);
        }
    }

    fn assert_names_are_shown(&self) {
        let keys = self.node.snapshot();
        let key = keys.iter().find(|it| it.name.as_deref() == Some(LONG_NAME));
        assert_eq!(key.expect(LONG_NAME).holders[0].owner, OwnerId(3));
    }

    fn assert_leases_are_held(&self) {
        for (name, labels) in [
            ("plain", &["plain"][..]),
            (LONG_NAME, &["long name"]),
            ("readers", &["reader 4", "reader 5"]),
            ("permits", &["permits"]),
            ("intention", &["intention"]),
            ("given", &["given"]),
        ] {
            for label in labels {
                self.assert_held(name);
                let token = self.told.token(label);
                self.shard.renew(name, token, self.ttl).expect(label);
                self.shard.release(name, token).expect(label);
            }
            self.assert_free(name);
        }
        self.assert_free("freed");
        self.assert_free("released");
        let refused = self.shard.try_acquire("kept free", 99, self.ttl);
        assert!(matches!(refused, Err(AcquireError::Delayed { .. })));
    }

    /// It was entered four times, and released once.
    fn assert_entries_are_counted(&self) {
        let again = self.shard.acquire("entries", 9, self.ttl).reentrant();
        let token = again.try_now().unwrap().detach();
        assert_eq!(token, self.told.token("entries"));
        for _ in 0..4 {
            self.assert_held("entries");
            self.shard.release("entries", token).unwrap();
        }
        self.assert_free("entries");
    }

    /// Step 3 has upgraded the lock of step 1, and step 4 was rolled back.
    fn assert_steps_are_undone(&self) {
        let part = self.part(20);
        let repeated = part.at_step(5).try_lock("steps/5", Mode::Exclusive);
        assert_eq!(repeated, Ok(self.told.token("steps/5")));
        let late = part.at_step(4).try_lock("steps/undone", Mode::Exclusive);
        assert!(
            matches!(late, Err(AcquireError::Aborted { .. })),
            "{late:?}"
        );
        self.assert_free("steps/undone");
        assert_eq!(self.locks_of("steps/1"), [(20, Mode::Exclusive)]);
        part.rollback(3..6).wait().unwrap();
        assert_eq!(self.locks_of("steps/1"), [(20, Mode::Shared)]);
        self.assert_free("steps/5");
        self.finish(part, &["steps/2"]);
        self.assert_free("steps/1");
    }

    /// Under wound-wait: 21 has the age 2,000 and is prepared, and 22 has the age 500.
    fn assert_ages_decide(&self) {
        let ask = |owner, age, name| self.part(owner).with_age(age).lock(name, Mode::Exclusive);
        drop(Task::pending(ask(90, 1, "prepared")));
        let further = self.part(21).try_lock("further", Mode::Exclusive);
        assert_eq!(further, Err(AcquireError::Prepared));
        self.finish(self.part(21), &["prepared"]);

        drop(Task::pending(ask(91, 501, "aged")));
        assert_eq!(self.part(22).keep_alive().wait(), Ok(()));
        ask(92, 499, "aged").wait_timeout(60 * SECOND).unwrap();
        let by = Some(OwnerId(92));
        let wounded = self.part(22).keep_alive().wait();
        assert_eq!(wounded, Err(TransactionError::Aborted { by }));
    }

    /// A lock of 24 was revoked, and 29 has wounded 28.
    fn assert_losses_are_reported(&self) {
        let lost = Err(TransactionError::Lost {
            key: self.shard.key("loser/lost"),
            token: self.told.token("loser/lost"),
        });
        assert_eq!(self.part(24).keep_alive().wait(), lost);
        self.assert_held("loser/kept");
        self.part(24).abort().wait().unwrap();
        self.assert_free("loser/kept");

        let by = Some(OwnerId(29));
        let wounded = self.part(28).keep_alive().wait();
        assert_eq!(wounded, Err(TransactionError::Aborted { by }));
        self.finish(self.part(29), &["fought for"]);
    }

    /// The range `10..20` is of step 1, and the others of step 0.
    fn assert_ranges_are_held(&self) {
        let space = self.shard.space("index");
        let rival = || self.shard.transaction(99, self.ttl);
        let is_held = |answer| match answer {
            Ok(token) => {
                assert!(token > self.told.token("released"), "I2");
                false
            }
            Err(AcquireError::Held { .. }) => true,
            Err(other) => panic!("{other}"),
        };
        let numbers = || {
            [4, 5, 9, 10, 19, 20]
                .map(|at| is_held(rival().try_lock_at(&space, at, Mode::Exclusive)))
        };
        let names = || {
            [LONG_NAME, "a name of more than fifteen", "o", "p", "s"]
                .map(|at| is_held(rival().try_lock_bytes(&space, at, Mode::Exclusive)))
        };
        assert_eq!(numbers(), [false, true, false, true, true, false]);
        assert_eq!(names(), [true, false, false, true, true]);
        assert!(!is_held(rival().try_lock_at(&space, 15, Mode::Shared)));

        let part = self.part(25);
        part.rollback(1..2).wait().unwrap();
        assert_eq!(numbers(), [false, true, false, false, false, false]);
        let locks = [(space.key(5..=5), self.told.token("5"))];
        part.commit(locks).wait().unwrap();
        assert_eq!((numbers(), names()), ([false; 6], [false; 5]));
    }

    /// The guard of 30 was detached after a savepoint. That of 31 has stayed on the old node.
    fn assert_guards_have_left_their_locks(&self) {
        let id = HolderId::new(30, self.told.numbers["transaction 30"]);
        let part = self.shard.transaction_by_id(id, self.ttl);
        let step = self.told.numbers["savepoint"];
        self.assert_held("detached/1");
        part.rollback(step..step + 1).wait().unwrap();
        self.assert_free("detached/1");
        self.finish(part, &["detached/0"]);

        self.assert_held("guarded");
        let mut resumed = self.shard.transaction(31, self.ttl);
        let lock = (self.shard.key("guarded"), self.told.token("guarded"));
        resumed.resume([lock]).unwrap();
        resumed.commit().unwrap();
        self.assert_free("guarded");
    }

    fn assert_sessions_go_on(&self) {
        let session = self.shard.session_by_id(id(40), self.ttl).unwrap();
        session.keep_alive().unwrap();
        // It was entered twice.
        let token = self.told.token("session/entries");
        self.shard.release("session/entries", token).unwrap();
        let again = session.acquire("session/entries").reentrant().try_now();
        assert_eq!(again.unwrap().detach(), token);
        let names = ["session/a", "session/b", "session/entries"];
        for name in names {
            self.assert_held(name);
        }
        session.close().unwrap();
        for name in names {
            self.assert_free(name);
        }

        self.assert_held("session/guarded");
        let id = HolderId::new(43, self.told.numbers["session 43"]);
        let session = self.shard.session_by_id(id, self.ttl).unwrap();
        session.close().unwrap();
        self.assert_free("session/guarded");
    }

    /// A late request revives none of them.
    fn assert_ended_holders_stay_ended(&self) {
        for (owner, name) in [(26, "committed"), (27, "aborted")] {
            let late = self.part(owner).try_lock(name, Mode::Exclusive);
            assert!(
                matches!(late, Err(AcquireError::Aborted { .. })),
                "{late:?}"
            );
            self.assert_free(name);
        }
        let commit = |owner, name| self.part(owner).commit([(name, self.told.token(name))]);
        assert_eq!(commit(26, "committed").wait(), Ok(()));
        let aborted = Err(TransactionError::Aborted { by: None });
        assert_eq!(commit(27, "aborted").wait(), aborted);
        self.assert_session_is_over(41, "closed");
    }

    fn assert_session_is_over(&self, owner: u64, name: &str) {
        let session = self.shard.session_by_id(id(owner), self.ttl);
        let late = session.and_then(|session| session.try_acquire(name).map(drop));
        assert_eq!(late, Err(AcquireError::SessionOver), "{name}");
        self.assert_free(name);
    }

    /// Each lock ends at its time. They were stored 10 s after their grants, and only two holders
    /// send a heartbeat.
    fn assert_all_end_in_time(&self, clock: &ManualClock) {
        self.assert_session_is_over(42, "expired");
        let mut names = vec![
            ("kept free", 20),
            ("plain", 50),
            ("entries", 50),
            ("detached/0", 50),
            ("session/guarded", 50),
            ("steps/2", 90),
            ("session/b", 90),
            ("aged", 60),
            ("delayed", 80),
            ("prolonged", 90),
            ("renewed", 110),
            ("automatic", 110),
        ];
        if !self.told.is_of(V0_2) {
            names.extend(since_0_3::ENDS);
        }
        if self.told.is_of(V0_4) {
            names.extend(since_0_4::ENDS);
        }
        for second in 1..=120 {
            clock.advance(SECOND);
            self.node.advance();
            if second == 30 {
                self.part(20).keep_alive().wait().unwrap();
                let session = self.shard.session_by_id(id(40), self.ttl).unwrap();
                session.keep_alive().unwrap();
            }
            for &(name, end) in names.iter().filter(|(_, end)| second != *end) {
                let is_free = self.shard.try_acquire(name, 99, SECOND).is_ok();
                let file = &self.told.name;
                assert_eq!(is_free, second > end, "{file}: {name}: {second} s");
            }
        }
        assert!(self.node.is_empty());
    }
}

/// Checks each holder on a node that `open` gives the stored locks. It returns a function that
/// commits the node's deltas.
pub(crate) fn assert_opened_whole<F: Fn()>(setup: &Setup, told: &Told, open: impl Fn(&Node) -> F) {
    for holders_call in [true, false] {
        let clock = ManualClock::new();
        clock.advance(77 * SECOND);
        let node = setup.node(&clock);
        let commit_deltas = open(&node);
        told.assert_listed_by(&node, SECOND / 10);
        let holders = Holders {
            told,
            node: &node,
            shard: node.shard(&setup.span),
            ttl: 60 * SECOND,
            commit_deltas: &commit_deltas,
        };
        if holders_call {
            holders.assert_all_go_on();
        } else {
            holders.assert_all_end_in_time(&clock);
        }
    }
}
