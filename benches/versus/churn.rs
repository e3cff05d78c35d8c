//! Keys that never come again.

use std::hint::black_box;

use tenure_harness::nodes::BRIEF_TTL;

use crate::contenders::{HOLDER, LeaseTable};

/// A table with a number of leases held, in the order of their grants.
pub(crate) struct Churn<'table, T: LeaseTable> {
    table: &'table T,
    /// A ring.
    leases: Vec<Option<T::Lease<'table>>>,
    oldest: usize,
    next_key: u64,
}

impl<'table, T: LeaseTable> Churn<'table, T> {
    /// With capacity for so many leases, and none of them held. The memory for their guards is
    /// allocated.
    pub(crate) fn new(table: &'table T, leases: u64) -> Self {
        Self {
            table,
            leases: (0..leases).map(|_| None).collect(),
            oldest: 0,
            next_key: 1,
        }
    }

    /// Acquires all of them.
    pub(crate) fn fill(&mut self) {
        for _ in 0..self.leases.len() {
            self.next();
        }
    }

    /// A new key is granted, and the oldest lease released.
    #[inline(always)]
    pub(crate) fn next(&mut self) {
        let granted = self
            .table
            .acquire(0, &black_box(self.next_key), HOLDER, BRIEF_TTL);
        let Ok(lease) = granted else {
            panic!("key {} was refused, though it is new", self.next_key)
        };
        black_box(T::token(&lease));
        if let Some(oldest) = self.leases[self.oldest].replace(lease) {
            // False if it has expired, which is no fault of a slow contender's.
            black_box(self.table.release(oldest));
        }
        self.next_key += 1;
        self.oldest += 1;
        if self.oldest == self.leases.len() {
            self.oldest = 0;
        }
    }
}
