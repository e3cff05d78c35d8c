//! Leases with options, while the table holds them.

use std::time::Duration;

use super::*;

impl Bench {
    /// A renewed lease of key 1 that is due at tick 3.
    fn defer(&mut self) -> TableGrant {
        let ask = self.ask(1, 3, Token::NONE);
        let ttl = Duration::from_millis(12);
        let deferral = Deferral {
            owner: ask.owner,
            granted: crate::Timestamp::ZERO,
            due: ask.deadline,
            ttl,
            max_hold: Duration::MAX,
            lock_delay: Duration::ZERO,
        };
        let Self { table, local } = self;
        table.stock_for_deferral(local);
        local.last = LastStamp::new(
            deferral.granted,
            ttl,
            DeadlineStamp::new::<Narrow>(Tick(12)),
            0,
        );
        let granted = table.grant_deferred_fast(local, &ask, &deferral).granted();
        granted.expect("the key is free")
    }
}

#[test]
fn a_deferred_lease_is_released_by_the_word_of_its_grant() {
    let mut bench = Bench::new(1);
    let granted = bench.defer();
    assert!(bench.release_fast(granted));
    assert_eq!(bench.leases(), 0);
}

/// I1. Otherwise the key would be free, while its queue holds the lease.
#[test]
fn a_release_that_is_under_way_loses_to_the_queue() {
    let mut bench = Bench::new(1);
    let granted = bench.defer();
    let GrantId { key, hash, .. } = bench.name(1, granted.token);
    let Bench { table, local } = &mut bench;
    let lease = table.session_lease(local, key, hash).expect("held");
    assert!(table.take_session_lease(local, &lease, hash));
    // The release has read the state before that.
    let cell = table.cell(granted.handle.cell());
    cell.set_state(granted.handle.state::<Narrow>());
    assert!(!bench.release_fast(granted));
}

#[test]
fn the_wheel_passes_a_deferred_lease_to_its_queue_when_it_is_due() {
    let mut bench = Bench::new(1);
    let granted = bench.defer();
    assert_eq!(bench.visit(granted), WheelVisit::At(Tick(3)));
    assert_eq!(bench.local.due, []);
    bench.local.tick = Tick(3);
    assert_eq!(bench.visit(granted), WheelVisit::Nothing);
    let GrantId { key, hash, .. } = bench.name(1, granted.token);
    assert_eq!(bench.local.due, [Due::KeyQueue { key, hash }]);
}
