//! Rules `overflow` and `token-limit`: where tokens come from, and where they end.

use super::*;
use crate::types::{Tick, Token};

pub(super) fn shut(bench: &mut Bench) {
    let mut progress = MoveProgress::default();
    let shut = std::iter::repeat_with(|| bench.table.shut(&mut bench.local, &mut progress));
    assert_eq!(shut.flatten().next(), Some(true));
}

pub(super) fn open(bench: &mut Bench, tokens: (Token, Token), watermark: Token) {
    let (Bench { table, local }, mut progress) = (bench, MoveProgress::default());
    let open = || table.open(local, &mut progress, tokens, watermark);
    assert_eq!(std::iter::repeat_with(open).flatten().next(), Some(true));
}

/// A table that has been opened with a block of the tokens from 1,000 to `last`.
fn with_block(buckets: usize, last: Token, watermark: Token) -> Bench {
    let mut bench = Bench::new(buckets);
    shut(&mut bench);
    open(&mut bench, (Token(1_000), last), watermark);
    bench
}

#[test]
fn a_table_is_shut_from_the_end_of_its_shutting_until_it_is_opened() {
    let mut bench = Bench::new(4);
    assert!(!bench.table.is_shut());
    let held = bench.grant(1, 10);
    shut(&mut bench);
    assert!(bench.table.is_shut());
    let refused = bench.grant_at_least(2, 10, Token::NONE).err();
    assert!(matches!(refused, Some(GrantRefusal::NoToken { .. })));
    open(&mut bench, (Token(1_000), Token(2_000)), Token(2_000));
    assert!(!bench.table.is_shut());
    assert_eq!(bench.release(1, held), Ok(()));
}

#[test]
fn a_table_that_is_being_shut_is_not_shut_yet() {
    let mut bench = Bench::new(4);
    bench.grant(1, 10);
    let newest = bench.table.newest();
    assert!(bench.table.replace_array(&newest, newest.len(), true));
    assert!(!bench.table.is_shut(), "its leases are still moving");
    while bench.table.help_resize(&mut bench.local, 1) {}
    assert!(bench.table.is_shut());
}

/// Whatever is allowed meanwhile: a thread may know an array from before, and a block be added to
/// too late.
#[test]
fn a_thread_that_knows_an_open_array_only_is_led_to_the_shut_one() {
    for beyond in [1, 1_000] {
        let mut bench = Bench::new(1);
        let mut late = bench.table.local(Arc::new(ThreadCounters::default()));
        let wanted = late.array.base + late.array.version_limit + beyond;
        shut(&mut bench);
        bench.table.extend_allowance(Token(5_000), Token(5_000));
        assert!(!bench.table.allow(&mut late, wanted, Token(1)), "{wanted}");
    }
}

#[test]
fn every_token_of_a_block_is_granted_and_none_beyond() {
    let mut bench = with_block(1, Token(1_200), Token(1_200));
    for token in 1_000..=1_200 {
        let granted = bench.grant(1, 10);
        assert_eq!(granted.token, Token(token));
        assert_eq!(bench.release(1, granted), Ok(()));
    }
    let refused = bench.grant_at_least(1, 10, Token::NONE).err();
    assert_eq!(
        refused,
        Some(GrantRefusal::NoToken {
            wanted: Token(1_201)
        })
    );
}

/// A token that is asked for within the block uses the block up.
#[test]
fn a_grant_above_the_watermark_has_the_next_block_asked_for() {
    for (wanted, asked) in [(1_090, false), (1_091, true), (1_100, true)] {
        let mut bench = with_block(1, Token(1_100), Token(1_090));
        let granted = bench
            .grant_at_least(1, 10, Token(wanted))
            .expect("of the block");
        assert_eq!(granted.token, Token(wanted));
        assert_eq!(bench.local.wants_block, asked, "{wanted}");
    }
    // One from beyond it does not: the next in turn is far from its end.
    let mut bench = with_block(1, Token(1_100), Token(1_090));
    assert!(bench.grant_at_least(1, 10, Token(1_101)).is_err());
    assert!(!bench.local.wants_block);
}

/// Rule `word-release`: then a token of the new array is above every one of the same version
/// before.
#[test]
fn every_array_has_the_next_base_after_the_one_before() {
    let mut bench = with_block(2, Token(9_000), Token(1_100));
    assert_eq!(bench.table.base(), Token(999));
    // The last one that this array can grant wants no other.
    let last = Token(999) + bench.local.array.version_limit;
    let granted = bench.grant_at_least(1, 10, last).expect("of the block");
    assert_eq!((granted.token, bench.table.base()), (last, Token(999)));
    for (base, buckets) in (1_000..).zip([4, 2, 2, 1]) {
        assert!(bench.table.resize(&bench.table.newest(), buckets));
        assert_eq!(bench.table.base(), Token(base));
        while bench.table.help_resize(&mut bench.local, 64) {}
    }
    let next = bench.grant(1 << 40, 10);
    assert!(next.token > last, "of the same bucket by now");
}

/// Rebuilds raise a bucket's version too.
#[test]
fn a_bucket_that_rebuilds_have_left_no_versions_goes_on_in_another_array() {
    let mut bench = Bench::new(1);
    let held = bench.grant(1, 400);
    let name = bench.name(1, held.token);
    let last = (1 << Narrow::VERSION_BITS) - 1;
    for version in 2..=last {
        assert!(bench.table.rebuild_bucket(&mut bench.local, name.hash));
        let bucket = bench.local.array.bucket(name.hash);
        assert_eq!(bucket.load::<Narrow>().version(), version);
        assert_eq!(bench.table.base(), Token::NONE);
    }
    assert!(bench.table.rebuild_bucket(&mut bench.local, name.hash));
    assert_eq!(
        bench.table.base(),
        Token(last),
        "it goes on where this one ends"
    );
    assert_eq!(bench.validate(1, held.token), Ok(Tick(400)));
    assert!(bench.grant(2, 10).token > Token(last));
    assert_eq!(bench.release(1, held), Ok(()));
}

/// A mark takes a version, and so does a lease with the token of another table.
#[test]
fn a_mark_takes_the_last_version_of_a_bucket_without_another_array() {
    let mut bench = Bench::new(1);
    let limit = bench.local.array.version_limit;
    bench.grant_at_least(1, 10, Token(limit - 1)).expect("free");
    assert_eq!(bench.mark(1), Marked::Yes);
    assert_eq!(
        (bench.word().version(), bench.table.base()),
        (limit, Token::NONE)
    );
}

#[test]
fn a_mark_is_put_after_the_last_version_of_a_bucket() {
    let mut bench = Bench::new(1);
    let limit = bench.local.array.version_limit;
    let held = bench.grant_at_least(1, 10, Token(limit)).expect("free");
    assert_eq!(held.token, Token(limit));
    assert_eq!(bench.mark(1), Marked::Yes);
    assert!(bench.table.base() > Token::NONE);
    assert_eq!(bench.release(1, held), Ok(()));
    assert_eq!(
        bench.grant_at_least(1, 10, Token::NONE).err(),
        Some(GrantRefusal::Marked)
    );
}

#[test]
fn no_mark_is_put_where_no_token_is_left() {
    let mut bench = Bench::new(1);
    let held = bench.grant_at_least(1, 10, MAX_TOKEN).expect("free");
    assert_eq!(bench.mark(1), Marked::Full);
    assert_eq!(bench.release(1, held), Ok(()));
}

#[test]
fn a_lease_is_restored_where_versions_end_and_takes_one() {
    for left in [2, 1, 0] {
        let hasher = BucketHasher::new(&HashSeed::new(1));
        let origin = TokenOrigin {
            floor: Token(10_000),
            exact: false,
        };
        let table = Table::new(1, hasher).and_then(|table: Small| table.with_origin(origin));
        let mut bench = Bench::of(table.expect("memory"));
        let last = Token(10_000) + bench.local.array.version_limit - left;
        assert_eq!(bench.grant_at_least(1, 10, last).expect("free").token, last);
        let (name, contents) = (bench.name(2, Token(5)), contents(2, Token(5), Tick(400)));
        let put = bench.table.put(&mut bench.local, &contents, name.hash);
        assert_eq!(put.expect("a free cell").token, Token(5));
        assert_eq!(
            bench.table.base() > Token(10_000),
            left == 0,
            "{left} are left"
        );
        let newest = bench.table.newest_token(&mut bench.local, 0, 0);
        assert!(newest > last && (newest == last + 1 || left == 0));
        let found = bench.table.validate(&mut bench.local, &name).expect("live");
        assert_eq!(found.contents, contents);
        assert!(bench.grant(3, 10).token > newest);
        assert_eq!(bench.leases(), 3);
    }
}

/// The token of a lease that its queue holds.
fn issue(bench: &mut Bench, at_least: Token) -> Result<Token, GrantRefusal> {
    let ask = bench.ask_as_head(1, at_least);
    bench.table.issue(&mut bench.local, &ask, false)
}

#[test]
fn tokens_that_are_issued_rise_across_version_wraps() {
    let mut bench = Bench::new(1);
    let mut last = Token::NONE;
    for _ in 0..1_000 {
        let token = issue(&mut bench, Token::NONE).expect("tokens are left");
        assert!(token == last + 1 || (token > last && token > Token(240)));
        last = token;
    }
}

#[test]
fn a_token_out_of_reach_uses_a_block_up_only_if_the_next_in_turn_does() {
    for (granted, asked) in [(3, false), (50, false), (51, true)] {
        let mut bench = with_block(1, Token(1_100), Token(1_050));
        for token in (1_000..).take(granted) {
            assert_eq!(issue(&mut bench, Token::NONE), Ok(Token(token)));
        }
        assert!(!bench.local.wants_block);
        let refused = issue(&mut bench, Token(2_000));
        assert_eq!(
            refused,
            Err(GrantRefusal::NoToken {
                wanted: Token(2_000)
            })
        );
        assert_eq!(bench.local.wants_block, asked, "after {granted}");
    }
}
