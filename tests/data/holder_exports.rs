//! Exports of format 3 under each routing, as 8bd0bbba wrote them.

use tenure::ManualClock;
use tenure::node::Export;

use crate::bytes;
use crate::holders::{Setup, Told, assert_opened_whole, setups};

fn read(setup: &Setup) -> (Export, Told) {
    let export = Export::from_bytes(&bytes(&format!("8bd0bbba/{}.export", setup.name))).unwrap();
    assert_eq!((export.span(), export.source_epoch()), (&setup.span, 2));
    (export, Told::read(&format!("{}-export", setup.name)))
}

#[test]
fn an_export_is_imported_with_its_transactions_and_sessions() {
    for setup in setups() {
        let (export, told) = read(&setup);
        assert_opened_whole(&setup, &told, |node| {
            node.import(&export, 3).unwrap();
            || ()
        });
    }
}

#[test]
fn its_holders_move_on_in_the_bytes_of_this_version() {
    for setup in setups() {
        let (export, told) = read(&setup);
        let first = setup.node(&ManualClock::new());
        first.import(&export, 3).unwrap();
        first.freeze(&setup.span).unwrap();
        let again = first.export(&setup.span, 4).unwrap().to_bytes();
        assert_opened_whole(&setup, &told, |node| {
            node.import(&Export::from_bytes(&again).unwrap(), 4)
                .unwrap();
            || ()
        });
    }
}
