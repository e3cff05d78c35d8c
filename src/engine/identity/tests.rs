use super::*;

#[test]
fn the_lowest_free_number_is_reused_with_a_higher_id() {
    let numbers = Numbers::new();
    let first = [(); 4].map(|()| numbers.claim().unwrap());
    assert_eq!(first.map(number), [0, 1, 2, 3]);
    for at in [2, 1, 3] {
        numbers.free(first[at]);
    }
    let second = [(); 4].map(|()| numbers.claim().unwrap());
    assert_eq!(second.map(number), [1, 2, 3, 4]);
    assert!((0..3).all(|at| second[at] > first[at + 1]));
}

#[test]
fn no_id_is_given_twice_when_numbers_or_their_uses_run_out() {
    let numbers = Numbers::new();
    let last = u64::from(u32::MAX) - 1;
    numbers.unused.store(last, Ordering::Relaxed);
    assert_eq!(numbers.claim(), Some(last));
    numbers.free(u64::from(u32::MAX) << 32 | last);
    assert_eq!(numbers.claim(), None);
}

#[test]
fn a_lock_that_is_never_released_blocks_no_engine() {
    let numbers = Numbers::new();
    let _held = numbers.free.lock().unwrap();
    numbers.free(numbers.claim().unwrap());
    assert_eq!(numbers.claim(), Some(1));
}
