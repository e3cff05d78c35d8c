//! Leases that can share a key.

use super::*;
use crate::types::{OwnerId, Tick, Token};

const KEY: u128 = 1;

impl Bench {
    fn share(&mut self, mode: Mode, ttl: u64) -> Result<TableGrant, GrantRefusal> {
        let mut ask = self.ask(KEY, ttl, Token::NONE);
        ask.mode = mode;
        // The fast path and the long one agree.
        let stamp = DeadlineStamp::new::<Narrow>(ask.deadline).of_mode(mode);
        let now = self.local.tick;
        let short = self.table.grant_beside(
            &mut self.local,
            (&ask, GateChecks::All(Given::Pinned)),
            &stamp,
            |deadline| deadline > now,
            || true,
        );
        short.map_or_else(|| self.table.grant(&mut self.local, &ask), Ok)
    }

    fn held(&mut self) -> Vec<(Token, Mode)> {
        let name = self.name(KEY, Token::NONE);
        let (found, _) = self.table.all_live(&mut self.local, name.key, name.hash);
        let found = found.iter().map(|lease| &lease.contents);
        found.map(|lease| (lease.token, lease.mode.get())).collect()
    }
}

#[test]
fn shared_leases_coexist_and_conflict_with_others() {
    let mut bench = Bench::new(1);
    let [short, long] = [10, 100].map(|ttl| bench.share(Mode::Shared, ttl).expect("free"));
    assert!(long.token > short.token);
    for _ in 0..2 {
        let refused = bench.grant_at_least(KEY, 10, Token::NONE);
        assert!(
            matches!(refused, Err(GrantRefusal::Held(held)) if held.token == long.token),
            "the one that lasts longest is reported: {refused:?}"
        );
        let permit = bench.share(Mode::Permit { of: 5 }, 10);
        assert!(matches!(permit, Err(GrantRefusal::Held(_))));
    }
    // One expires, deep in the chain; the other stays.
    bench.local.tick = Tick(10);
    assert_eq!(bench.visit(short), WheelVisit::Nothing);
    assert_eq!(bench.leases(), 1);
    assert_eq!(bench.release(KEY, short), Err(LeaseMiss::Expired));
    assert!(bench.grant_at_least(KEY, 10, Token::NONE).is_err());
    assert_eq!(bench.release(KEY, long), Ok(()));
    let alone = bench.grant(KEY, 10);
    assert!(bench.share(Mode::Shared, 10).is_err());
    assert_eq!(bench.release(KEY, alone), Ok(()));
    assert_eq!(bench.leases(), 0);
}

/// The matrix of Gray and Reuter, written out once more.
#[test]
fn intention_modes_are_compatible_as_in_the_literature() {
    use Mode::{Exclusive, IntentionExclusive, IntentionShared, Shared, SharedIntentionExclusive};
    let modes = [
        IntentionShared,
        IntentionExclusive,
        Shared,
        SharedIntentionExclusive,
        Exclusive,
    ];
    let matrix = ["yyyy-", "yy---", "y-y--", "y----", "-----"];
    for (held, row) in modes.into_iter().zip(matrix) {
        for (wanted, expected) in modes.into_iter().zip(row.chars()) {
            let mut bench = Bench::new(1);
            let first = bench.share(held, 10).expect("free");
            let second = bench.share(wanted, 10);
            assert_eq!(second.is_ok(), expected == 'y', "{wanted:?}, {held:?}");
            let mut all = vec![(first.token, held)];
            all.extend(second.ok().map(|second| (second.token, wanted)));
            assert_eq!(bench.held(), all);
        }
    }
}

#[test]
fn permits_are_counted_and_those_that_are_over_are_not() {
    let mut bench = Bench::new(1);
    let three = Mode::Permit { of: 3 };
    let first = bench.share(three, 10).expect("free");
    bench.share(three, 50).expect("two are left");
    bench.share(three, 50).expect("one is left");
    let refused = bench.share(three, 50);
    assert!(matches!(refused, Err(GrantRefusal::Held(held)) if held.token == first.token));
    let more = bench.share(Mode::Permit { of: 4 }, 5);
    assert!(
        matches!(more, Err(GrantRefusal::Held(_))),
        "the holders' limit counts"
    );
    bench.local.tick = Tick(20);
    let last = bench.share(three, 50).expect("one is over");
    assert_eq!(last.handle.mode::<Narrow>(), three);
    assert!(matches!(bench.share(three, 50), Err(GrantRefusal::Held(_))));
    assert_eq!(bench.release(KEY, first), Err(LeaseMiss::Expired));
    assert_eq!(bench.release(KEY, last), Ok(()));
    assert!(bench.share(three, 50).is_ok());
}

#[test]
fn copies_have_the_modes_of_their_leases() {
    let mut bench = Bench::new(1);
    let modes = [Mode::Shared, Mode::IntentionShared];
    let share = |at: usize| (bench.share(modes[at], 400).expect("free"), modes[at]);
    let mut held = Vec::from([0, 1, 1, 0].map(share));
    for round in 0..1_000 {
        // Any of them, and another one: with dead cells, rebuilds, and versions that end.
        let (gone, mode) = held.remove(round % held.len());
        assert_eq!(bench.release(KEY, gone), Ok(()));
        held.push((bench.share(mode, 400).expect("shared"), mode));
        let expected: Vec<(Token, Mode)> =
            held.iter().map(|lease| (lease.0.token, lease.1)).collect();
        assert_eq!(bench.held(), expected);
        assert!(bench.grant_at_least(KEY, 10, Token::NONE).is_err());
    }
    assert_eq!(bench.leases(), 4);
}

#[test]
fn no_lease_joins_those_of_a_key_that_others_wait_for() {
    let mut bench = Bench::new(1);
    let sharers = [(); 2].map(|()| bench.share(Mode::Shared, 100).expect("free"));
    assert_eq!(bench.mark(KEY), Marked::Ended, "the queue checks both");
    assert_eq!(bench.share(Mode::Shared, 100), Err(GrantRefusal::Marked));
    for (ended, lease) in sharers.into_iter().enumerate() {
        assert_eq!(bench.release(KEY, lease), Ok(()));
        let noted = bench.local.lease_ends.len();
        assert_eq!(noted, ended + 1, "the queue is notified of each end");
    }
}

#[test]
fn the_queue_holds_the_leases_of_a_crowd() {
    let mut bench = Bench::new(1);
    for _ in 0..MOST_SHARERS {
        bench.share(Mode::Shared, 100).expect("free");
    }
    assert_eq!(bench.share(Mode::Shared, 100), Err(GrantRefusal::Crowded));
}

#[test]
fn an_upgrade_replaces_a_lease_that_is_alone() {
    let mut bench = Bench::new(1);
    let start = bench.local.tick;
    let upgrade = |bench: &mut Bench, token, mode, tick| {
        let name = bench.name(KEY, token);
        let Bench { table, local } = bench;
        let upgraded = table.upgrade(local, &name, (mode, start + 100), || start + tick)?;
        assert!(local.moved.iter().any(|copy| copy.deadline == start + 120));
        Some(upgraded.0)
    };
    let first = bench.share(Mode::Shared, 120).expect("free");
    let second = bench.share(Mode::Shared, 100).expect("shared");
    assert_eq!(upgrade(&mut bench, first.token, Mode::Exclusive, 1), None);
    assert_eq!(bench.release(KEY, second), Ok(()));
    let beside = bench.grant(2, 100);
    // It is over by the time at which the others have been read.
    assert_eq!(upgrade(&mut bench, first.token, Mode::Exclusive, 120), None);
    assert_eq!(bench.held(), [(first.token, Mode::Shared)]);
    let alone = upgrade(&mut bench, first.token, Mode::IntentionExclusive, 119);
    let alone = alone.expect("it is the only one");
    assert!(alone.token > second.token);
    assert_eq!((alone.deadline, alone.owner), (start + 120, OwnerId(1)));
    let both = Mode::SharedIntentionExclusive;
    assert_eq!(bench.held(), [(alone.token, both)]);
    assert_eq!(upgrade(&mut bench, first.token, Mode::Exclusive, 1), None);
    assert_eq!(bench.release(2, beside), Ok(()));
    assert_eq!(bench.leases(), 1);
}

/// Rule `word-release`.
#[test]
fn an_upgrade_behind_another_lease_is_never_released_by_the_word_of_its_grant() {
    let mut bench = Bench::new(1);
    let other = bench.grant(2, 100);
    let mut held = bench.share(Mode::Shared, 100).expect("free");
    let name = bench.name(KEY, held.token);
    // The copy turns the chain round.
    let Bench { table, local } = &mut bench;
    let upgraded = table.upgrade(local, &name, (Mode::Exclusive, Tick(100)), || Tick::ZERO);
    (
        CellContents {
            token: held.token,
            ..
        },
        held.handle,
    ) = upgraded.expect("it is the only one");
    assert_eq!(bench.release(2, other), Ok(()));
    assert!(!bench.release_fast(held));
    assert_eq!(bench.release(KEY, held), Ok(()));
    assert_eq!(bench.leases(), 0);
}
