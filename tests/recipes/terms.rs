//! Recipes on a manager whose authority has a term that is shorter than their TTL.

use std::time::Duration;

use tenure::recipes::Once;

use crate::ledger::{Ledger, TERM, TTL};
use crate::{Task, work};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn an_operation_has_its_whole_ttl_and_no_more() {
    let ledger = Ledger::new();
    let locks = ledger.manager(Some(TERM), 1_000);
    let once = Once::new(&locks, "pay", TTL);
    let mut first = Task::pending(once.run_async("order", async |lease| {
        work(&locks, TTL / 2).await;
        assert!(lease.is_live());
        std::future::pending::<Result<u32, ()>>().await
    }));
    let mut second = Task::pending(once.run_async("order", async |_| Ok::<_, ()>(2)));
    for _ in 1..TTL.as_secs() {
        ledger.pass(SECOND, &[&locks]);
        assert_eq!((first.poll(), second.poll()), (None, None));
    }
    ledger.pass(2 * SECOND, &[&locks]);
    assert_eq!(second.poll(), Some(Ok(2)));
}

#[test]
fn an_operation_can_renew_its_lease_beyond_its_ttl() {
    let ledger = Ledger::new();
    let locks = ledger.manager(Some(TERM), 1_000);
    let done = Once::new(&locks, "pay", TTL).run("order", |lease| {
        ledger.pass(TTL / 2, &[&locks]);
        let end = locks.now().saturating_add(TTL);
        while locks.now() < end {
            lease.renew(TTL)?;
            ledger.pass(lease.remaining() / 3, &[&locks]);
        }
        lease.renew(TTL).map(drop)
    });
    assert_eq!(done, Ok(()));
    assert!(locks.is_empty());
}
