//! `tests/support/src/seeds.rs` says how to choose the seeds.

use tenure_raft_tests::RaftGroup;
use tenure_simulator::cases;

#[test]
fn remote_callers_are_told_the_truth() {
    cases::simulate_remote_callers::<RaftGroup>();
}

#[test]
fn a_seed_replays() {
    cases::assert_seeds_replay::<RaftGroup>();
}
