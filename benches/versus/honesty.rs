//! Checks that the contenders are correct lease tables. Part of `--test`.

use std::convert::identity;
use std::thread;
use std::time::Duration;

use tenure_harness::nodes::TTL;
use tenure_harness::turns::Kind;

use crate::contenders::{LeaseTable, Visit, each};
use crate::options::Options;

/// Panics if a contender that is wanted is not honest.
pub(crate) fn check(options: &Options) {
    each(&mut Check(options));
}

struct Check<'o>(&'o Options);

impl Visit for Check<'_> {
    fn table<T: LeaseTable>(&mut self, name: &'static str, kind: Kind, new: impl Fn() -> T) {
        self.server(name, kind, || Some(new()));
    }

    fn server<T: LeaseTable>(&mut self, name: &'static str, _: Kind, new: impl Fn() -> Option<T>) {
        let new = || self.0.wants(name).then(&new).flatten();
        let Some((first, table)) = new().zip(new()) else {
            return;
        };
        let checked = tenure_harness::check::check(first, identity::<u64>);
        let abilities = checked.unwrap_or_else(|fault| panic!("{name}: {fault}"));
        assert_eq!(abilities.renews, T::CAN_RENEW, "{name}");
        if T::CAN_RENEW {
            let lease = table.acquire(0, &1, 10, TTL).ok().expect("a free key");
            assert!(
                table.renew_lease(1, &lease, 2 * TTL) && table.release(lease),
                "{name}"
            );
        }
        if T::CAN_EXPIRE {
            expires(&table, name);
        }
        assert_eq!(table.pairs(&[1, 2, 3], 10, TTL), 3, "{name}");
    }
}

fn expires<T: LeaseTable>(table: &T, name: &'static str) {
    const SOON: Duration = Duration::from_millis(50);
    let grant = |key, ttl| {
        let granted = table.acquire(0, &key, 10, ttl);
        granted.unwrap_or_else(|_| panic!("{name} refuses key {key}, which is free"))
    };
    let short = grant(1, SOON);
    let token = T::token(&short);
    table.keep(short);
    table.keep(grant(2, SOON));
    let long = grant(3, TTL);
    thread::sleep(2 * SOON);
    let late = table.renew(0, &1, token, TTL);
    assert_eq!(late, Some(false), "{name} renews an expired lease");
    // Before any sweep.
    let next = grant(1, TTL);
    assert!(table.sweep() <= 1, "{name} ends leases that are not due");
    assert!(table.release(grant(2, TTL)), "{name}");
    let live = table.release(next) && table.release(long);
    assert!(live, "{name} ended leases before their deadline");
}
