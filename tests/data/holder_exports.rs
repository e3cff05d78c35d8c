//! Exports of format 3 under each routing, as 8bd0bbba, d0c58f8f and 62ec134f wrote them.

use tenure::ManualClock;
use tenure::node::Export;

use crate::bytes;
use crate::holders::{Setup, Told, V0_2, V0_3, assert_opened_whole, setups, setups_of};

fn read(setup: &Setup) -> (Export, Told) {
    let export = Export::from_bytes(&bytes(&setup.file(".export"))).unwrap();
    let epoch = if setup.release == V0_2 { 2 } else { 4 };
    assert_eq!((export.span(), export.source_epoch()), (&setup.span, epoch));
    (export, Told::read(&setup.file("-export")))
}

#[test]
fn an_export_is_imported_with_its_transactions_and_sessions() {
    for setup in setups() {
        let (export, told) = read(&setup);
        assert_opened_whole(&setup, &told, |node| {
            node.import(&export, export.source_epoch() + 1).unwrap();
        });
    }
}

#[test]
fn its_holders_move_on_in_the_bytes_of_this_version() {
    for setup in setups() {
        let (export, told) = read(&setup);
        let first = setup.node(&ManualClock::new());
        first.import(&export, export.source_epoch() + 1).unwrap();
        first.freeze(&setup.span).unwrap();
        let again = first.export(&setup.span, 6).unwrap().to_bytes();
        assert_opened_whole(&setup, &told, |node| {
            node.import(&Export::from_bytes(&again).unwrap(), 6)
                .unwrap();
        });
    }
}

/// These two were written before and after holders of each kind made forwarded calls. The later one
/// has the receipts of their releases.
#[test]
fn exports_around_forwarded_calls_have_their_locks() {
    for setup in [V0_2, V0_3].into_iter().flat_map(setups_of) {
        for (ending, expected) in [
            ("export", &[1, 2, 3, 4, 5, 6, 7, 7, 8, 8, 9, 10, 11][..]),
            ("later.export", &[2, 11, 12]),
        ] {
            let name = setup.file(&format!("-forwarded.{ending}"));
            let export = Export::from_bytes(&bytes(&name)).unwrap();
            let node = setup.node(&ManualClock::new());
            node.import(&export, export.epoch()).unwrap();
            let mut owners: Vec<_> = node.iter().map(|lock| lock.owner.0).collect();
            owners.sort_unstable();
            assert_eq!(owners, expected, "{name}");
        }
    }
}
