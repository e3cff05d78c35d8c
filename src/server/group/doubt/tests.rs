use openraft::LogId;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::type_config::alias::VoteOf;

use super::super::types::Types;
use super::{Account, Answer, Call, Doubt, Known, Members, Runs, Standing, Vote};

/// A follower in `term`, whose log ends at `index` of term 1.
fn account(voters: &[&[u64]], term: u64, index: u64) -> Account {
    let members = Members {
        voters: voters
            .iter()
            .map(|set| set.iter().copied().collect())
            .collect(),
        ..Members::default()
    };
    Account {
        standing: Standing::Sure,
        vote: Some(Vote {
            term,
            node: 2,
            is_committed: true,
        }),
        last: Some((1, index)),
        members: (Some((1, index)), members),
    }
}

fn answer(account: Account) -> Answer {
    Answer {
        account,
        runs: Runs::default(),
        known: Known::new(),
    }
}

#[test]
fn a_node_that_takes_itself_for_sure_does_not_count_if_another_remembers_more_of_it() {
    for (remembered, is_enough) in [(10, true), (11, false)] {
        let (voters, mut doubt, mut runs) =
            (&[&[1, 2, 3, 4, 5][..]], Doubt::default(), Runs::default());
        runs.begin(7, (1, remembered));
        let known = [(2, runs.present())].into();
        runs.begin(8, (1, 10));
        doubt.note(
            2,
            Answer {
                runs,
                ..answer(account(voters, 1, 9))
            },
        );
        doubt.note(
            3,
            Answer {
                known,
                ..answer(account(voters, 1, 9))
            },
        );
        doubt.note(4, answer(account(voters, 1, 9)));
        doubt.find_floor(1, &account(voters, 1, 3));
        assert_eq!(doubt.has_floor(), is_enough);
    }
}

#[test]
fn the_answers_have_to_meet_every_majority_of_the_latest_members_in_a_node_that_is_sure() {
    let (three, five): (&[u64], &[u64]) = (&[1, 2, 3], &[1, 2, 3, 4, 5]);
    let joint: &[&[u64]] = &[three, &[1, 4, 5]];
    // The standings of the node itself, and of the nodes from 2 on.
    for (voters, standings, is_enough) in [
        (&[three][..], "BS-", false),
        (&[three], "BSS", true),
        (&[three], "BS-S", false),
        (&[three], "CCC", true),
        (&[three], "CC-", false),
        (&[three], "BSC", false),
        (&[three], "CSB", false),
        (&[five], "BSS--", false),
        (&[five], "BSSS-", true),
        (&[five], "BSSSB", true),
        (&[five], "BSSC-", false),
        (joint, "BSSS-", false),
        (joint, "BSSSS", true),
        (&[], "C", true),
        (&[], "B", false),
    ] {
        let (mut doubt, mut own) = (Doubt::default(), account(&[&[1]], 1, 3));
        for (letter, node) in standings.chars().zip(1..) {
            let standing = match letter {
                'S' => Standing::Sure,
                'C' => Standing::Copied,
                'B' => Standing::Behind,
                _ => continue,
            };
            if node == 1 {
                own.standing = standing;
            } else {
                doubt.note(
                    node,
                    answer(Account {
                        standing,
                        ..account(voters, 1, 9)
                    }),
                );
            }
        }
        doubt.find_floor(1, &own);
        assert_eq!(doubt.has_floor(), is_enough, "{voters:?} {standings}");
    }
}

#[test]
fn no_leader_or_candidate_below_the_floor_is_supported() {
    let append = |term| {
        Call::Append(AppendEntriesRequest {
            vote: VoteOf::<Types>::new_committed(term, 2),
            prev_log_id: None,
            entries: vec![],
            leader_commit: None,
        })
    };
    let vote = |term, index| {
        let last = Some(LogId::new_term_index(1, index));
        Call::Vote(VoteRequest::new(VoteOf::<Types>::new(term, 3), last).into())
    };
    let (voters, mut doubt) = (&[&[1, 2, 3][..]], Doubt::default());
    assert!(!doubt.permits(&append(9)) && !doubt.permits(&vote(9, 99)));
    doubt.note(2, answer(account(voters, 4, 50)));
    doubt.note(3, answer(account(voters, 5, 20)));
    doubt.find_floor(1, &account(voters, 1, 3));
    assert_eq!(
        [append(4), append(5), vote(5, 50), vote(6, 49), vote(6, 50)].map(|call| doubt.permits(&call)),
        [false, true, false, false, true]
    );
    assert_eq!(
        [(4, 50), (5, 49), (5, 50)]
            .map(|(term, index)| doubt.is_over(&account(voters, term, index))),
        [false, false, true]
    );
}
