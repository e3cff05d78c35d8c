//! Pins keep the locks of a name from expiring during a transaction.

use std::time::Duration;

use super::state::Keyspace;

/// Far longer than a transaction runs.
const PIN_TTL: Duration = Duration::from_secs(3600);

/// The leases of a name outlast their locks' deadlines until this is dropped.
#[derive(Debug)]
pub(crate) struct Pin<'s> {
    keyspace: &'s Keyspace,
    db: u32,
    name: &'s [u8],
}

impl Keyspace {
    pub(crate) fn pin<'s>(&'s self, db: u32, name: &'s [u8]) -> Pin<'s> {
        let mut view = self.view_one(db, name);
        let key = view.key(name);
        for lock in view.holders(name).unwrap_or_default() {
            // If the lease has ended, so has the lock.
            let _ = self.manager.renew(key, lock.token(), PIN_TTL);
        }
        Pin {
            keyspace: self,
            db,
            name,
        }
    }
}

impl Drop for Pin<'_> {
    fn drop(&mut self) {
        let mut view = self.keyspace.view_one(self.db, self.name);
        view.reset_deadlines(self.name);
    }
}

#[cfg(test)]
mod tests {
    use crate::{LockManager, ManualClock, Mode, OwnerId};

    use super::*;

    #[test]
    fn a_pinned_lock_outlasts_its_deadline_only_until_the_pin_is_dropped() {
        let (clock, second) = (ManualClock::new(), Duration::from_secs(1));
        let locks = LockManager::builder().clock(clock.clone()).build();
        let keyspace = Keyspace::new(locks.expect("the defaults"), Duration::ZERO);
        let names: [&[u8]; 2] = [b"renewed", b"left"];
        let held = || names.map(|name| keyspace.view_one(0, name).exists(name));
        let pins = names.map(|name| {
            let granted = keyspace.view_one(0, name).grant(
                name,
                b"v",
                OwnerId(1),
                Some(second),
                Mode::Exclusive,
            );
            granted.expect("it is free");
            keyspace.pin(0, name)
        });
        clock.advance(2 * second);
        assert_eq!(held(), [true, true]);
        let renewed = keyspace
            .view_one(0, names[0])
            .set_ttl(names[0], b"v", Some(second));
        assert!(renewed.expect("nothing is stored"));
        drop(pins);
        assert_eq!(held(), [true, false]);
        clock.advance(2 * second);
        assert_eq!(held(), [false, false]);
    }
}
