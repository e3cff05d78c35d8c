use super::*;

fn encode_as(format: u8, value: &impl Serialize) -> Vec<u8> {
    let bytes = postcard::to_vec(value).expect("in memory");
    [&[format], &checksum(format, &bytes)[..8], &bytes].concat()
}

fn frames(format: u8) -> Vec<u8> {
    let gone = |db| LegacyChange::Gone {
        db,
        name: b"name".into(),
        value: b"\xff\0".into(),
    };
    (0..3)
        .flat_map(|db| {
            let record = if format == 2 {
                encode_as(2, &vec![gone(db)])
            } else {
                encode_as(1, &gone(db))
            };
            [&(record.len() as u32).to_le_bytes()[..], &record].concat()
        })
        .collect()
}

/// A journal of which so many bytes of frames are synced.
fn journal(synced: usize) -> Vec<u8> {
    [
        encode_as(2, &((HEADER + synced) as u64).to_le_bytes()),
        frames(2),
    ]
    .concat()
}

#[test]
fn every_flipped_bit_of_a_journal_is_damage_and_costs_one_change_at_most() {
    for whole in [frames(1), journal(frames(2).len())] {
        assert_eq!(LegacyJournal::read(&whole).damage, None);
        for bit in 0..8 * whole.len() {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let read = LegacyJournal::read(&bytes);
            assert!(read.damage.is_some_and(|at| at <= bit / 8), "{bit}");
            assert!(read.changes.len() >= 2, "{bit}");
        }
    }
}

#[test]
fn a_change_may_be_cut_off_only_before_it_is_synced() {
    let one = frames(2).len() / 3;
    for (whole, is_damage) in [
        (frames(1), false),
        (journal(2 * one), false),
        (journal(3 * one), true),
    ] {
        for cut in 1..one {
            let read = LegacyJournal::read(&whole[..whole.len() - cut]);
            assert_eq!(
                (read.changes.len(), read.damage.is_some()),
                (2, is_damage),
                "{cut}"
            );
        }
    }
}
