//! Exports of format 3 under each routing, as 8bd0bbba and d0c58f8f wrote them.

use tenure::ManualClock;
use tenure::node::Export;

use crate::bytes;
use crate::holders::{Setup, Told, V0_2, assert_opened_whole, setups};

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
            || ()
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
            || ()
        });
    }
}
