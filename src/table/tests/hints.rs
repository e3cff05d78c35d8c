//! Rule `hints`: the hints in the word of a bucket.

use super::*;
use crate::types::Token;

/// As the engine does it: the fast path first.
fn grant(bench: &mut Bench, key: u128) -> Option<TableGrant> {
    let ask = bench.ask(key, 10, Token::NONE);
    match bench.grant_chain(&ask, |_| true) {
        ChainGrant::Neither => bench.table.grant(&mut bench.local, &ask).ok(),
        answer => answer.granted(),
    }
}

fn release(bench: &mut Bench, key: u128, granted: TableGrant) {
    if !bench.release_fast(granted) {
        assert_eq!(bench.release(key, granted), Ok(()));
    }
}

/// I1: some of these keys have the fingerprint of the one that is held.
#[test]
fn a_lease_has_its_hint_again_when_the_one_in_front_has_ended() {
    let mut bench = Bench::new(1);
    bench.grant(0, 10);
    let alone = bench.word().head();
    assert!(alone.is_alone());
    assert!((1..100).any(|key| alone.suggests(bench.name(key, Token::NONE).hash)));
    for key in 1..100 {
        let granted = grant(&mut bench, key).expect("free");
        assert!(bench.word().head().is_clear());
        assert_eq!((grant(&mut bench, 0), grant(&mut bench, key)), (None, None));
        release(&mut bench, key, granted);
        assert_eq!(bench.word().head(), alone);
    }
}

/// I9.
#[test]
fn no_dead_cell_stays_in_whichever_order_leases_end() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut bench = Bench::new(1);
        let mut held: Vec<_> = (0..4)
            .map(|key| (key, grant(&mut bench, key).expect("free")))
            .collect();
        random.shuffle(&mut held);
        for (key, granted) in held {
            if random.bool() {
                release(&mut bench, key, granted);
            } else {
                assert_eq!(bench.release_by_key(key, granted.token), Ok(()));
            }
        }
        assert_eq!(bench.word().head(), ChainHead::EMPTY, "seed {seed}");
    }
}

/// I7: the queue is notified of each end, wherever copies and other keys have put its mark.
#[test]
fn hints_stay_true_and_hide_no_mark() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut bench = Bench::new(1);
        let mut keys = [(None, false); 3];
        for _ in 0..100 {
            let key = random.u128(0..3);
            let (held, marked) = &mut keys[key as usize];
            let mut ask = bench.ask(key, 10, Token::NONE);
            let Bench { table, local } = &mut bench;
            match (random.u8(0..5), *held) {
                (0, _) => assert!(table.rebuild_bucket(local, ask.hash)),
                (1, _) if *marked => {
                    table.take_mark(local, ask.key, ask.hash);
                    *marked = false;
                }
                (1, _) => *marked = table.put_mark(local, ask.key, ask.hash) == Marked::Yes,
                (_, Some(granted)) => {
                    release(&mut bench, key, granted);
                    *held = None;
                    let notified = bench.local.lease_ends.pop().is_some();
                    assert_eq!(notified, *marked, "seed {seed}");
                }
                (_, None) => {
                    *held = grant(&mut bench, key);
                    assert_eq!(held.is_none(), *marked, "seed {seed}");
                    ask.admitted = true;
                    *held = held.or_else(|| bench.table.grant(&mut bench.local, &ask).ok());
                }
            }
            let word = bench.local.array.bucket(ask.hash).load::<Narrow>();
            if word.is_normal() {
                bench.table.assert_hints(word.head());
            }
        }
    }
}
