//! A store has a cluster only once that was founded, or recovered.

use std::time::Duration;

use tenure::node::cluster::{Changes, Cluster, ClusterError, Store};
use tenure::node::{Node, Routing};

use super::journals::journaled;
use super::{Fixture, TIMEOUT, done, found, member, take};

/// I2: it would be a second cluster, with the same tokens.
pub fn a_member_joins_only_a_founded_cluster_and_leaves_nothing_behind_if_refused(
    fixture: &impl Fixture,
) {
    let store = fixture.store();
    if store.needs_founding() {
        for _ in 0..2 {
            let joined = journaled(fixture.store(), "a").join().wait_timeout(TIMEOUT);
            let error = joined.unwrap_err();
            assert!(matches!(error, ClusterError::NotFounded { .. }), "{error}");
            for advice in ["Cluster::found", "tenure cluster found"] {
                assert!(error.to_string().contains(advice), "{error}");
            }
        }
        assert_eq!(store.read(0).unwrap(), Changes::default());
        assert_eq!(store.streams().unwrap(), []);

        found(fixture.store());
        let founded = store.read(0).unwrap();
        let misspelt =
            Cluster::builder(Node::builder("Test", Routing::Ranges), fixture.store(), "a");
        let joined = misspelt.own_transport().join().wait_timeout(TIMEOUT);
        assert!(matches!(joined, Err(ClusterError::OtherFingerprint)));
        assert_eq!(store.read(0).unwrap(), founded);
    }
    let joining = ["a", "b"].map(|address| journaled(fixture.store(), address).join());
    let [a, b] = joining.map(done);
    take(&[&a, &b], 10);
}

pub fn of_several_foundings_one_succeeds_and_a_later_one_changes_nothing(fixture: &impl Fixture) {
    let founding = |name| Cluster::found(fixture.store(), name);
    let outcomes = ["test"; 4].map(founding);
    let outcomes = outcomes.map(|outcome| outcome.wait_timeout(TIMEOUT));
    let errors: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
    assert_eq!(errors.len(), 3);
    for error in errors {
        assert!(matches!(error, ClusterError::AlreadyFounded), "{error}");
    }
    assert_eq!(fixture.store().read(0).unwrap().last, 1);

    let a = done(member(fixture.store(), "a").join());
    done(a.served());
    done(a.leave());
    let before = fixture.store().read(0).unwrap().entries;
    for name in ["test", "other"] {
        let again = founding(name).wait_timeout(TIMEOUT);
        assert!(matches!(again, Err(ClusterError::AlreadyFounded)));
    }
    assert_eq!(fixture.store().read(0).unwrap().entries, before);
}

pub fn a_recovery_of_an_empty_store_needs_no_founding<F: Fixture>(fixture: &F) {
    let builder = || member(fixture.store(), "a").term(F::SHORT_TERM);
    done(builder().recover(Duration::ZERO, 100));
    assert!(done(done(builder().join()).serving("alice")).epoch > 100);
}
