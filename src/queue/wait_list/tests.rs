use super::*;
use crate::queue::{AcquireRequest, PlainRequest};
use crate::types::{Key, Mode, Timestamp};

fn waiter(number: u64, mode: Mode) -> Arc<Waiter> {
    let request = AcquireRequest::in_mode(PlainRequest::blank(Key::from_raw(1)), mode);
    let waiter = Waiter::new(request, 0, Timestamp::ZERO);
    waiter.number.store(number, Ordering::Relaxed);
    waiter
}

fn numbers<'w>(waiters: impl IntoIterator<Item = &'w Arc<Waiter>>) -> Vec<u64> {
    waiters.into_iter().map(|waiter| waiter.number()).collect()
}

/// I7, wherever the border between index and tail is.
#[test]
fn a_list_answers_like_a_sorted_vector() {
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut list = WaitList::default();
        let mut all: Vec<Arc<Waiter>> = vec![];
        let mut left = vec![];
        for step in 0..600 {
            let grows = step % 300 < 200;
            match random.u8(..20) {
                0 if !left.is_empty() => {
                    let back: Arc<Waiter> = left.swap_remove(random.usize(..left.len()));
                    all.push(Arc::clone(&back));
                    all.sort_by_key(|waiter| waiter.number());
                    list.insert(back);
                }
                1 | 2 if !all.is_empty() => {
                    let leaver = all.remove(random.usize(..all.len()));
                    assert!(list.remove(&leaver) && !list.remove(&leaver));
                    left.push(leaver);
                }
                3 if seed % 2 == 0 => {
                    list.index();
                    let mut firsts = numbers(list.firsts());
                    firsts.sort_unstable();
                    let mut modes = BTreeSet::new();
                    let is_first = |waiter: &&Arc<Waiter>| modes.insert(waiter.request.mode.kind());
                    assert_eq!(firsts, numbers(all.iter().filter(is_first)));
                }
                choice if grows && choice > 6 || all.is_empty() => {
                    let mode = [Mode::Shared, Mode::Exclusive][random.usize(..2)];
                    all.push(waiter(list.highest + 1, mode));
                    list.push(Arc::clone(&all[all.len() - 1]));
                }
                _ => {
                    all.remove(0);
                    list.remove_first();
                }
            }
            assert_eq!(numbers(list.iter()), numbers(&all), "seed {seed}");
            assert_eq!(numbers(list.first()), numbers(all.first()));
            assert_eq!((list.len(), list.is_empty()), (all.len(), all.is_empty()));
            let number = random.u64(..=list.highest + 1);
            let (before, rest) = all.split_at(all.partition_point(|own| own.number() < number));
            assert_eq!(numbers(list.last_before(number)), numbers(before.last()));
            assert_eq!(numbers(&list.copy_from(number)), numbers(rest));
            let own = rest.first().filter(|own| own.number() == number);
            assert_eq!(numbers(list.get(number)), numbers(own));
        }
    }
}

#[test]
fn a_long_list_needs_an_index_only_when_its_middle_changes() {
    let all: Vec<_> = (1..1_000)
        .map(|number| waiter(number, Mode::Shared))
        .collect();
    let mut list = WaitList::default();
    for waiter in &all {
        list.push(Arc::clone(waiter));
    }
    list.remove_first();
    assert!(list.remove(&all[3]) && list.remove(&all[995]) && !list.is_long());
    assert!(list.remove(&all[500]) && list.is_long());
}
