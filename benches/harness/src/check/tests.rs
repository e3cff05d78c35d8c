use std::borrow::Borrow;
use std::collections::HashMap;
use std::convert::identity;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Abilities, check, check_leases};
use crate::contender::Contender;

/// A table with the fault that the check describes in these words.
struct Faulty(&'static str, Mutex<(HashMap<u64, u64>, u64)>);

impl Contender<u64> for Faulty {
    type Lease<'table> = (u64, u64);
    type Refusal = ();

    fn acquire(&self, _: u32, key: &u64, _: u64, _: Duration) -> Result<(u64, u64), ()> {
        let (tokens, count) = &mut *self.1.lock();
        if self.0 != "grants a key that is held" && tokens.contains_key(key) {
            return Err(());
        }
        *count += 1;
        let token = if self.0 == "tokens do not rise" {
            7
        } else {
            *count
        };
        tokens.insert(*key, token);
        Ok((*key, token))
    }

    fn release(&self, (key, _): (u64, u64)) -> bool {
        let tokens = &mut self.1.lock().0;
        match self.0 {
            "has panicked" => panic!("on purpose"),
            "still refused after" => {}
            "frees another key" => tokens.clear(),
            _ => drop(tokens.remove(&key)),
        }
        self.0 != "returns false"
    }

    fn token(lease: &(u64, u64)) -> u64 {
        lease.1
    }

    fn renew(&self, _: u32, key: &u64, token: u64, _: Duration) -> Option<bool> {
        Some(self.0 == "accepts a wrong token" || self.1.lock().0.get(key) == Some(&token))
    }

    fn transaction(
        &self,
        _: u32,
        _: u64,
        _: &u64,
        mut rows: impl Iterator<Item: Borrow<u64>>,
    ) -> Option<bool> {
        let are_free = rows.all(|row| !self.1.lock().0.contains_key(row.borrow()));
        Some(are_free || self.0 == "locks a row that is held")
    }
}

#[test]
fn each_fault_is_named_and_a_table_without_one_passes() {
    let checked = |fault| check(Faulty(fault, Mutex::default()), identity::<u64>);
    let all = Abilities {
        renews: true,
        has_transactions: true,
    };
    assert_eq!(checked("none"), Ok(all));
    for fault in [
        "grants a key that is held",
        "tokens do not rise",
        "has panicked",
        "still refused after",
        "frees another key",
        "returns false",
        "accepts a wrong token",
        "locks a row that is held",
    ] {
        let found = checked(fault).expect_err(fault);
        assert!(found.contains(fault), "{fault}: {found}");
    }
}

/// The owner, the token and the deadline of each key, and the last token.
type Leases = (HashMap<Vec<u8>, (u64, u64, Instant)>, u64);

/// The same for a table with deadlines.
struct Timed(&'static str, Mutex<Leases>);

impl Contender for Timed {
    type Lease<'table> = (Vec<u8>, u64);
    type Refusal = ();

    fn acquire(&self, _: u32, key: &[u8], owner: u64, ttl: Duration) -> Result<(Vec<u8>, u64), ()> {
        let ((leases, count), now) = (&mut *self.1.lock(), Instant::now());
        if let Some(&(holder, _, deadline)) = leases.get(key)
            && (deadline > now || self.0 == "no expiry")
            && (holder != owner || self.0 != "its own owner")
        {
            return Err(());
        }
        *count = (*count + 1)
            % if self.0 == "tokens do not rise" {
                256
            } else {
                u64::MAX
            };
        leases.insert(key.to_vec(), (owner, *count, now + ttl));
        Ok((key.to_vec(), *count))
    }

    fn release(&self, (key, token): (Vec<u8>, u64)) -> bool {
        let leases = &mut self.1.lock().0;
        let is_own = leases.get(&key).is_some_and(|lease| lease.1 == token);
        (is_own || self.0 == "the next holder") && leases.remove(&key).is_some()
    }

    fn token(lease: &(Vec<u8>, u64)) -> u64 {
        lease.1
    }

    fn renew(&self, _: u32, key: &[u8], _: u64, ttl: Duration) -> Option<bool> {
        let (leases, now) = (&mut self.1.lock().0, Instant::now());
        let deadline = &mut leases.get_mut(key)?.2;
        let is_live = *deadline > now || self.0 == "has expired";
        if is_live && self.0 != "ends early" {
            *deadline = (now + ttl).max(*deadline);
        }
        Some(is_live)
    }
}

#[test]
fn faults_of_deadlines_and_stale_leases_are_named() {
    let checked = |fault| check_leases(Timed(fault, Mutex::default()));
    assert_eq!(
        (checked("none"), checked("no expiry")),
        (Ok(true), Ok(false))
    );
    for fault in [
        "its own owner",
        "tokens do not rise",
        "the next holder",
        "has expired",
        "ends early",
    ] {
        let found = checked(fault).expect_err(fault);
        assert!(found.contains(fault), "{fault}: {found}");
    }
}
