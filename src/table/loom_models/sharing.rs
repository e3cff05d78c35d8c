//! Rules `grant` and `queue-mark` with several leases of one key.

use loom::sync::Mutex;

use super::*;
use crate::types::Tick;

impl Worker {
    fn share(&mut self, raw: u128, mode: Mode, deadline: Tick) -> Result<Lease, GrantRefusal> {
        let mut ask = self.ask(raw, deadline, false);
        ask.mode = mode;
        let Self { table, local, path } = self;
        let lease = |granted| Lease::new(raw, granted, deadline);
        if *path == Path::Fast {
            let stamp = DeadlineStamp::new::<Wide>(deadline).of_mode(mode);
            let now = local.tick;
            let asked = (&ask, GateChecks::All(Given::Pinned));
            let is_live = |deadline| deadline > now;
            if let Some(granted) = table.grant_beside(local, asked, &stamp, is_live, || true) {
                return Ok(lease(granted));
            }
        }
        table.grant(local, &ask).map(lease)
    }

    /// An exclusive lease as a replacement of a shared one.
    fn upgrade(&mut self, held: &Lease) -> Option<Lease> {
        let (name, now) = (self.name(held), self.local.tick);
        let wanted = (Mode::Exclusive, held.deadline);
        let upgraded = self.table.upgrade(&mut self.local, &name, wanted, || now);
        upgraded.map(|(lease, handle)| Lease {
            raw: held.raw,
            handle,
            token: lease.token,
            deadline: lease.deadline,
        })
    }
}

/// A shared grant against an exclusive one, and a release that frees the key for either (I1).
///
/// Fails if an exclusive lease may be held beside a shared one.
#[test]
fn no_lease_is_exclusive_beside_a_shared_one() {
    model(4, [1, 1], |[mut a, b]| {
        let held = a.share(1, Mode::Shared, Tick(10)).expect("the key is free");
        let other = spawn(b, |b| b.share(1, Mode::Shared, Tick(10)).is_ok());
        assert_eq!(a.release(&held), Ok(()));
        let alone = a.grant(1, Tick(10)).is_ok();
        let (shared, mut b) = other.join().unwrap();
        assert!(alone != shared, "one of them, and only one");
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// Of two requests for the last permit, one is granted.
///
/// Fails if the CAS that publishes is a store.
#[test]
fn the_last_permit_is_granted_once() {
    model(4, [1, 1], |[mut a, b]| {
        let two = Mode::Permit { of: 2 };
        a.share(1, two, Tick(10)).expect("the key is free");
        let other = spawn(b, move |b| b.share(1, two, Tick(10)).is_ok());
        let mine = a.share(1, two, Tick(10)).is_ok();
        let (theirs, mut b) = other.join().unwrap();
        assert!(mine != theirs);
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(2, 0, 0));
    });
}

/// An upgrade against another that wants to share the key: if the other one comes first, the lease
/// stays as it was; if the upgrade does, the old lease is gone in the same moment.
///
/// Fails if an upgrade does not look at the other leases of the key, or leaves the old lease where
/// it is.
#[test]
fn an_upgrade_replaces_the_shared_lease() {
    model(4, [1, 1], |[mut a, b]| {
        let held = a.share(1, Mode::Shared, Tick(10)).expect("the key is free");
        let other = spawn(b, |b| {
            let shares = b.share(1, Mode::Shared, Tick(10)).is_ok();
            let key = Key::from_raw(1);
            let (seen, _) = b.table.all_live(&mut b.local, key, b.table.hash(key));
            let modes: Vec<Mode> = seen.iter().map(|lease| lease.contents.mode.get()).collect();
            let alone = modes.len() == 1 || !modes.contains(&Mode::Exclusive);
            assert!(alone, "{modes:?}");
            shares
        });
        let upgraded = a.upgrade(&held);
        let (shares, mut b) = other.join().unwrap();
        assert!(upgraded.is_some() != shares, "{upgraded:?}");
        assert_eq!(a.validate(&held).is_ok(), shares);
        assert_eq!(settle(&mut [&mut a, &mut b]).leases, 1 + i64::from(shares));
    });
}

/// An upgrade against a renewal and an end of the same lease, by its token: it keeps the renewal,
/// and does not come after the end (I4).
///
/// Fails if the old lease is not frozen when it is read.
#[test]
fn an_upgrade_knows_of_what_comes_before_it() {
    for ends in [false, true] {
        model(4, [1, 1], move |[mut a, b]| {
            let held = a.share(1, Mode::Shared, Tick(10)).expect("the key is free");
            let name = a.name(&held);
            let other = spawn(b, move |b| {
                if ends {
                    let key = (name.key, name.hash);
                    b.table.revoke(&mut b.local, key, name.token).is_ok()
                } else {
                    b.table.renew_by_key(&mut b.local, &name, Tick(20)).is_ok()
                }
            });
            let upgraded = a.upgrade(&held);
            let (was_first, mut b) = other.join().unwrap();
            let until = upgraded.as_ref().map(|lease| lease.deadline);
            let expected = match (ends, was_first) {
                (false, true) => Some(20),
                (true, true) => None,
                _ => Some(10),
            };
            assert_eq!(until, expected.map(Tick));
            let ended = settle(&mut [&mut a, &mut b]);
            assert_eq!(ended.leases, i64::from(until.is_some()));
        });
    }
}

/// A lease gets a weaker mode while another thread puts the mark for a waiter that would share it:
/// one of them has the queue check the key (I7).
///
/// Fails if the change does not look for a mark, or if the marking thread does not compare the
/// mode.
#[test]
fn a_weaker_mode_and_a_mark_see_each_other() {
    model(4, [1, 1], |[mut a, b]| {
        let held = a.lease(1, Tick(10));
        let other = spawn(b, |b| b.mark(1));
        let name = a.name(&held);
        let weaker = a.table.weaken(&mut a.local, &name, Mode::Shared);
        assert!(weaker.is_ok_and(|(_, changed)| changed));
        let notified = !std::mem::take(&mut a.local.due).is_empty();
        let (marked, mut b) = other.join().unwrap();
        assert!(notified || marked == Marked::Ended, "{marked:?}");
        b.unmark(1);
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// Two that share a key leave it while a third puts its mark to wait: whichever end is the last,
/// some thread grants the key to the waiter (I7). The thread that holds the queue's lock tries, as
/// `serve` does.
///
/// Fails if a kill does not look for a mark, or if the marking thread does not have the queue check
/// the key.
#[test]
fn the_last_of_those_that_share_moves_the_queue_on() {
    model(2, [1; 3], |[mut a, b, mut c]| {
        let first = a.share(1, Mode::Shared, Tick(10)).expect("the key is free");
        let second = a.share(1, Mode::Shared, Tick(10)).expect("it is shared");
        let served = Arc::new(Mutex::new(false));
        let serve = |worker: &mut Worker, served: &Mutex<bool>| {
            let mut served = served.lock().unwrap();
            if !*served {
                *served = worker.grant_head(1, Tick(20)).is_ok();
            }
        };
        let theirs = Arc::clone(&served);
        let other = spawn(b, move |b| {
            assert_eq!(b.release(&first), Ok(()));
            if b.noted() {
                serve(b, &theirs);
            }
        });
        let theirs = Arc::clone(&served);
        let marker = thread::spawn(move || {
            let mut lock = theirs.lock().unwrap();
            let marked = c.mark(1);
            if marked == Marked::Ended {
                *lock = c.grant_head(1, Tick(20)).is_ok();
            }
            drop(lock);
            (marked, c)
        });
        assert_eq!(a.release(&second), Ok(()));
        if a.noted() {
            serve(&mut a, &served);
        }
        let ((), mut b) = other.join().unwrap();
        let (marked, mut c) = marker.join().unwrap();
        let served = *served.lock().unwrap();
        assert_eq!(served, marked != Marked::Free, "{marked:?}");
        if served {
            c.unmark(1);
        }
        let end = settle(&mut [&mut a, &mut b, &mut c]);
        assert_eq!(end, totals(i64::from(served), 0, 0));
    });
}
