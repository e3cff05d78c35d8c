use super::*;

fn member(number: usize) -> Member {
    Member {
        address: format!("10.0.0.{number}:7379"),
        shards: vec![],
    }
}

/// Gives all shards as planned. Returns how many have moved.
fn settle(shards: usize, members: &mut [Member]) -> usize {
    let planned = plan(shards, members);
    let mut moved = 0;
    for (at, member) in members.iter_mut().enumerate() {
        let new: Vec<usize> = (0..shards).filter(|&it| planned[it] == Some(at)).collect();
        moved += new.iter().filter(|it| !member.shards.contains(it)).count();
        member.shards = new;
    }
    let counts = members.iter().map(|member| member.shards.len());
    assert_eq!(counts.clone().sum::<usize>(), shards);
    assert!(counts.clone().max().unwrap() - counts.min().unwrap() <= 1);
    moved
}

#[test]
fn as_few_shards_move_as_can_be() {
    for shards in [1, 2, 16, 33, 64] {
        let mut members = vec![member(1)];
        assert_eq!(settle(shards, &mut members), shards);
        for number in 2..=6 {
            members.push(member(number));
            let moved = settle(shards, &mut members);
            assert!(
                moved <= shards.div_ceil(number),
                "{number} of {shards}: {moved}"
            );
            assert_eq!(settle(shards, &mut members), 0, "it is stable");
        }
        // One is started again, and has what it had.
        let gone = members.remove(2);
        let moved = settle(shards, &mut members);
        assert!(moved <= gone.shards.len() + 1, "{moved}");
        members.push(member(3));
        settle(shards, &mut members);
        let back = &members.last().unwrap().shards;
        let same = back.iter().filter(|it| gone.shards.contains(it)).count();
        assert!(
            2 * same >= gone.shards.len(),
            "{back:?} and not {:?}",
            gone.shards
        );
    }
}

#[test]
fn a_shard_that_two_claim_or_that_is_none_is_planned_once() {
    let mut members = vec![member(1), member(2)];
    members[0].shards = vec![0, 1, 99];
    members[1].shards = vec![0, 1];
    settle(4, &mut members);
    assert_eq!(plan(4, &[]), [None; 4]);
}
