//! The fast paths: each has the effect of the general path, or none.

use super::*;
use crate::table::grant::FEW;
use crate::table::renew::WantedDeadline;
use crate::types::{Tick, Token};

/// Rule `grant`, without a walk.
#[test]
fn an_empty_bucket_is_granted_on_the_fast_path_up_to_its_last_version() {
    let mut bench = Bench::new(1);
    let first = bench.grant(1, 10);
    assert_eq!(bench.release(1, first), Ok(()));
    let limit = bench.local.array.version_limit;
    let stamp = DeadlineStamp::new::<Narrow>(Tick(10));
    let grant = |bench: &mut Bench, at_least| {
        let ask = bench.ask(1, 10, at_least);
        let Bench { table, local } = bench;
        table.grant_if_empty(local, &ask, GateChecks::Unnoted, &stamp)
    };
    for token in 2..=limit {
        assert!(grant(&mut bench, Token(token + 1)).is_none());
        let granted = grant(&mut bench, Token(token)).expect("an empty bucket");
        assert_eq!(granted.token, Token(token));
        assert!(grant(&mut bench, Token(token)).is_none(), "it is not empty");
        assert_eq!(bench.release(1, granted), Ok(()));
    }
    assert!(
        grant(&mut bench, Token::NONE).is_none(),
        "no version is left"
    );
}

#[test]
fn a_bucket_with_a_few_leases_is_looked_through_on_the_fast_path() {
    for few in 0..FEW as u128 + 3 {
        let mut bench = Bench::new(1);
        for key in 0..few {
            bench.grant(key, 10);
        }
        bench.grant(100, 10);
        let live = |deadline| deadline > Tick::ZERO;
        for key in 0..few {
            let ask = bench.ask(key, 10, Token::NONE);
            let is_seen = few - key < FEW as u128;
            match bench.grant_chain(&ask, live) {
                ChainGrant::Held(held) => assert!(is_seen && held.key == ask.key),
                ChainGrant::Neither => assert!(!is_seen, "{key} of {few}"),
                ChainGrant::Granted(..) => panic!("{key} is held"),
            }
            // A grant that would expire the lease takes the slow path.
            let over = bench.grant_chain(&ask, |_| false);
            assert!(matches!(over, ChainGrant::Neither));
        }
        let ask = bench.ask(1_000, 10, Token::NONE);
        // The last cell is not read if its fingerprint is another (rule `hints`).
        let oldest = ChainHead::over(ChainHead::EMPTY, 1, bench.name(0, Token::NONE).hash);
        let most = FEW as u128 + u128::from(oldest.rules_out(ask.hash));
        let last = bench.word().version();
        match bench.grant_chain(&ask, live) {
            ChainGrant::Granted(granted, _) => {
                assert!(few < most && granted.token == Token(last + 1));
            }
            other => assert!(few >= most, "{other:?} beside {few}"),
        }
    }
}

#[test]
fn a_lease_is_released_by_key_on_the_fast_path_if_it_is_live_and_the_one_that_is_meant() {
    let mut bench = Bench::new(1);
    let granted = bench.grant(1, 10);
    let name = bench.name(1, granted.token);
    let wrong = bench.name(1, granted.token + 1);
    let other = bench.name(2, granted.token);
    let live = |deadline| deadline == Tick(10);
    let mut release = |name, is_live: fn(Tick) -> bool| {
        bench
            .table
            .release_by_key_fast(&mut bench.local, name, is_live)
    };
    assert!(!release(&wrong, live) && !release(&other, live));
    assert!(!release(&name, |_| false));
    assert!(release(&name, live));
    assert!(!release(&name, live), "it is over");
    assert_eq!(bench.leases(), 0);
}

/// Rule `word-release`: no walk, and no load of the bucket.
#[test]
fn a_lease_alone_in_its_bucket_is_released_by_the_word_of_its_grant() {
    let mut bench = Bench::new(64);
    for key in 0..16 {
        let granted = bench.grant(key, 10);
        let token = granted.token + 1;
        assert!(!bench.release_fast(TableGrant { token, ..granted }));
        assert!(bench.release_fast(granted));
        assert!(!bench.release_fast(granted), "it is over");
        assert_eq!(bench.leases(), 0);
    }
}

#[test]
fn a_lease_on_top_of_others_is_released_by_the_word_of_its_grant() {
    for behind in 0..FEW as u128 + 3 {
        let mut bench = Bench::new(1);
        for key in 0..behind {
            bench.grant(key, 10);
        }
        let top = bench.grant(behind, 10);
        assert!(bench.release_fast(top));
        for key in 0..behind {
            assert!(bench.is_held(key), "{key} is lost");
        }
    }
}

#[test]
fn a_handle_validates_its_lease_without_a_look_up() {
    let mut bench = Bench::new(1);
    let granted = bench.grant(1, 10);
    let name = bench.name(1, granted.token);
    let by_handle =
        |bench: &Bench, name: &GrantId| bench.table.deadline_by_handle(granted.handle, name);
    assert_eq!(by_handle(&bench, &name), Some((Tick(10), granted.handle)));
    let mut renewed = granted;
    assert_eq!(bench.renew(1, &mut renewed, 20), Ok(Tick(20)));
    assert_eq!(by_handle(&bench, &name), Some((Tick(20), renewed.handle)));
    assert_eq!(by_handle(&bench, &bench.name(1, granted.token + 1)), None);
    assert_eq!(by_handle(&bench, &bench.name(2, granted.token)), None);
    assert_eq!(bench.release(1, renewed), Ok(()));
    assert_eq!(by_handle(&bench, &name), None);
    let again = bench.grant(1, 10);
    assert_eq!(again.handle.cell(), granted.handle.cell());
    let later_life = bench.name(1, again.token);
    assert_eq!(by_handle(&bench, &later_life), None);
}

/// Rule `renew`.
#[test]
fn a_renewal_is_wanted_of_a_live_lease_that_ends_before() {
    let wanted = (Tick(5), Tick(10));
    for (deadline, met, later) in [
        (4, false, None),
        (5, false, None),
        (6, false, Some(10)),
        (9, false, Some(10)),
        (10, true, None),
        (11, true, None),
    ] {
        assert_eq!(wanted.is_met_by(Tick(deadline)), met, "{deadline}");
        assert_eq!(
            wanted.later_than(Tick(deadline)),
            later.map(Tick),
            "{deadline}"
        );
    }
    let over = (Tick(10), Tick(10));
    assert!(!over.is_met_by(Tick(10)) && over.later_than(Tick(10)).is_none());
    assert_eq!(wanted.ticks(), wanted);
}

#[test]
fn a_handle_renews_its_lease_where_it_stands() {
    let mut bench = Bench::new(1);
    let granted = bench.grant(1, 100);
    let name = bench.name(1, granted.token);
    let renew = |bench: &Bench, handle, name: &GrantId, wanted: (Tick, Tick)| {
        bench.table.renew_fast(handle, name, &wanted)
    };
    let (deadline, handle) =
        renew(&bench, granted.handle, &name, (Tick::ZERO, Tick(200))).expect("live");
    assert_eq!(deadline, Tick(200));
    // Never back, and not a word is written.
    assert_eq!(
        renew(&bench, handle, &name, (Tick::ZERO, Tick(50))),
        Some((Tick(200), handle))
    );
    let old = granted.handle;
    assert_eq!(
        renew(&bench, old, &name, (Tick::ZERO, Tick(150))),
        Some((Tick(200), handle))
    );
    assert!(
        renew(&bench, old, &name, (Tick(200), Tick(300))).is_none(),
        "it is over"
    );
    let far = 2 << Narrow::ERA_SHIFT;
    assert!(
        renew(&bench, old, &name, (Tick::ZERO, Tick(far))).is_none(),
        "another era"
    );
    let (wrong, other) = (bench.name(1, name.token + 1), bench.name(2, name.token));
    assert!(renew(&bench, old, &wrong, (Tick::ZERO, Tick(300))).is_none());
    assert!(renew(&bench, old, &other, (Tick::ZERO, Tick(300))).is_none());
    assert_eq!(bench.validate(1, name.token), Ok(Tick(200)));
}

#[test]
fn a_handle_that_saw_the_last_state_renews_by_one_change() {
    let mut bench = Bench::new(1);
    let granted = bench.grant(1, 100);
    let (key, token) = (bench.name(1, Token::NONE).key, granted.token);
    let table = &bench.table;
    assert!(table.is_unchanged(granted.handle, key, token, Tick(100)));
    assert!(!table.is_unchanged(granted.handle, key, token, Tick(101)));
    assert!(!table.is_unchanged(granted.handle, key, token + 1, Tick::ZERO));
    assert!(!table.is_unchanged(
        granted.handle,
        bench.name(2, Token::NONE).key,
        token,
        Tick::ZERO
    ));
    let renew = |handle, wanted: (Tick, Tick)| table.renew_unchanged(handle, key, token, &wanted);
    assert_eq!(
        renew(granted.handle, (Tick::ZERO, Tick(100))),
        None,
        "not later"
    );
    assert_eq!(renew(granted.handle, (Tick(100), Tick(200))), None, "over");
    let (deadline, handle) =
        renew(granted.handle, (Tick::ZERO, Tick(200))).expect("as it was seen");
    assert_eq!(deadline, Tick(200));
    assert!(table.is_unchanged(handle, key, token, Tick(200)));
    assert!(!table.is_unchanged(granted.handle, key, token, Tick::ZERO));
    assert_eq!(
        renew(granted.handle, (Tick::ZERO, Tick(300))),
        None,
        "an older state"
    );
    assert_eq!(
        renew(handle, (Tick::ZERO, Tick(300))).map(|(deadline, _)| deadline),
        Some(Tick(300))
    );
}

#[test]
fn a_lease_among_the_first_of_its_bucket_is_found_and_renewed_by_key() {
    let mut bench = Bench::new(1);
    let held: Vec<_> = (0..6).map(|key| bench.grant(key, 100)).collect();
    for (key, granted) in (0..).zip(&held) {
        let name = bench.name(key, granted.token);
        let is_seen = held.len() - key as usize <= FEW;
        let live = |bench: &Bench, is_live: fn(Tick) -> bool| {
            let of = (name.key, name.hash);
            bench.table.live_fast(&bench.local, of, FEW, is_live)
        };
        let found = live(&bench, |deadline| deadline == Tick(100));
        assert_eq!(
            found.map(|found| found.token),
            is_seen.then_some(name.token)
        );
        assert!(live(&bench, |_| false).is_none());
        let renew = |name: &GrantId, wanted: (Tick, Tick)| {
            bench.table.renew_by_key_fast(&bench.local, name, &wanted)
        };
        let wrong = bench.name(key, granted.token + 1);
        assert_eq!(renew(&wrong, (Tick::ZERO, Tick(200))), None);
        assert_eq!(renew(&name, (Tick(100), Tick(200))), None, "over");
        assert_eq!(
            renew(&name, (Tick::ZERO, Tick(50))),
            is_seen.then_some(Tick(100))
        );
        assert_eq!(
            renew(&name, (Tick::ZERO, Tick(200))),
            is_seen.then_some(Tick(200))
        );
        let next_era = 2 << Narrow::ERA_SHIFT;
        assert_eq!(renew(&name, (Tick::ZERO, Tick(next_era))), None);
        let deadline = if is_seen { 200 } else { 100 };
        assert_eq!(bench.validate(key, name.token), Ok(Tick(deadline)));
    }
}

#[test]
fn a_renewal_never_shortens() {
    let mut bench = Bench::new(4);
    let mut held = bench.grant(1, 100);
    assert_eq!(bench.renew(1, &mut held, 1), Ok(Tick(100)));
}

#[test]
fn a_renewal_by_key_returns_the_current_cell_and_state() {
    let mut bench = Bench::new(1);
    let granted = bench.grant(1, 100);
    let name = bench.name(1, granted.token);
    let later = (2 << Narrow::ERA_SHIFT) + 10;
    for (now, wanted) in [(0, 200), (150, 600), (590, later)] {
        bench.local.tick = Tick(now);
        let renewed = bench
            .table
            .renew_by_key(&mut bench.local, &name, Tick(wanted));
        let (deadline, handle) = renewed.expect("live");
        assert_eq!(deadline, Tick(wanted));
        assert!(
            bench
                .table
                .is_unchanged(handle, name.key, name.token, Tick::ZERO)
        );
    }
}

/// A whole era from now on at most: then copies in a later era take it.
#[test]
fn a_deadline_out_of_all_bounds_is_refused() {
    let mut bench = Bench::new(1);
    let granted = bench.grant(1, 100);
    let name = bench.name(1, granted.token);
    let mut renew = |deadline| bench.table.renew_by_key(&mut bench.local, &name, deadline);
    let far = 3 << Narrow::ERA_SHIFT;
    assert_eq!(renew(Tick(far)).err(), Some(RenewalFailure::NoMemory));
    assert_eq!(
        renew(Tick(200)).map(|(deadline, _)| deadline),
        Ok(Tick(200))
    );
}

/// A lease from a short walk is valid only while its bucket is unchanged.
#[test]
fn a_candidate_is_stale_once_its_bucket_has_changed() {
    let mut bench = Bench::new(1);
    let granted = bench.grant(1, 100);
    let name = bench.name(1, granted.token);
    let (table, array) = (&bench.table, bench.table.newest());
    let candidate = table.find_fast(&array, name.key, name.hash, FEW);
    let candidate = candidate.expect("alone in its bucket");
    assert!(candidate.is_current());
    let released = table.release(&mut bench.local, granted.handle, &name);
    assert!(released.is_ok() && !candidate.is_current());
}

/// Rule `handle-release`, without the key.
#[test]
fn leases_of_one_bucket_are_released_in_place_in_any_order() {
    for order in [[0, 1, 2], [1, 0, 2], [1, 2, 0], [2, 0, 1]] {
        let mut bench = Bench::new(1);
        let held = [1, 2, 3].map(|key| bench.grant(key, 10));
        for TableGrant { handle, token, .. } in order.map(|at| held[at]) {
            let mut release = |token, is_live| {
                (bench.table).release_in_place(&mut bench.local, handle, token, |_| is_live)
            };
            assert!(!release(token + 1, true) && !release(token, false));
            assert!(release(token, true) && !release(token, true));
        }
        assert_eq!(bench.leases(), 0);
    }
}

/// I6: a guard may have the `place` of one copy of its lease, and the state of another.
#[test]
fn a_handle_does_not_release_the_lease_of_another_bucket_in_place() {
    let mut bench = Bench::new(64);
    let TableGrant { handle, token, .. } = bench.grant(1, 10);
    let elsewhere = Handle {
        location: handle.location ^ 1 << 32,
        ..handle
    };
    let Bench { table, local } = &mut bench;
    assert!(!table.release_in_place(local, elsewhere, token, |_| true));
    assert_eq!(bench.leases(), 1);
}
