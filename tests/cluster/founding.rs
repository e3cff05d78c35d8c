//! Foundings with a store that fails, or that changes under a member. `store_tests!` has the rest.

use std::fs;

use tenure::node::cluster::{Cluster, ClusterError, File, Memory, Store};
use tenure_test_support::stores::restores::assert_stops_rolled_back;
use tenure_test_support::stores::{done, found, member, take};

use crate::proxy::{Call, Outcome, Proxy};
use crate::wait_until;

#[test]
fn a_founding_whose_answer_is_lost_succeeds() {
    let store = Memory::new();
    let proxy = Proxy::new(&store);
    proxy.only(Call::Append, Outcome::Unanswered);
    found(proxy);
    assert_eq!(store.read(0).unwrap().last, 1);
}

/// I2.
#[test]
fn a_store_that_is_emptied_under_a_member_takes_no_new_member_and_no_founding() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    found(File::new(&path));
    let a = done(member(File::new(&path), "a").join());
    take(&[&a], 1);
    fs::rename(&path, directory.path().join("lost")).unwrap();
    assert_refused!(
        member(File::new(&path), "b").join(),
        NotFounded { .. } | ClusterError::RolledBack { .. }
    );

    assert_stops_rolled_back(&a);
    wait_until(|| File::new(&path).read(0).unwrap().last > 0);
    let b = member(File::new(&path), "b").first_epoch(1_000);
    assert_refused!(b.join(), RolledBack { .. });
    assert_refused!(Cluster::found(File::new(&path), "test"), RolledBack { .. });
}

/// I2.
#[test]
fn a_member_stops_if_its_store_is_swapped_for_one_that_was_just_founded() {
    let (store, other) = (Memory::new(), Memory::new());
    found(other.connect());
    let proxy = Proxy::new(&store);
    let a = done(member(proxy.clone(), "a").join());
    done(a.served());
    proxy.redirect(&other);
    assert_refused!(a.served(), RolledBack { .. });
    assert_stops_rolled_back(&a);
    assert_refused!(member(other, "b").join(), RolledBack { .. });
}
