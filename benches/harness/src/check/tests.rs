use std::borrow::Borrow;
use std::collections::HashMap;
use std::convert::identity;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Abilities, check};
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
