//! The contenders: lease tables written by hand, on several maps and with the coarse clock of
//! `tenure`, and products that can be used as a lease table.
//!
//! Every hand-rolled contender answers the same questions on every call. An acquire asks whether
//! the key is held and whether that lease is past its deadline; it records token, owner and
//! deadline, and a refusal names the holder and the time that is left. A release checks the token.
//! Two differences are left in, both in favour of the hand-rolled tables: their keys are plain
//! `u64`s, where `tenure` keeps 128 bits; and their release does not look at the clock (so it can't
//! say that the lease had expired), which spares them one of the two readings that `tenure` takes
//! per pair.
//!
//! Products can do less. Each file lists the differences and the side that they favour. A product
//! is left out of rows that it can't do.

mod kept;
mod lockable;
mod moka;
mod papaya;
mod redis;
mod removed;
mod scc;
mod table;

use std::hint::black_box;
use std::time::Duration;

use tenure::LockManager;
use tenure_harness::baseline::{Baseline, UNLIMITED};
use tenure_harness::turns::Kind;

pub(crate) use table::LeaseTable;

/// The crate.
pub(crate) const TENURE: &str = "tenure";

/// The owner of the leases that stay held.
pub(crate) const HOLDER: u64 = 1;

/// The TTL of leases that stay held while others are measured.
pub(crate) const HELD_TTL: Duration = Duration::from_hours(24);

/// Of the baseline. A mutex is smaller than a shard of `dashmap`, so there can be more of them.
const MUTEXES: u32 = 64;

/// Is shown each contender.
pub(crate) trait Visit {
    /// `new` makes an empty one.
    fn table<T: LeaseTable>(
        &mut self,
        name: &'static str,
        kind: Kind,
        new: impl Fn() -> T + 'static,
    );

    /// The same for a contender that is another process, and may be missing. Most visitors skip it:
    /// its memory can't be weighed here.
    fn server<T: LeaseTable>(
        &mut self,
        _name: &'static str,
        _kind: Kind,
        _new: impl Fn() -> Option<T>,
    ) {
    }
}

/// Shows `visit` each contender, and how an empty one is made.
pub(crate) fn each(visit: &mut impl Visit) {
    let baseline = || Baseline::<u64>::new(MUTEXES, UNLIMITED);
    visit.table(TENURE, Kind::Tenure, LockManager::new);
    visit.table("dashmap kept, coarse", Kind::Coarse, kept::Kept::new);
    visit.table(
        "dashmap removed, coarse",
        Kind::Coarse,
        removed::Removed::new,
    );
    visit.table("sharded mutex, coarse", Kind::Coarse, baseline);
    visit.table("papaya, coarse", Kind::Coarse, papaya::Papaya::new);
    visit.table("scc, coarse", Kind::Coarse, scc::Scc::new);
    visit.table("lockable", Kind::Product, lockable::Lockable::default);
    visit.table("moka", Kind::Product, moka::Moka::new);
    #[cfg(feature = "rocksdb")]
    visit.table(
        "rocksdb",
        Kind::Product,
        tenure_harness::rocksdb::RocksDb::new,
    );
    visit.server("redis", Kind::Product, redis::Redis::connected);
    visit.server(
        "redis, pipelined",
        Kind::Product,
        redis::Pipelined::connected,
    );
}

/// A lease that stays held, of a free key.
pub(crate) fn granted<T: LeaseTable>(table: &T, key: u64) -> T::Lease<'_> {
    let granted = table.acquire(0, &black_box(key), HOLDER, HELD_TTL);
    granted.unwrap_or_else(|_| panic!("key {key} was refused, though it is free"))
}
