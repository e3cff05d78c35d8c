//! The holders in the exports, logs and streams since 8bd0bbba, and what their next node has to
//! keep of them. `Scene` in `8bd0bbba/write.rs` has what they did before.
//!
//! Many of them have called by id. Their locks go on by token, are resumed, or end at their time.

mod since_0_3;
mod since_0_4;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;
use tenure::node::inspect::{Lock, Query};
use tenure::node::{Node, NodeBuilder, Routing, Span};
use tenure::{
    AcquireError, Builder, FencingToken, HolderId, Key, KeyHash, LockManager, ManualClock, Mode,
    OwnerId, Prevention, Shard,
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
        let node = Node::builder("bank", self.routing).locks(locks);
        node.grant_before_durable()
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
}

impl Holders<'_> {
    /// Each holder goes on with its work, and ends.
    pub(crate) fn assert_all_go_on(&self) {
        println!("the holders of {}", self.told.name);
        self.assert_names_are_shown();
        self.assert_leases_are_held();
        self.assert_entries_are_counted();
        self.assert_steps_are_kept();
        self.assert_ages_decide();
        self.assert_losses_stay();
        self.assert_ranges_are_held();
        self.assert_guards_have_left_their_locks();
        self.assert_sessions_are_whole();
        for name in ["committed", "aborted", "closed"] {
            self.assert_free(name);
        }
        if !self.told.is_of(V0_2) {
            self.assert_those_of_0_3_go_on();
        }
        if self.told.is_of(V0_4) {
            self.assert_those_of_0_4_go_on();
        }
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

    #[track_caller]
    fn assert_valid(&self, name: &str, label: &str, owner: u64, mode: Mode) {
        let lock = self.shard.validate(name, self.told.token(label));
        let lock = lock.expect(label);
        assert_eq!((lock.owner, lock.mode), (OwnerId(owner), mode), "{label}");
        self.assert_held(name);
    }

    #[track_caller]
    fn assert_passed_on(&self, name: &str, label: &str) {
        let next = self.shard.try_acquire(name, 99, self.ttl).expect(name);
        assert!(next.token() > self.told.token(label), "{label}: I2");
    }

    fn listed(&self, owner: u64) -> Vec<Lock> {
        let query = Query::new().owner(owner);
        self.node.inspect().locks(query).wait().items
    }

    fn end(&self, id: HolderId) {
        // The first poll frees its locks. With a journal, the answer needs a commit.
        Task::new(self.node.inspect().force_end(id)).poll();
    }

    /// These locks have one holder, and end with it. Returns its id.
    #[track_caller]
    fn assert_end_together(&self, owner: u64, locks: &[(&str, Mode)]) -> HolderId {
        for &(name, mode) in locks {
            self.assert_valid(name, name, owner, mode);
        }
        let listed = self.listed(owner);
        let id = listed[0].holder.expect("it has an id");
        assert_eq!(listed.len(), locks.len(), "{listed:#?}");
        assert!(listed.iter().all(|it| it.holder == Some(id)), "{listed:#?}");
        self.end(id);
        for (name, _) in locks {
            self.assert_passed_on(name, name);
        }
        id
    }

    /// A new transaction of the owner resumes the locks with these names, and commits.
    #[track_caller]
    fn finish(&self, owner: u64, names: &[&str]) {
        let mut work = self.shard.transaction(owner, self.ttl);
        for name in names {
            self.assert_held(name);
            let lock = (self.shard.key(name), self.told.token(name));
            work.resume([lock]).expect(name);
        }
        work.commit().unwrap();
        for name in names {
            self.assert_passed_on(name, name);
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
    fn assert_steps_are_kept(&self) {
        self.assert_free("steps/undone");
        let locks = ["steps/1", "steps/2", "steps/5"].map(|name| (name, Mode::Exclusive));
        assert_eq!(self.assert_end_together(20, &locks), id(20));
    }

    /// Under wound-wait: 21 has the age 2,000 and is prepared, and 22 has the age 500.
    fn assert_ages_decide(&self) {
        let aged = |age| self.shard.transaction(90, self.ttl).with_age(age);
        drop(Task::pending(aged(1).lock("prepared", Mode::Exclusive)));
        assert!(self.listed(21)[0].is_prepared);
        self.finish(21, &["prepared"]);

        drop(Task::pending(aged(501).lock("aged", Mode::Exclusive)));
        self.assert_valid("aged", "aged", 22, Mode::Exclusive);
        let mut older = aged(499);
        let request = older.lock("aged", Mode::Exclusive);
        let token = request.wait_timeout(60 * SECOND).unwrap();
        assert!(token > self.told.token("aged"), "I2");
    }

    /// A lock of 24 was revoked, and 29 has wounded 28.
    fn assert_losses_stay(&self) {
        self.assert_free("loser/lost");
        let kept = [("loser/kept", Mode::Exclusive)];
        assert_eq!(self.assert_end_together(24, &kept), id(24));
        assert_eq!(self.listed(28), []);
        self.finish(29, &["fought for"]);
    }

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

        let mut work = self.shard.transaction(25, self.ttl);
        let lock = (space.key(10..20), self.told.token("10..20"));
        work.resume([lock]).unwrap();
        work.commit().unwrap();
        assert_eq!(numbers(), [false, true, false, false, false, false]);
        self.end(id(25));
        assert_eq!((numbers(), names()), ([false; 6], [false; 5]));
    }

    /// The guard of 30 was detached after a savepoint. That of 31 has stayed on the old node.
    fn assert_guards_have_left_their_locks(&self) {
        let locks = ["detached/0", "detached/1"].map(|name| (name, Mode::Exclusive));
        let id = HolderId::new(30, self.told.numbers["transaction 30"]);
        assert_eq!(self.assert_end_together(30, &locks), id);
        self.finish(31, &["guarded"]);
    }

    fn assert_sessions_are_whole(&self) {
        let listed = [self.listed(40), self.listed(43)].concat();
        assert!(listed.iter().all(|lock| lock.in_session), "{listed:#?}");
        // It was entered twice.
        let token = self.told.token("session/entries");
        self.shard.release("session/entries", token).unwrap();
        let locks = [
            ("session/a", Mode::Exclusive),
            ("session/b", Mode::Shared),
            ("session/entries", Mode::Exclusive),
        ];
        assert_eq!(self.assert_end_together(40, &locks), id(40));

        let locks = [("session/guarded", Mode::Exclusive)];
        let id = HolderId::new(43, self.told.numbers["session 43"]);
        assert_eq!(self.assert_end_together(43, &locks), id);
    }

    /// Each lock ends at its time. They were stored 10 s after their grants.
    fn assert_all_end_in_time(&self, clock: &ManualClock) {
        self.assert_free("expired");
        let mut names = vec![
            ("kept free", 20),
            ("plain", 50),
            ("entries", 50),
            ("detached/0", 50),
            ("session/guarded", 50),
            ("steps/2", 50),
            ("session/b", 60),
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
            for &(name, end) in names.iter().filter(|(_, end)| second != *end) {
                let is_free = self.shard.try_acquire(name, 99, SECOND).is_ok();
                let file = &self.told.name;
                assert_eq!(is_free, second > end, "{file}: {name}: {second} s");
            }
        }
        assert!(self.node.is_empty());
    }
}

/// Checks each holder on a node that `open` gives the stored locks. Its result is kept
/// meanwhile.
pub(crate) fn assert_opened_whole<T>(setup: &Setup, told: &Told, open: impl Fn(&Node) -> T) {
    for holders_call in [true, false] {
        let clock = ManualClock::new();
        clock.advance(77 * SECOND);
        let node = setup.node(&clock);
        let _replicas = open(&node);
        told.assert_listed_by(&node, SECOND / 10);
        let holders = Holders {
            told,
            node: &node,
            shard: node.shard(&setup.span),
            ttl: 60 * SECOND,
        };
        if holders_call {
            holders.assert_all_go_on();
        } else {
            holders.assert_all_end_in_time(&clock);
        }
    }
}
