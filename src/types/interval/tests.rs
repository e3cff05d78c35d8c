use super::*;
use proptest::prelude::*;

/// Few letters, and lengths around that of the head.
fn strings() -> impl Strategy<Value = Vec<u8>> {
    let letters = || prop::sample::select(vec![0_u8, 1, 255]);
    let ends = prop::collection::vec(letters(), 0..5);
    (prop::sample::select(vec![0, 6, 13]), letters(), ends)
        .prop_map(|(length, letter, end)| [vec![letter; length], end].concat())
}

fn bounds() -> impl Strategy<Value = Bound<Vec<u8>>> {
    prop_oneof![
        strings().prop_map(Bound::Included),
        strings().prop_map(Bound::Excluded),
        Just(Bound::Unbounded),
    ]
}

proptest! {
    #[test]
    fn points_have_the_order_and_the_bytes_of_their_strings(one in strings(), other in strings()) {
        prop_assert_eq!(Point::new(&one).cmp(&Point::new(&other)), one.cmp(&other));
        prop_assert_eq!(Point::behind(&one), Point::new(&[&one[..], &[0]].concat()));
        prop_assert!(Point::new(&one) < Point::END);
        prop_assert_eq!(Point::new(&one).to_vec(), Some(one));
    }

    #[test]
    fn an_interval_has_the_strings_of_its_bounds(start in bounds(), end in bounds(), at in strings()) {
        use std::ops::RangeBounds;
        let (start, end) = (start.as_ref().map(|bytes| &bytes[..]), end.as_ref().map(|bytes| &bytes[..]));
        let position = Interval::of_bytes(Bound::Included(&at), Bound::Included(&at));
        let (interval, has) = (Interval::of_bytes(start, end), RangeBounds::<[u8]>::contains(&(start, end), &at[..]));
        prop_assert!(position.is_position());
        prop_assert_eq!(interval.within(&position).is_some(), has);
        let rest: Vec<_> = Interval::all().without(&interval).collect();
        prop_assert_eq!(rest.iter().any(|part| position.starts_in(part)), !has);
    }
}
