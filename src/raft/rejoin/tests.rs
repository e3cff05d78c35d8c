use openraft::LogId;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::type_config::alias::VoteOf;

use super::super::types::Types;
use super::{
    Freshness, KnownProgress, LoggedMembers, RaftCall, RaftReport, Rejoin, RejoinAnswer,
    RunHistory, Vote,
};

/// A follower in `term`, whose log ends at `index` of term 1.
fn account(voters: &[&[u64]], term: u64, index: u64) -> RaftReport {
    let members = LoggedMembers {
        voters: voters
            .iter()
            .map(|set| set.iter().copied().collect())
            .collect(),
        ..LoggedMembers::default()
    };
    RaftReport {
        standing: Freshness::Sure,
        vote: Some(Vote {
            term,
            node: 2,
            is_committed: true,
        }),
        last: Some((1, index)),
        members: (Some((1, index)), members),
    }
}

fn answer(account: RaftReport) -> RejoinAnswer {
    RejoinAnswer {
        account,
        runs: RunHistory::default(),
        known: KnownProgress::new(),
    }
}

#[test]
fn an_answer_does_not_count_if_another_node_has_seen_more_progress_of_its_sender() {
    for (seen, is_enough) in [(10, true), (11, false)] {
        let (voters, mut rejoin, mut runs) = (
            &[&[1, 2, 3, 4, 5][..]],
            Rejoin::default(),
            RunHistory::default(),
        );
        runs.begin(7, (1, seen));
        let known = [(2, runs.present())].into();
        runs.begin(8, (1, 10));
        rejoin.note(
            2,
            RejoinAnswer {
                runs,
                ..answer(account(voters, 1, 9))
            },
        );
        rejoin.note(
            3,
            RejoinAnswer {
                known,
                ..answer(account(voters, 1, 9))
            },
        );
        rejoin.note(4, answer(account(voters, 1, 9)));
        rejoin.find_floor(1, &account(voters, 1, 3));
        assert_eq!(rejoin.has_floor(), is_enough);
    }
}

#[test]
fn the_answers_must_intersect_every_majority_of_the_latest_members_in_a_node_that_is_sure() {
    let (three, five): (&[u64], &[u64]) = (&[1, 2, 3], &[1, 2, 3, 4, 5]);
    let joint: &[&[u64]] = &[three, &[1, 4, 5]];
    // The standings of the node itself, and of the nodes from 2 on.
    for (voters, standings, is_enough) in [
        (&[three][..], "BS-", false),
        (&[three], "BSS", true),
        (&[three], "BS-S", false),
        (&[three], "CCC", false),
        (&[three], "CC-", false),
        (&[three], "CCS", false),
        (&[three], "CSS", true),
        (&[three], "BSC", false),
        (&[three], "CSB", false),
        (&[five], "BSS--", false),
        (&[five], "BSSS-", true),
        (&[five], "BSSSB", true),
        (&[five], "BSSC-", false),
        (joint, "BSSS-", false),
        (joint, "BSSSS", true),
        // Without answers, the node's own members count: a group of one.
        (&[], "C", false),
        (&[], "B", false),
    ] {
        let (mut rejoin, mut own) = (Rejoin::default(), account(&[&[1]], 1, 3));
        for (letter, node) in standings.chars().zip(1..) {
            let standing = match letter {
                'S' => Freshness::Sure,
                'C' => Freshness::Copied,
                'B' => Freshness::Behind,
                _ => continue,
            };
            if node == 1 {
                own.standing = standing;
            } else {
                rejoin.note(
                    node,
                    answer(RaftReport {
                        standing,
                        ..account(voters, 1, 9)
                    }),
                );
            }
        }
        rejoin.find_floor(1, &own);
        assert_eq!(rejoin.has_floor(), is_enough, "{voters:?} {standings}");
    }
}

#[test]
fn no_leader_or_candidate_below_the_floor_is_supported() {
    let append = |term| {
        RaftCall::Append(AppendEntriesRequest {
            vote: VoteOf::<Types>::new_committed(term, 2),
            prev_log_id: None,
            entries: vec![],
            leader_commit: None,
        })
    };
    let vote = |term, index| {
        let last = Some(LogId::new_term_index(1, index));
        RaftCall::Vote(VoteRequest::new(VoteOf::<Types>::new(term, 3), last).into())
    };
    let (voters, mut rejoin) = (&[&[1, 2, 3][..]], Rejoin::default());
    assert!(!rejoin.permits(&append(9)) && !rejoin.permits(&vote(9, 99)));
    rejoin.note(2, answer(account(voters, 4, 50)));
    rejoin.note(3, answer(account(voters, 5, 20)));
    rejoin.find_floor(1, &account(voters, 1, 3));
    assert_eq!(
        [append(4), append(5), vote(5, 50), vote(6, 49), vote(6, 50)]
            .map(|call| rejoin.permits(&call)),
        [false, true, false, false, true]
    );
    assert_eq!(
        [(4, 50), (5, 49), (5, 50)]
            .map(|(term, index)| rejoin.is_over(&account(voters, term, index))),
        [false, false, true]
    );
}
