use super::*;
use crate::types::{OwnerId, Tick, Token};
use std::cell::Cell;

/// Most items stay, and one at a time is replaced. A list that is full each time would be searched
/// each time.
#[test]
fn a_list_is_seldom_searched_for_items_that_are_gone() {
    const STAY: usize = 1_000;
    let checks = Cell::new(0);
    let mut list: Vec<Weak<()>> = vec![];
    let add = |list: &mut Vec<Weak<()>>, new: &Arc<()>| {
        add_weak(list, Arc::downgrade(new), |item| {
            checks.set(checks.get() + 1);
            item.strong_count() > 0
        });
    };
    let stay: Vec<Arc<()>> = (0..STAY).map(|_| Arc::default()).collect();
    for staying in &stay {
        add(&mut list, staying);
    }
    for _ in 0..10 * STAY {
        add(&mut list, &Arc::default());
        assert!(list.len() <= 4 * STAY, "those that are gone are dropped");
    }
    assert!(checks.get() <= 4 * 11 * STAY, "{} checks", checks.get());
    let there = list.iter().filter(|item| item.strong_count() > 0).count();
    assert_eq!(there, STAY);
}

/// I9: a lease that lasts may be watched many times.
#[test]
fn signals_that_are_gone_take_no_memory_for_long() {
    let stay: Vec<_> = (0..20).map(|_| EndSignal::new()).collect();
    let mut queue = KeyQueue::default();
    let mut holder = QueuedLease::new(Token(1), OwnerId(1), None, LeaseHold::plain(Tick(10)));
    for staying in &stay {
        for _ in 0..100 {
            queue.watch(Token(1), crate::table::FIRST_HOLD, &EndSignal::new());
            holder.watch(1, &EndSignal::new());
        }
        queue.watch(Token(1), crate::table::FIRST_HOLD, staying);
        holder.watch(1, staying);
    }
    let watches = queue.take_watches(Token(1));
    for watches in [watches, holder.into_watches()] {
        assert!(watches.len() <= 4 * stay.len());
        let there = watches.iter().filter(|watch| watch.1.strong_count() > 0);
        assert_eq!(there.count(), stay.len());
    }
}

/// The lease was to move into the queue, and has not: its guards must still be notified of its end.
#[test]
fn watches_that_are_put_back_are_signalled() {
    let (stays, goes) = (EndSignal::new(), EndSignal::new());
    let mut queue = KeyQueue::default();
    queue.watch(Token(1), crate::table::FIRST_HOLD, &stays);
    queue.watch(Token(2), crate::table::FIRST_HOLD, &goes);
    let taken = queue.take_watches(Token(1));
    assert_eq!(taken.len(), 1);
    queue.return_watches(Token(1), taken);
    queue.unwatch(&goes);
    let mut wakes = vec![];
    queue.signal_end(Token(1), Loss::Released, &mut wakes);
    assert_eq!(crate::Lost::new(stays).now(), Some(Loss::Released));
    queue.signal_end(Token(2), Loss::Released, &mut wakes);
    assert_eq!(crate::Lost::new(goes).now(), None);
    assert!(queue.is_empty() && wakes.is_empty());
}
