//! The transactions of each terminal, drawn before the run: drawing a key takes longer than locking
//! it.
//!
//! New-order and payment are equally likely, and lock rows in the order of the TPC-C specification,
//! each after an intention lock on its table. Items are not sorted, so new-orders can deadlock on
//! their stock. Unlike in TPC-C, each transaction has a random home warehouse, a customer is always
//! chosen by number, and no order has an item twice.
//!
//! Keys are text of up to 25 bytes, such as `stock/12/84211` or `order_line/12/7/3042/11`.

use std::collections::HashMap;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tenure::Mode::{self, Exclusive, IntentionExclusive, IntentionShared, Shared};

use crate::attempt::Step;

pub(crate) const TERMINALS: usize = 64;

/// The transactions of one terminal, which repeats them.
pub(crate) type Tape = Arc<[Box<[Step]>]>;

pub(crate) struct Script {
    pub(crate) tapes: Vec<Tape>,
    /// The number of rows that have a counter.
    pub(crate) counters: usize,
}

impl Script {
    /// With so many transactions for each terminal.
    pub(crate) fn new(warehouses: u32, transactions: usize) -> Self {
        let mut writer = Writer {
            rng: SmallRng::seed_from_u64(1),
            warehouses,
            counters: HashMap::new(),
            last_id: 3_000,
            steps: vec![],
        };
        let tape = |_| (0..transactions).map(|_| writer.transaction()).collect();
        Self {
            tapes: (0..TERMINALS).map(tape).collect(),
            counters: writer.counters.len(),
        }
    }
}

struct Writer {
    rng: SmallRng,
    warehouses: u32,
    counters: HashMap<String, u32>,
    /// Of a new order or history row.
    last_id: u32,
    steps: Vec<Step>,
}

impl Writer {
    fn transaction(&mut self) -> Box<[Step]> {
        let warehouse = self.rng.random_range(1..=self.warehouses);
        let district = self.rng.random_range(1..=10);
        self.last_id += 1;
        if self.rng.random() {
            self.new_order(warehouse, district);
        } else {
            self.payment(warehouse, district);
        }
        // The commit's write to the log.
        self.pause();
        self.steps.drain(..).collect()
    }

    fn new_order(&mut self, warehouse: u32, district: u32) {
        let (customer, order) = (self.customer(), self.last_id);
        self.row("warehouse", &[warehouse], Shared);
        self.row("district", &[warehouse, district], Exclusive);
        self.pause();
        self.row("customer", &[warehouse, district, customer], Shared);
        self.lock("orders", &[warehouse, district, order], Exclusive);
        self.lock("new_order", &[warehouse, district, order], Exclusive);
        let (lines, mut items) = (self.rng.random_range(5..=15), vec![]);
        while items.len() < lines {
            let item = self.nurand(8_191, 100_000);
            if items.contains(&item) {
                continue;
            }
            items.push(item);
            let supplier = self.remote(warehouse, 1).unwrap_or(warehouse);
            self.lock("item", &[item], Shared);
            self.row("stock", &[supplier, item], Exclusive);
            let line = items.len() as u32;
            self.lock("order_line", &[warehouse, district, order, line], Exclusive);
            if items.len() == lines / 2 {
                self.pause();
            }
        }
    }

    fn payment(&mut self, warehouse: u32, district: u32) {
        let customer = match self.remote(warehouse, 15) {
            Some(remote) => [remote, self.rng.random_range(1..=10), self.customer()],
            None => [warehouse, district, self.customer()],
        };
        self.row("warehouse", &[warehouse], Exclusive);
        self.row("district", &[warehouse, district], Exclusive);
        self.pause();
        self.row("customer", &customer, Exclusive);
        self.lock("history", &[warehouse, district, self.last_id], Exclusive);
    }

    /// Another warehouse, in so many of a hundred cases.
    fn remote(&mut self, home: u32, percent: u32) -> Option<u32> {
        let other = self.rng.random_range(1..self.warehouses);
        let is_remote = self.rng.random_ratio(percent, 100);
        is_remote.then_some(other + u32::from(other >= home))
    }

    fn customer(&mut self) -> u32 {
        self.nurand(1_023, 3_000)
    }

    /// TPC-C's non-uniform random number from 1 to `most`, with 0 as its constant `C`.
    fn nurand(&mut self, a: u32, most: u32) -> u32 {
        (self.rng.random_range(0..=a) | self.rng.random_range(1..=most)) % most + 1
    }

    /// Locks a row that has a counter.
    fn row(&mut self, table: &str, id: &[u32], mode: Mode) {
        let key = self.lock(table, id, mode);
        let next = self.counters.len() as u32;
        self.last().counter = Some(*self.counters.entry(key).or_insert(next));
    }

    /// Locks a row, after its table if that has no lock yet. Returns the row's key.
    fn lock(&mut self, table: &str, id: &[u32], mode: Mode) -> String {
        if self.steps.iter().all(|step| step.key() != table.as_bytes()) {
            let intention = match mode {
                Shared => IntentionShared,
                _ => IntentionExclusive,
            };
            self.steps.push(Step::new(table, intention));
        }
        let parts: Vec<String> = id.iter().map(u32::to_string).collect();
        let key = format!("{table}/{}", parts.join("/"));
        self.steps.push(Step::new(&key, mode));
        key
    }

    fn pause(&mut self) {
        self.last().yields = true;
    }

    fn last(&mut self) -> &mut Step {
        self.steps.last_mut().expect("a lock")
    }
}
