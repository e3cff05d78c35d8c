//! The tests that every store has to pass, in real time. A test target implements
//! [`Fixture`], and calls `store_tests!` in a module of its own.

pub mod contract;
pub mod founding;
pub mod guards;
pub mod journals;
pub mod ledger;
pub mod lenient;
#[cfg(unix)]
pub mod restores;
pub mod scenarios;
pub mod streams;
pub mod switch;
pub mod terms;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tenure::FencingToken;
use tenure::node::cluster::{Cluster, ClusterBuilder, File, Memory, Pending, Store};
use tenure::node::{Node, NodeBuilder, Routing};

/// A term that no test outlasts, and a TTL like it.
pub const LONG: Duration = Duration::from_secs(120);

/// Only a test that fails waits this long.
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub const SLOTS: u32 = 1 << 14;

/// An empty store, which no other test uses.
pub trait Fixture: Sized {
    /// The term of tests that wait for a term to end.
    const SHORT_TERM: Duration;

    /// `None` skips the test: its server is not installed.
    fn new() -> Option<Self>;

    /// A new connection.
    fn store(&self) -> impl Store;
}

impl Fixture for Memory {
    const SHORT_TERM: Duration = Duration::from_millis(600);

    fn new() -> Option<Self> {
        Some(Self::new())
    }

    fn store(&self) -> impl Store {
        self.connect()
    }
}

impl Fixture for TempDir {
    const SHORT_TERM: Duration = Duration::from_secs(1);

    fn new() -> Option<Self> {
        Some(tempfile::tempdir().unwrap())
    }

    fn store(&self) -> impl Store {
        File::new(self.path().join("store"))
    }
}

#[macro_export]
macro_rules! store_tests {
    ($fixture:ty) => {
        $crate::store_tests!($fixture, contract:
            an_entry_is_appended_only_at_the_next_index
            old_entries_are_removed_with_an_append
            of_appends_at_one_index_one_wins
            the_longest_values_are_stored
            a_session_is_listed_until_it_is_closed
            a_session_ends_no_sooner_than_a_term_after_its_keep_alive
            blobs_are_stored_in_any_order
            blobs_last_until_they_are_removed_or_their_session_ends
        );
        $crate::store_tests!($fixture, streams:
            a_stream_outlives_its_session_until_it_is_removed
            a_repeated_record_changes_nothing
            a_record_that_does_not_fit_its_stream_is_refused
            the_ends_of_streams_are_found_from_any_known_number
            old_records_are_removed_with_an_append
            the_longest_records_and_many_short_ones_are_read_in_order
            a_stream_gains_no_record_once_its_session_was_closed
            a_stream_gains_no_record_once_its_session_has_expired
            a_stream_is_read_without_gaps_while_it_grows
        );
        $crate::store_tests!($fixture, founding:
            a_member_joins_only_a_founded_cluster_and_leaves_nothing_behind_if_refused
            of_several_foundings_one_succeeds_and_a_later_one_changes_nothing
            a_recovery_of_an_empty_store_needs_no_founding
        );
        $crate::store_tests!($fixture, founded scenarios:
            leases_keep_their_tokens_while_members_join_and_leave
            leases_keep_their_tokens_over_moves_splits_and_merges
            tokens_rise_when_the_shards_of_a_dead_member_are_taken_over
            a_member_that_does_not_fit_is_refused
            a_caller_waits_until_a_living_member_serves_its_key
        );
        $crate::store_tests!($fixture, founded terms:
            a_lock_of_30_s_outlives_several_terms
            a_member_goes_on_with_its_locks_and_waiters_after_a_late_renewal
            shards_that_merge_or_arrive_during_a_lapse_keep_their_leases
        );
        $crate::store_tests!($fixture, founded journals:
            every_kind_of_lock_survives_a_crash
            no_durable_lock_is_lost_or_revived_while_members_crash_under_load
            locks_outlast_all_members_and_their_streams_are_removed
            a_store_that_is_away_for_many_terms_ends_no_lock_with_a_journal
            a_store_that_is_away_for_a_term_ends_no_lock_without_a_journal
            only_durable_locks_are_taken_over_from_a_member_that_is_cut_off
            locks_and_guards_follow_moves_splits_and_merges_of_journaled_shards
            a_stream_is_compacted_and_gets_only_time_marks_at_rest
        );
        $crate::store_tests!($fixture, founded guards:
            a_commit_after_a_rebalance_frees_all_keys
            a_guard_renews_releases_and_drops_its_lease_after_a_rebalance
            a_heartbeat_prolongs_the_leases_of_a_session_that_have_moved
            guards_work_on_a_member_that_has_left
            a_lease_outlives_the_member_that_has_just_granted_it
        );
    };
    ($fixture:ty, founded $module:ident: $($test:ident)*) => {$(
        #[test]
        fn $test() {
            if let Some(fixture) = <$fixture as $crate::stores::Fixture>::new() {
                $crate::stores::found($crate::stores::Fixture::store(&fixture));
                $crate::stores::$module::$test(&fixture);
            }
        }
    )*};
    ($fixture:ty, $module:ident: $($test:ident)*) => {$(
        #[test]
        fn $test() {
            if let Some(fixture) = <$fixture as $crate::stores::Fixture>::new() {
                $crate::stores::$module::$test(&fixture);
            }
        }
    )*};
}

/// The tests for a fixture that has [`Backups`](restores::Backups).
#[macro_export]
macro_rules! restore_tests {
    ($fixture:ty) => {
        $crate::store_tests!($fixture, founded restores:
            members_at_rest_notice_lost_records_and_serve_again_after_a_recovery
            a_recovery_outlasts_the_locks_and_epochs_that_the_backup_lacks
        );
    };
}

/// Founds the cluster of [`member`].
#[track_caller]
pub fn found(store: impl Store) {
    done(Cluster::found(store, "test"));
}

pub fn node() -> NodeBuilder {
    Node::builder("test", Routing::Hashed { slots: SLOTS })
}

/// A member with the defaults: it coordinates, and a new cluster has a journal.
pub fn coordinator(store: impl Store, address: &str) -> ClusterBuilder {
    let builder = Cluster::builder(node(), store, address);
    builder.term(LONG).leave_timeout(LONG)
}

/// A member that answers only for its own keys, and at once. So a test sees where each lock is.
pub fn member(store: impl Store, address: &str) -> ClusterBuilder {
    let is_callable = store.in_process().is_some();
    let builder = Cluster::builder(node().grant_before_durable(), store, address);
    let builder = builder.term(LONG).leave_timeout(LONG);
    if is_callable {
        builder
    } else {
        builder.own_transport()
    }
}

/// A [`member`] of a cluster without a journal.
pub fn volatile(store: impl Store, address: &str) -> ClusterBuilder {
    member(store, address).lose_locks_on_crash()
}

#[track_caller]
pub fn done<T>(pending: Pending<T>) -> T {
    pending.wait_timeout(TIMEOUT).unwrap()
}

#[track_caller]
pub fn eventually<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(result) = attempt() {
            return result;
        }
        assert!(started.elapsed() < TIMEOUT, "it never happened");
        thread::sleep(Duration::from_millis(2));
    }
}

/// The number of shards at each address, once all are served.
#[track_caller]
pub fn loads(member: &Cluster) -> Vec<usize> {
    done(member.served());
    let mut loads = BTreeMap::new();
    for route in member.routes().shards() {
        *loads.entry(route.address).or_default() += 1;
    }
    loads.into_values().collect()
}

/// Takes the keys `0..count`, each on the member that serves it. The key is also the owner.
pub fn take(members: &[&Cluster], count: u64) -> Vec<FencingToken> {
    let take = |key| {
        let mut granted = members
            .iter()
            .map(|member| member.node().try_acquire(key, key, LONG));
        Some(granted.find_map(Result::ok)?.detach())
    };
    (0..count).map(|key| eventually(|| take(key))).collect()
}

/// Each lease of `take` is live on exactly one member.
#[track_caller]
pub fn assert_held(members: &[&Cluster], tokens: &[FencingToken]) {
    for (key, token) in (0_u64..).zip(tokens) {
        let live = members
            .iter()
            .filter_map(|member| member.node().validate(key, *token).ok());
        let owners: Vec<_> = live.map(|holder| holder.owner).collect();
        assert_eq!(owners, [key.into()], "key {key}");
    }
}
