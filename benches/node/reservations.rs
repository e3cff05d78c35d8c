//! Acquire and release with each source of tokens. It takes as long as without, because a grant
//! asks none of them.

use std::env;
use std::time::Duration;

use tenure::LockManager;
use tenure::reservation::{File, Memory, Reservation};
use tenure_harness::measure::{Lane, NS};
use tenure_harness::plan::{Pace, Plan};
use tenure_harness::table::{Table, Target};
use tenure_harness::turns::Kind;

/// Ratios are to a manager without a reservation.
pub(crate) fn run(plan: &Plan) {
    let name = "reservations, pair";
    if !plan.wants(name) {
        return;
    }
    let tracks = plan.measure(name, &lanes(), 1, Pace::millis(201, 3));
    let mut table = Table::new(plan, name, &["ns", "ratio"]);
    for track in &tracks {
        table.print(track.name, &tracks[0].beside(track, NS)[1..], Target::None);
    }
}

/// A manager with those tokens, never dropped.
fn manager(tokens: impl Reservation) -> &'static LockManager {
    let locks = LockManager::builder().reservation(tokens).build();
    Box::leak(Box::new(locks.expect("the backend answers")))
}

/// Pairs on a thousand keys in turn.
fn pairs(name: &'static str, locks: &'static LockManager) -> Lane<'static> {
    Lane::new(name, Kind::Tenure, move |seat| {
        let mut key = 0_u64;
        seat.measure(|| {
            key = (key + 1) % 1_000;
            let lease = locks.try_acquire(key, seat.thread, Duration::from_secs(10));
            lease.is_ok_and(|lease| lease.release().is_ok())
        })
    })
}

/// Servers are those that `TENURE_TEST_ETCD` and `TENURE_TEST_POSTGRES` name, if the features are
/// on.
fn lanes() -> Vec<Lane<'static>> {
    let path = env::temp_dir().join(format!("tenure-bench-{}", std::process::id()));
    let file = File::open(&path).expect("a place for the file");
    #[allow(unused_mut, reason = "without the features there are no others")]
    let mut lanes = vec![
        pairs("none", Box::leak(Box::new(LockManager::new()))),
        pairs("Memory", manager(Memory::new())),
        pairs("File", manager(file)),
    ];
    #[cfg(feature = "etcd")]
    if let Ok(endpoint) = env::var("TENURE_TEST_ETCD") {
        let options = tenure::reservation::Etcd::options([endpoint], "bench");
        lanes.push(pairs("Etcd", manager(options.connect().expect("etcd"))));
    }
    #[cfg(feature = "postgres")]
    if let Ok(config) = env::var("TENURE_TEST_POSTGRES") {
        let config = config.parse().expect("a connection string");
        let options = tenure::reservation::Postgres::options(config, "bench");
        lanes.push(pairs(
            "Postgres",
            manager(options.connect().expect("PostgreSQL")),
        ));
    }
    // The manager needs the open file, not its name.
    let _ = std::fs::remove_file(&path);
    lanes
}
