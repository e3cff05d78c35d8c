//! The time of the log across leaders whose clocks are skewed.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::Config;
use tenure::replica::{Command, Outcome, Replica};
use tenure::{Checkpoint, Key, OwnerId, Timestamp};
use tenure_test_support::effort::sample;
use tenure_test_support::setup::{HOUR, SECOND};

use crate::replica::SEED;

const KEY: Key = Key::from_raw(7);
const TTL: Duration = Duration::from_secs(10);

/// Where a leader takes the time of a command from.
#[derive(Clone, Copy)]
enum Rule {
    /// The documented rule: the last committed time, plus the time since the takeover.
    LastCommitted,
    /// The reading of its own clock.
    OwnClock,
}

/// A log whose leaders follow each other. At the start, a lease on [`KEY`] is granted.
struct Group {
    rule: Rule,
    replica: Replica,
    /// The true time since the grant, which no node knows.
    age: Duration,
    /// How far the leader's clock is ahead of `age`.
    skew: Duration,
    /// The log's time and the leader's clock at the takeover.
    takeover: (Timestamp, Duration),
}

impl Group {
    fn new(rule: Rule, skew: Duration) -> Self {
        let mut group = Self {
            rule,
            replica: Replica::new(SEED).unwrap(),
            age: Duration::ZERO,
            skew,
            takeover: (Timestamp::ZERO, skew),
        };
        assert!(group.grants_to(1));
        group
    }

    fn leader_clock(&self) -> Duration {
        self.age + self.skew
    }

    /// The next leader has only a snapshot, which has to carry the time.
    fn fail_over(&mut self, outage: Duration, skew: Duration) {
        let snapshot = Checkpoint::from_bytes(&self.replica.checkpoint().to_bytes()).unwrap();
        self.replica = Replica::from_checkpoint(&snapshot).unwrap();
        self.age += outage;
        self.skew = skew;
        self.takeover = (self.replica.now(), self.leader_clock());
    }

    fn commit(&mut self, command: &Command) -> Outcome {
        let (log_time, local_time) = match self.rule {
            Rule::LastCommitted => self.takeover,
            Rule::OwnClock => (Timestamp::ZERO, Duration::ZERO),
        };
        let time = log_time.saturating_add(self.leader_clock().saturating_sub(local_time));
        let index = self.replica.last_applied() + 1;
        self.replica.apply(command, time, index).unwrap()
    }

    fn grants_to(&mut self, owner: u64) -> bool {
        let outcome = self.commit(&Command::acquire(KEY, OwnerId(owner), TTL));
        matches!(outcome, Outcome::Granted { .. })
    }

    /// Tries to acquire the key once a second, and returns the true time of the grant.
    fn next_grant(&mut self) -> Duration {
        while !self.grants_to(2) {
            self.age += SECOND;
            assert!(self.age < 2 * HOUR, "the lease does not end");
        }
        self.age
    }
}

/// Returns how long the lease lasts if the leader fails after 4 s, for 3 s.
fn lifetime(rule: Rule, old_skew: Duration, new_skew: Duration) -> Duration {
    let mut group = Group::new(rule, old_skew);
    group.age += 4 * SECOND;
    group.commit(&Command::Advance);
    group.fail_over(3 * SECOND, new_skew);
    group.next_grant()
}

/// I3, in true time.
#[test]
fn a_lease_grows_by_the_outage_whatever_the_clock_skew() {
    for new_skew in [Duration::ZERO, HOUR, 2 * HOUR] {
        let lifetime = lifetime(Rule::LastCommitted, HOUR, new_skew);
        assert_eq!(lifetime, TTL + 3 * SECOND, "{new_skew:?}");
    }
}

#[test]
fn a_leader_that_proposes_its_own_clock_moves_the_deadline_by_the_skew() {
    assert_eq!(lifetime(Rule::OwnClock, HOUR, 2 * HOUR), 7 * SECOND);
    assert_eq!(lifetime(Rule::OwnClock, HOUR, Duration::ZERO), TTL + HOUR);
}

#[test]
fn under_repeated_elections_a_lease_ends_only_if_leaders_commit_the_time() {
    for commits_time in [false, true] {
        let mut group = Group::new(Rule::LastCommitted, Duration::ZERO);
        for _ in 0..20 {
            group.age += TTL / 2;
            if commits_time {
                group.commit(&Command::Advance);
            }
            group.fail_over(SECOND, HOUR);
        }
        assert_eq!(group.grants_to(2), commits_time);
    }
}

proptest! {
    #![proptest_config(Config { failure_persistence: None, ..Config::with_cases(sample(30)) })]

    /// I3, in true time. Each term has a committed time, an uncommitted rest with the outage, and a
    /// successor's skew.
    #[test]
    fn a_lease_grows_by_exactly_the_time_that_no_leader_has_committed(
        terms in vec((0_u32..3, 0_u32..20, 0_u32..7200), 1..5),
    ) {
        let mut group = Group::new(Rule::LastCommitted, HOUR);
        let mut uncommitted = Duration::ZERO;
        for (committed, lost, skew) in terms {
            group.age += committed * SECOND;
            group.commit(&Command::Advance);
            group.fail_over(lost * SECOND, skew * SECOND);
            uncommitted += lost * SECOND;
        }
        prop_assert_eq!(group.next_grant(), TTL + uncommitted);
    }
}
