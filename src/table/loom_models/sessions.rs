//! Leases that last as long as a session (`session.rs`). The queue's lock is not modelled: one
//! thread at a time moves such a lease to the queue.

use super::*;
use crate::table::SlotInSession;
use crate::types::Tick;

const HOLDER: SlotInSession = SlotInSession {
    session: 5,
    slot: 3,
};

impl Worker {
    /// `None` if the key is not free, or the case is not simple.
    fn grant_to_session(&mut self, raw: u128) -> Option<Lease> {
        let ask = self.ask(raw, Tick(10), false);
        let stamp = DeadlineStamp::new::<Wide>(Tick(10));
        let Self { table, local, .. } = self;
        let granted = table.grant_in_session(local, &ask, HOLDER, &stamp)?;
        Some(Lease::new(raw, granted, Tick(10)))
    }

    /// Ends the lease as its guard does, or else as the end of the session does. False if the table
    /// does not hold it any more.
    fn end_in_session(&mut self, lease: &Lease) -> bool {
        let GrantId { key, hash, .. } = self.name(lease);
        let Self { table, local, path } = self;
        if *path == Path::Fast && table.session_of(lease.handle, key, lease.token).is_some() {
            let again = table.session_of(lease.handle, key, lease.token);
            assert_eq!(again, Some(HOLDER));
            if table.end_by_handle(local, lease.handle, key, lease.token) {
                return true;
            }
        }
        while let Some(found) = table.session_lease(local, key, hash) {
            assert_eq!((found.token, found.holder), (lease.token, HOLDER));
            if table.end_session_lease(local, &found, key, hash) {
                return true;
            }
        }
        false
    }

    /// Moves the lease to the key's queue, as a thread does that has the lock of it. False if there
    /// is none.
    fn queue_session_lease(&mut self, raw: u128) -> bool {
        let (key, hash) = self.hashed(raw);
        let Self { table, local, .. } = self;
        while let Some(found) = table.session_lease(local, key, hash) {
            if table.take_session_lease(local, &found, hash) {
                // The queue counts it when it ends.
                local.counters.add_end();
                return true;
            }
        }
        false
    }
}

/// A lease ends in the table, or goes to its queue: never both, and never neither. Alone in its
/// bucket, and behind another one.
///
/// Fails if either of the two changes the state by an ordinary store, or if the queue leaves the
/// word of the grant in the bucket.
#[test]
fn a_lease_in_a_session_ends_or_goes_to_its_queue() {
    for neighbours in [0, 1] {
        model(3, [1, 1], move |[mut a, b]| {
            let held = a.grant_to_session(1).expect("the key is free");
            for _ in 0..neighbours {
                a.lease(2, Tick(50));
            }
            let other = spawn(b, |b| b.queue_session_lease(1));
            let ended = a.end_in_session(&held);
            let (queued, mut b) = other.join().unwrap();
            assert_ne!(ended, queued);
            if queued {
                assert_eq!(a.grant(1, Tick(30)).err(), Some(GrantRefusal::Marked));
                b.unmark(1);
            }
            let next = a.lease(1, Tick(30));
            assert!(next.token > held.token, "I2");
            assert_eq!(settle(&mut [&mut a, &mut b]).leases, neighbours + 1);
        });
    }
}

/// The same while the bucket moves: the copy is the lease.
///
/// Fails if such a lease is not frozen, or is skipped by the copy.
#[test]
fn a_lease_in_a_session_moves_with_its_bucket() {
    for queue in [false, true] {
        model(2, [1, 1], move |[mut a, b]| {
            let held = a.grant_to_session(1).expect("the key is free");
            start_resize(&a.table, 2);
            let helper = spawn(b, Worker::help);
            if queue {
                assert!(a.queue_session_lease(1));
                a.unmark(1);
            } else {
                assert!(a.end_in_session(&held));
            }
            let ((), mut b) = helper.join().unwrap();
            a.lease(1, Tick(30));
            assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
        });
    }
}

/// Of a session and another caller, one is granted the key (I1).
///
/// Fails if a grant does not heed the cell of a session.
#[test]
fn a_session_and_another_caller_exclude_each_other() {
    model(3, [1, 1], |[mut a, b]| {
        let other = spawn(b, |b| b.grant(1, Tick(30)));
        let held = a.grant_to_session(1);
        let (other, mut b) = other.join().unwrap();
        match (&held, &other) {
            (Some(_), Err(refused)) => assert_eq!(*refused, GrantRefusal::InSession),
            // The session's fast path gives up when it is disturbed.
            (None, Ok(_)) => {}
            both => panic!("{both:?}"),
        }
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}
