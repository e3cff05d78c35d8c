//! Free cells on their way between threads: a stack of batches in the table.
//!
//! A batch is a chain of free cells through their `next` words. Its first cell names the batch
//! below it in its token word. The head of the stack is `[tag : 32 | first cell : 32]`, and the tag
//! rises at each push and pop. So a pop fails its CAS if the stack has changed since it read the
//! batch below, even if the same batch is on top again (a repeat needs 2^32 pushes and pops in
//! between). R. K. Treiber, "Systems Programming: Coping with Parallelism", 1986.
//!
//! Free cells are `DEAD`: the thread that gives one back has stored that before. A free cell may
//! still be registered in the wheel; the next lease in it inherits that registration.

use scopeguard::{ScopeGuard, guard};

use super::Table;
use super::cell::DEAD;
use super::layout::Layout;
use super::local::{BATCH, TableLocal};
use crate::sync::Ordering;
use crate::sync::failpoint::failpoint;

impl<L: Layout> Table<L> {
    /// A free cell for this thread alone, from the stack or from the slab; `None` if none is
    /// available. The rest of the batch goes to the thread's own list.
    #[cold]
    pub(crate) fn refill(&self, local: &mut TableLocal) -> Option<u32> {
        let Some(first) = self.pop_batch() else {
            let fresh = self.slab.take_fresh(super::slab::FRESH);
            self.cells_in_use.fetch_add(fresh.len(), Ordering::Relaxed);
            local.free.extend(fresh.rev());
            return local.free.pop();
        };
        let taken = guard(self, |table| table.push_batch(first));
        failpoint!("cells/taken");
        ScopeGuard::into_inner(taken);
        let mut count = 1;
        let mut at = self.slab.cell(first).next();
        while at != 0 {
            local.free.push(at);
            at = self.slab.cell(at).next();
            count += 1;
        }
        debug_assert!(count <= BATCH, "a batch stays as it was spilled");
        self.cells_in_use.fetch_add(count, Ordering::Relaxed);
        Some(first)
    }

    /// Gives back a cell that is this thread's alone: no chain links it.
    #[inline]
    pub(crate) fn give_cell(&self, local: &mut TableLocal, cell: u32) {
        debug_assert_eq!(self.slab.cell(cell).state::<L>().tag(), DEAD);
        if !local.free.push(cell) {
            self.spill(local);
            local.free.push(cell);
            local.spilled = true;
        }
    }

    /// Called after a fast grant has failed, or may have panicked. The cell for the thread's next
    /// grant may be filled in already, and must not be `HELD` when it is free (rule `wheel`).
    #[cold]
    #[inline(never)]
    pub(crate) fn reset_next(&self, local: &TableLocal) {
        if let Some(next) = local.free.peek() {
            self.set_dead(next);
        }
    }

    /// Moves a batch of the thread's free cells to the table; false if there was none.
    #[cold]
    pub(crate) fn spill(&self, local: &mut TableLocal) -> bool {
        let mut cells = [0; BATCH];
        let count = local.free.take_oldest(&mut cells);
        let cells = &cells[..count];
        let Some(&first) = cells.first() else {
            return false;
        };
        self.cells_in_use.fetch_sub(count, Ordering::Relaxed);
        for (position, &cell) in cells.iter().enumerate() {
            let next = cells.get(position + 1).copied().unwrap_or(0);
            self.slab.cell(cell).set_batch(next, 0);
        }
        self.push_batch(first);
        true
    }

    /// Puts a batch on the stack.
    fn push_batch(&self, first: u32) {
        let next_in_batch = self.slab.cell(first).next();
        let mut head = self.free.load(Ordering::Acquire);
        loop {
            self.slab
                .cell(first)
                .set_batch(next_in_batch, head & u64::from(u32::MAX));
            let new = Self::next_tag(head) | u64::from(first);
            // Publishes: the batch is on top. If another push or pop comes first, this fails, and
            // the batch is linked to the new top. Partner: the acquire in `pop_batch`, which then
            // sees the links in these cells.
            match self
                .free
                .compare_exchange_weak(head, new, Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) => return,
                Err(now) => head = now,
            }
        }
    }

    fn pop_batch(&self) -> Option<u32> {
        let mut head = self.free.load(Ordering::Acquire);
        loop {
            let first = head as u32;
            if first == 0 {
                return None;
            }
            // If another thread has popped this batch, this is garbage; but then the tag has
            // changed, and the CAS fails.
            let below = self.slab.cell(first).token().0 & u64::from(u32::MAX);
            let new = Self::next_tag(head) | below;
            // Publishes: the batch is off the stack, and this thread's alone. If another pop or a
            // push comes first, the tag differs, and the loop goes on from the new top. Acquire, on
            // failure too: the partner is the release in `push_batch`.
            match self
                .free
                .compare_exchange_weak(head, new, Ordering::AcqRel, Ordering::Acquire)
            {
                Ok(_) => return Some(first),
                Err(now) => head = now,
            }
        }
    }

    fn next_tag(head: u64) -> u64 {
        ((head >> 32) + 1) << 32
    }
}
