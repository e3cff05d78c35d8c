use super::*;
use crate::types::HashSeed;

#[test]
fn a_span_of_slots_has_only_its_own_spaces_until_they_are_removed() {
    let (index, routing) = (RegionIndex::new(), Routing::Caller { slots: 1_000 });
    let name = |slot| Key::from_raw(1).in_slot(slot, &HashSeed::new(1));
    let add = |slot: u32| index.add_space(slot.into(), name(slot), routing);
    let mut regions: Vec<_> = (0..1_000).map(add).collect();
    assert_eq!(index.spaces_in(&Span::from(255..258)), [255, 256, 257]);
    index.remove_space(256, &mut regions[256]);
    assert_eq!(index.spaces_in(&Span::from(255..258)), [255, 257]);
}
