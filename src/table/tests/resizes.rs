//! When an array is exchanged for another, and what is left of it.

use super::token_limit::{open, shut};
use super::*;
use crate::sync::Ordering;
use crate::table::bucket::REBUILD;
use crate::types::Token;

/// A table of so many buckets, which may be fewer, and cells that threads have.
fn sized(buckets: usize, cells_in_use: usize) -> Bench {
    let mut bench = Bench::new(1);
    for bits in 1..=buckets.ilog2() {
        assert!(bench.table.resize(&bench.table.newest(), 1 << bits));
        while bench.table.help_resize(&mut bench.local, buckets) {}
    }
    bench
        .table
        .cells_in_use
        .store(cells_in_use, Ordering::Relaxed);
    bench
}

#[test]
fn a_larger_array_has_fewer_buckets_for_each_cell() {
    let buckets = [64, 65, 300, 1_000, 10_000, 20_000].map(buckets_for);
    assert_eq!(buckets, [192, 2_048, 2_048, 8_000, 1 << 15, 60_000]);
    let buckets = [170_000, 340_000, 1_000_000].map(buckets_for);
    assert_eq!(buckets, [510_000, 1 << 19, 1_500_000]);
}

#[test]
fn an_array_that_has_just_grown_does_not_shrink_for_a_few_ends() {
    for (buckets, cells_in_use) in [(1_024, 65), (8_192, 1_025), (1 << 17, 43_691)] {
        let mut bench = sized(buckets, cells_in_use);
        bench.table.keep_sized(&mut bench.local);
        assert_eq!(bench.table.size(), (2 * buckets, true));
        assert!(
            !sized(2 * buckets, cells_in_use * 3 / 4)
                .table
                .wants_resize()
        );
        assert!(sized(2 * buckets, cells_in_use / 8).table.wants_resize());
    }
}

#[test]
fn a_small_array_has_three_to_sixteen_buckets_for_each_cell() {
    for (cells_in_use, buckets) in [(0, 32), (3, 32), (4, 64), (21, 64), (22, 128), (64, 128)] {
        let mut bench = sized(64, cells_in_use);
        let wants = bench.table.wants_resize();
        // The driver starts only a resize that shrinks. An operation that needs cells starts one
        // that grows.
        assert_eq!(wants, buckets < 64, "{cells_in_use} cells");
        bench.table.keep_sized(&mut bench.local);
        let started = buckets != 64;
        assert_eq!(
            bench.table.size(),
            (buckets, started),
            "{cells_in_use} cells"
        );
        assert_eq!(bench.local.resized, started);
        assert_eq!(bench.table.wants_resize(), started);
        // The same call helps.
        bench.table.keep_sized(&mut bench.local);
        assert_eq!(bench.table.size(), (buckets, false));
    }
}

#[test]
fn an_array_does_not_shrink_below_its_first_size() {
    let mut bench = Bench::new(50);
    assert_eq!(bench.table.size(), (64, false));
    assert!(!bench.table.wants_resize());
    bench.table.keep_sized(&mut bench.local);
    assert_eq!(bench.table.size(), (64, false));
}

/// The driver would try for ever.
#[test]
fn a_resize_that_can_not_be_had_is_not_wanted() {
    let mut bench = sized(64, 1);
    assert!(bench.table.wants_resize());
    shut(&mut bench);
    assert!(bench.table.wants_resize());
    bench.table.keep_sized(&mut bench.local);
    assert!(!bench.table.wants_resize() && !bench.local.resized);
    assert_eq!(bench.table.size(), (64, false));
    // The next operation that comes by tries again.
    let tokens = (Token(1_000), MAX_TOKEN);
    open(&mut bench, tokens, MAX_TOKEN);
    bench.table.keep_sized(&mut bench.local);
    assert_eq!(bench.table.size(), (32, true));
    assert!(bench.table.wants_resize());
}

#[test]
fn help_moves_as_many_groups_as_it_is_asked_for() {
    for (from, to) in [(8, 16), (16, 8), (8, 8)] {
        let mut bench = Bench::new(from);
        // Not so many that the table would grow.
        for key in 0..16 {
            bench.grant(key, 10);
        }
        let old = bench.table.newest();
        assert!(bench.table.resize(&old, to));
        let (groups, new) = (from.min(to), bench.table.newest());
        for helped in 1..=groups {
            assert!(bench.table.help_resize(&mut bench.local, 1));
            let is_published = |index: &usize| new.at(*index).load::<Narrow>().is_normal();
            assert_eq!((0..to).filter(is_published).count(), helped * to / groups);
            assert_eq!(bench.table.size(), (to, helped < groups));
        }
        assert!(!bench.table.help_resize(&mut bench.local, 1));
        for key in 0..16 {
            assert!(bench.is_held(key), "{key} is lost");
        }
    }
}

#[test]
fn an_array_that_has_been_moved_out_of_is_dropped() {
    let mut bench = Bench::new(4);
    bench.grant(1, 10);
    let is_kept = bench.table.watch_newest();
    assert!(bench.table.resize(&bench.table.newest(), 8));
    assert!(is_kept());
    while bench.table.help_resize(&mut bench.local, 64) {}
    assert!(is_kept(), "this thread knows no other");
    assert_eq!(bench.table.catch_up(&mut bench.local), 8);
    assert!(!is_kept());
}

/// Rule `one-resize`, without any other thread.
#[test]
fn a_resize_is_over_when_each_group_has_been_used() {
    for (from, to) in [(8, 16), (16, 8), (8, 8)] {
        let mut bench = Bench::new(from);
        bench.grant(1, 10);
        assert!(bench.table.resize(&bench.table.newest(), to));
        bench.local.see(bench.table.newest());
        for bucket in 0..from.min(to) as u64 {
            assert!(bench.table.size().1);
            bench.table.help_bucket(&mut bench.local, bucket);
        }
        assert_eq!(bench.table.size(), (to, false), "from {from}");
    }
}

/// Rule `word-release`: above every token that was granted there.
#[test]
fn a_bucket_that_has_moved_goes_on_above_its_last_token() {
    for buckets in [1, 2, 4] {
        let mut bench = Bench::new(2);
        let tokens: Vec<_> = (0..10).map(|key| bench.grant(key, 10).token).collect();
        assert!(bench.table.resize(&bench.table.newest(), buckets));
        while bench.table.help_resize(&mut bench.local, 64) {}
        for (key, token) in (0..).zip(tokens) {
            let (class, bits) = (bench.name(key, Token::NONE).hash as usize, buckets.ilog2());
            let class = class & (buckets - 1);
            let newest = bench.table.newest_token(&mut bench.local, class, bits);
            assert!(newest > token, "{newest} after {token}");
        }
    }
}

/// Rule `rebuild`: any thread that needs the bucket finishes the rebuild, since the one that has
/// begun it may be slow.
#[test]
fn a_rebuild_that_another_thread_has_begun_is_finished_when_the_bucket_is_needed() {
    let mut bench = Bench::new(1);
    let held = bench.grant(1, 10);
    let word = bench.word();
    assert!(
        bench
            .local
            .array
            .at(0)
            .change(word, word.with_flag(REBUILD))
    );
    assert!(bench.validate(1, held.token).is_ok());
    let rebuilt = bench.word();
    assert!(rebuilt.is_normal() && rebuilt.version() == word.version() + 1);
    assert_eq!(bench.release(1, held), Ok(()));
}

/// Rule `one-resize`.
#[test]
fn a_resize_ends_although_a_helper_never_counts_its_share() {
    let mut bench = Bench::new(8);
    assert!(bench.table.resize(&bench.table.newest(), 16));
    bench.table.newest().left.fetch_add(1, Ordering::Relaxed);
    assert!((0..100).any(|_| !bench.table.help_resize(&mut bench.local, 1)));
}
