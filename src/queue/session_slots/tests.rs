use super::*;
use crate::types::Token;

/// Against an ordinary list: slots are used again, and none is given twice.
#[test]
fn a_slot_belongs_to_one_lease_until_that_is_removed() {
    let (mut slots, mut plain) = (SessionSlots::default(), vec![]);
    let mut random = 7_u64;
    for token in 1..20_000_u64 {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        let key = Key::from_raw(u128::from(token));
        let grows = token % 4_000 < 2_000;
        if plain.is_empty() || (random >> 33) % 3 < 1 + u64::from(grows) {
            let at = slots.next();
            assert!(plain.iter().all(|&(other, _)| other != at));
            slots.add(key, Token(token), GrantLocation(token + 1));
            plain.push((at, token));
        } else {
            let (at, token) = plain.swap_remove((random >> 40) as usize % plain.len());
            assert!(!slots.remove(at, Token(token + 1)), "another lease");
            assert!(slots.remove(at, Token(token)));
            assert!(!slots.remove(at, Token(token)), "it is gone");
        }
        assert_eq!(slots.len(), plain.len());
    }
    let mut left: Vec<Token> = slots.iter().map(|((_, token), _)| token).collect();
    let mut expected: Vec<Token> = plain.iter().map(|lease| Token(lease.1)).collect();
    left.sort_unstable();
    expected.sort_unstable();
    assert_eq!(left, expected);
    for (at, token) in plain {
        assert!(slots.remove(at, Token(token)));
    }
    assert_eq!((slots.len(), slots.all.capacity()), (0, 0));
}
