use super::*;
use crate::types::Epoch;

const SLOTS: u32 = 6_000;

fn record(random: &mut fastrand::Rng, slots: Range<u32>) -> MapRecord {
    MapRecord {
        span: slots.into(),
        owner: SessionId::new(random.u64(1..4)).unwrap(),
        epoch: Epoch(random.u64(1..3)),
        pin: None,
        phase: if random.u8(..50) == 0 {
            ShardPhase::Opening
        } else {
            ShardPhase::Served
        },
    }
}

fn missing<'r>(ours: &'r [MapRecord], theirs: &[MapRecord]) -> impl Iterator<Item = &'r MapRecord> {
    ours.iter().filter(|record| {
        let position = theirs.binary_search_by(|other| other.span.cmp(&record.span));
        !position.is_ok_and(|position| theirs[position] == **record)
    })
}

#[test]
fn records_in_chunks_behave_like_one_sorted_list_and_copies_stay_as_they_were() {
    let mut random = fastrand::Rng::with_seed(1);
    let (mut records, mut list) = (MapRecords::default(), Vec::<MapRecord>::new());
    for round in 0..60 {
        let (old_records, old_list) = (records.clone(), list.clone());
        // Now and then a span covers several chunks.
        let (count, longest) = [(600, 2), (600, 2), (1, 3), (2, 3), (1, SLOTS / 2)][round % 5];
        for _ in 0..count {
            let start = random.u32(..SLOTS);
            let end = start + random.u32(1..longest);
            let new = record(&mut random, start..end);
            let (start, end) = bounds(&new.span);
            let first = list.partition_point(|old| bounds(&old.span).1 <= start);
            let after = list.partition_point(|old| bounds(&old.span).0 < end);
            list.splice(first..after, [new.clone()]);
            records.put(new);
        }
        assert!(records.iter().eq(&list) && old_records.iter().eq(&old_list));
        assert_eq!(records.len(), list.len());
        let unsettled = list.iter().filter(|record| is_unsettled(record));
        assert!(records.unsettled().eq(unsettled));
        let (added, removed) = (missing(&list, &old_list), missing(&old_list, &list));
        assert!(records.missing_in(&old_records).eq(added));
        assert!(old_records.missing_in(&records).eq(removed));
        assert_eq!(records, list.iter().cloned().collect());
        for slot in (0..20).map(|_| Span::from(random.u32(..SLOTS))) {
            let expected = list.iter().find(|record| record.span.contains(&slot));
            assert_eq!(records.find(&slot), expected);
        }
    }
    assert!(records.chunks.len() > 2);
}

#[test]
fn a_change_of_a_copy_shares_all_other_chunks() {
    let mut random = fastrand::Rng::with_seed(1);
    let old: MapRecords = (0..SLOTS)
        .map(|slot| record(&mut random, slot..slot + 1))
        .collect();
    let mut new = old.clone();
    new.put(record(&mut random, 1_000..1_002));
    let pairs = old.chunks.iter().zip(new.chunks.iter());
    let copied = pairs.filter(|(old, new)| !Arc::ptr_eq(&old.records, &new.records));
    assert_eq!(copied.count(), 1);
}
