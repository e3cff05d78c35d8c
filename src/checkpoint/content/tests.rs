use super::*;
use crate::types::{Nanos, OwnerId, Token};

#[test]
fn each_hold_of_a_lease_needs_a_possible_number_of_permits() {
    let hold = |mode| Saved {
        key: Key::from_raw(1),
        owner: OwnerId(1),
        token: Token(1),
        mode,
        entries: 1,
        remaining: Nanos(1),
        options: None,
        attributes: None,
    };
    let is_valid =
        |of| check_modes(&[Mode::Exclusive, Mode::Permit { of }].map(hold), false).is_ok();
    assert_eq!([0, 1, MAX_PERMITS + 1].map(is_valid), [false, true, false]);
}
