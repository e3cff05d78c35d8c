//! `lockable::LockPool`: a mutex for each key that is locked, and a guard that unlocks it.
//!
//! It answers only whether the key is locked: there is no token, no owner and no deadline, so
//! nothing can be renewed and nothing expires, and no clock is read. All of this is in its favour.
//! A lease that stays held is a guard that is forgotten: its own memory does not count.

use std::time::Duration;

use lockable::LockPool;
use tenure_harness::Contender;

use super::table::LeaseTable;

/// One mutex for each key that is locked.
#[derive(Default)]
pub(crate) struct Lockable(LockPool<u64>);

/// The key is locked. The pool does not know its holder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Locked;

impl Contender<u64> for Lockable {
    type Lease<'table> = <LockPool<u64> as lockable::Lockable<u64, ()>>::Guard<'table>;
    type Refusal = Locked;

    #[inline(always)]
    fn acquire(
        &self,
        _: u32,
        &key: &u64,
        _owner: u64,
        _ttl: Duration,
    ) -> Result<Self::Lease<'_>, Locked> {
        self.0.try_lock(key).ok_or(Locked)
    }

    #[inline(always)]
    fn release(&self, lease: Self::Lease<'_>) -> bool {
        drop(lease);
        true
    }
}

impl LeaseTable for Lockable {
    const CAN_RENEW: bool = false;
    const CAN_EXPIRE: bool = false;
}
