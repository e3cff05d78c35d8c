//! `tests/support/src/simulator/seeds.rs` says how to choose the seeds.

use tenure_raft_tests::RaftGroup;
use tenure_test_support::simulator::seeds;

#[test]
fn remote_callers_are_told_the_truth() {
    seeds::simulate_remote_callers::<RaftGroup>();
}

#[test]
fn a_seed_replays() {
    seeds::assert_seeds_replay::<RaftGroup>();
}
