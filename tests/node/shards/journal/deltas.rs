//! Deltas that are duplicated, missing, damaged, late, or very many.

use siphasher::sip::SipHasher24;

use super::*;

#[test]
fn duplicates_change_nothing_in_any_order() {
    let group = Group::new(HASHED, ALL);
    let token = take(&group[0], "a");
    let mut deltas = group.commit(0);
    deltas.push(group.journals[1].snapshot().unwrap());
    group[0].release("a", token).unwrap();
    deltas.extend(group.commit(0));
    deltas.iter().rev().for_each(|delta| group.apply(delta));
    assert_eq!(group.counts(), [0; 3]);
    take(&group[0], "the leader still leads");
}

#[test]
fn a_replica_that_has_missed_a_delta_leads_only_after_it_has_caught_up() {
    for by_snapshot in [false, true] {
        let group = Group::new(HASHED, ALL);
        let [leader, follower, _] = &group.journals;
        let change = |key| {
            let token = take(&group[0], key);
            let delta = leader.cut().unwrap();
            leader.apply(&delta).unwrap();
            (token, delta)
        };
        let ((token, missed), (_, next)) = (change("a"), change("b"));
        let is_gap = |result| {
            matches!(
                result,
                Err(ShardError::Gap {
                    epoch: 1,
                    number: 3,
                    ..
                })
            )
        };
        assert!(is_gap(follower.apply(&next)));
        assert!(is_gap(follower.lead(0..1, 2)));
        if by_snapshot {
            follower.install(&leader.snapshot().unwrap()).unwrap();
        } else {
            follower.apply(&missed).unwrap();
            assert!(is_gap(follower.lead(ALL, 2)));
            follower.apply(&next).unwrap();
        }
        follower.lead(ALL, 2).unwrap();
        group[1].validate("a", token).unwrap();
    }
}

#[test]
fn a_late_delta_of_a_deposed_leader_is_ignored_and_acknowledges_nothing() {
    let group = Group::new(HASHED, ALL);
    let durable = group[0].durable("a", take(&group[0], "a"));
    let late = group.journals[0].cut().unwrap();
    group.take_over(1, 2);
    group.apply(&late);
    assert_eq!(group.counts(), [0; 3]);
    assert_eq!(durable.wait().unwrap_err().remedy(), Remedy::Elsewhere);
    take(&group[1], "a");
}

#[test]
fn a_takeover_that_comes_before_the_last_delta_acknowledges_nothing_and_can_be_retried() {
    let group = Group::new(HASHED, ALL);
    let token = take(&group[0], "a");
    let (first, late) = (
        group[0].durable("a", token),
        group.journals[0].cut().unwrap(),
    );
    group.journals[1].lead(ALL, 2).unwrap();
    let second = group[1].durable("a", take(&group[1], "a"));
    let early = group.journals[1].cut().unwrap();
    group.apply(&late);
    group.apply(&early);
    assert!(first.wait().is_ok() && second.wait().is_err(), "I1");
    group.take_over(1, 3);
    group[1].validate("a", token).unwrap();
}

#[test]
fn of_two_leaders_with_one_epoch_only_the_first_in_the_log_stays() {
    let group = Group::new(HASHED, ALL);
    let deltas = [1, 2].map(|at| {
        group.journals[at].lead(ALL, 2).unwrap();
        group.journals[at].cut().unwrap()
    });
    for delta in &deltas {
        group.apply(delta);
    }
    assert_eq!([0, 1, 2].map(|at| group[at].shards().len()), [0, 1, 0]);
    let stale = ShardError::StaleEpoch { epoch: 2, known: 2 };
    assert_eq!(group.journals[0].lead(ALL, 2), Err(stale));
}

#[test]
fn damaged_and_foreign_bytes_change_nothing() {
    let group = Group::new(HASHED, ALL);
    take(&group[0], "a");
    let (delta, follower) = (group.journals[0].cut().unwrap(), &group.journals[1]);
    for at in 0..delta.len() {
        let mut damaged = delta.clone();
        damaged[at] ^= 1;
        assert!(follower.apply(&damaged).is_err() && follower.apply(&delta[..at]).is_err());
    }
    assert_eq!(follower.apply(b"SET a 1"), Err(ShardError::NotADelta));
    let stranger = Journal::new(&Node::new("another", HASHED).unwrap());
    assert_eq!(stranger.apply(&delta), Err(ShardError::ForeignExport));
    assert_eq!(group.counts(), [0; 3]);
}

#[test]
fn many_locks_go_in_short_deltas_and_are_acknowledged_with_the_last() {
    let group = Group::new(HASHED, ALL);
    (0..12_000_u64).for_each(|key| _ = take(&group[0], key));
    let flush = group[0].flush(ALL);
    let mut count = 0;
    while let Some(delta) = group.journals[0].cut() {
        assert!(delta.len() < 512 << 10 && flush.now().is_none());
        assert_eq!(group.journals[0].cut(), None, "one at a time is in flight");
        group.apply(&delta);
        count += 1;
    }
    assert!(count > 1);
    assert_eq!((flush.now(), group.counts()), (Some(Ok(())), [12_000; 3]));
}

#[test]
fn one_delta_has_the_changes_of_all_shards_of_its_journal_and_of_no_other() {
    let node = node(BY_CALLER, &ManualClock::new());
    let journals = [0, 1].map(|_| Journal::new(&node));
    for slot in 0..64 {
        journals[slot as usize % 2].lead(slot, 1).unwrap();
    }
    for journal in &journals {
        journal.apply(&journal.cut().unwrap()).unwrap();
    }
    for slot in 0..64 {
        let _ = node.shard(slot).try_acquire("a", 1, TTL).unwrap().detach();
    }
    for journal in &journals {
        journal.apply(&journal.cut().unwrap()).unwrap();
        let locks: Vec<_> = journal.shards().iter().map(|shard| shard.locks).collect();
        assert_eq!((locks, journal.cut()), (vec![1; 32], None));
    }
}

/// The file has a snapshot and the deltas after it, each behind its length. Never write it again.
#[test]
fn a_log_of_format_1_opens() {
    let clock = ManualClock::new();
    let node = node(Routing::Ranges, &clock);
    let journal = Journal::new(&node);
    let mut rest = &include_bytes!("format-1.log")[..];
    while let Some((length, after)) = rest.split_first_chunk() {
        let entry;
        (entry, rest) = after.split_at(u32::from_le_bytes(*length) as usize);
        journal.apply(entry).unwrap();
    }
    journal.lead(Span::keys("", ""), 9).unwrap();
    let mode = |key| node.holder(key).unwrap().map(|holder| holder.mode);
    assert_eq!(
        [LONG_NAME, "released", "entered twice", "in session", "row"].map(mode),
        [
            Some(Mode::Exclusive),
            None,
            Some(Mode::Exclusive),
            Some(Mode::Exclusive),
            Some(Mode::Shared)
        ]
    );
    assert!(matches!(
        node.try_acquire("delayed", 9, TTL),
        Err(AcquireError::Delayed { .. })
    ));
    assert_eq!(node.len(), 5);
    node.session_by_id(HolderId::new(2, 1), TTL)
        .unwrap()
        .close()
        .unwrap();
    let part = node.transaction_by_id(HolderId::new(3, 1), TTL);
    assert_eq!(
        part.at_step(3).try_lock("next", Mode::Shared),
        Err(AcquireError::Prepared)
    );
    part.rollback(2..3).wait().unwrap();
    assert_eq!((node.len(), mode("row")), (3, Some(Mode::Shared)));
}

/// Leads slots 0 and 1 as two shards. Returns a delta for a lock in each, which only the leader has
/// applied.
fn deltas_of_two_shards() -> (Group, [Vec<u8>; 2]) {
    let group = Group::new(BY_CALLER, 0);
    group.journals[0].lead(1, 1).unwrap();
    group.commit(0);
    let deltas = [0, 1].map(|slot| {
        let _ = group[0]
            .shard(slot)
            .try_acquire("a", 1, TTL)
            .unwrap()
            .detach();
        let delta = group.journals[0].cut().unwrap();
        group.journals[0].apply(&delta).unwrap();
        delta
    });
    (group, deltas)
}

#[test]
fn a_missed_delta_of_an_idle_shard_is_noticed_at_the_next_one_of_any_shard() {
    let (group, [missed, next]) = deltas_of_two_shards();
    let [_, follower, restarted] = &group.journals;
    restarted.install(&follower.snapshot().unwrap()).unwrap();
    for journal in [follower, restarted] {
        let gap = journal.apply(&next).unwrap_err();
        assert!(matches!(gap, ShardError::Gap { .. }));
        assert_eq!(journal.lead(0, 2), Err(gap.clone()), "I1");
        assert_eq!(journal.snapshot(), Err(gap.clone()));
        assert_eq!(journal.snapshot_of(0), Err(gap));
    }
    follower.apply(&missed).unwrap();
    follower.apply(&next).unwrap();
    follower.lead(0..2, 2).unwrap();
    assert_eq!(group[1].len(), 2);
}

#[test]
fn a_leader_that_has_missed_a_delta_closes_all_its_shards() {
    let (group, [_, next]) = deltas_of_two_shards();
    group.journals[1].lead(0, 2).unwrap();
    assert!(group.journals[1].apply(&next).is_err());
    assert_eq!(group[1].shards(), []);
}

/// A takeover would drop such a lock or fail, depending on how its span is cut. Or its own delta
/// could not be read.
#[test]
fn a_delta_with_a_lock_outside_of_its_shard_or_without_a_valid_token_is_refused() {
    const NAME: &[u8] = b"a name that is too long for a key";
    for (of_space, is_moved) in [(false, false), (false, true), (true, false), (true, true)] {
        let net = Net::closed(Routing::Ranges, |locks| locks);
        let group = Group::in_format(1, net, Span::keys("", "m"));
        let part = group[0].transaction_by_id(HolderId::new(1, 1), TTL);
        let token = if of_space {
            part.try_lock_byte_range(&group[0].space("index"), NAME..=NAME, Mode::Shared)
        } else {
            part.try_lock(NAME, Mode::Shared)
        };
        let delta = group.journals[0].cut().unwrap();
        let mut forged = delta[..delta.len() - 8].to_vec();
        let find = |bytes: &[u8], field: &[u8]| {
            bytes
                .windows(field.len())
                .position(|window| window == field)
        };
        if is_moved {
            while let Some(at) = find(&forged, NAME) {
                forged[at] = b'z';
            }
        } else {
            // The lock's own; its holder lists it later.
            let at = find(&forged, &token.unwrap().get().to_le_bytes()).unwrap();
            forged[at..at + 8].fill(0);
        }
        forged.extend(SipHasher24::new().hash(&forged).to_le_bytes());

        let follower = &group.journals[1];
        let error = follower.apply(&forged).unwrap_err();
        assert!(matches!(error, ShardError::Malformed { .. }), "{error}");
        assert_eq!(follower.lead(&group.span, 2), Err(error));
        follower.apply(&delta).unwrap();
        assert_eq!(group.counts(), [0, 1, 0]);
    }
}

#[test]
fn a_replica_that_could_not_read_its_last_entry_does_not_lead() {
    let (group, [delta, _]) = deltas_of_two_shards();
    let follower = &group.journals[1];
    assert_eq!(follower.apply(&delta[..99]), Err(ShardError::Damaged));
    assert_eq!(follower.lead(0, 2), Err(ShardError::Damaged), "I1");
    assert_eq!(follower.snapshot_of(0), Err(ShardError::Damaged));
    follower.apply(&delta).unwrap();
    follower.lead(0, 2).unwrap();
    assert_eq!(group[1].len(), 1);
}

/// I1.
#[test]
fn no_damage_and_no_duplicate_hides_an_entry_that_was_not_read() {
    let group = Group::new(HASHED, ALL);
    take(&group[0], "a");
    let earlier = group.commit(0).remove(0);
    take(&group[0], "b");
    let delta = group.journals[0].cut().unwrap();
    let (lagging, current) = (&group.journals[1], &group.journals[2]);
    current.apply(&delta).unwrap();
    let before = lagging.snapshot().unwrap();
    for at in 0..delta.len() {
        let mut damaged = delta.clone();
        damaged[at] ^= 1;
        lagging.install(&before).unwrap();
        let error = lagging.apply(&damaged).unwrap_err();
        lagging.apply(&earlier).unwrap();
        assert_eq!(lagging.snapshot(), Err(error.clone()), "{at}");
        assert_eq!(lagging.lead(ALL, 2), Err(error), "{at}");

        // The right bytes are enough, also if they are a duplicate.
        current.apply(&damaged).unwrap_err();
        current.apply(&delta).unwrap();
        current.snapshot().unwrap();
    }
}

#[test]
fn thousands_of_shards_are_taken_over_in_short_deltas() {
    let name = |number: u32| format!("{number:0100}");
    let span = |number| Span::keys(name(number), name(number + 1));
    let group = Group::new(Routing::Ranges, span(0));
    for leader in 0..2 {
        for number in 1..=3_000 {
            group.journals[leader]
                .lead(span(number), 1 + leader as u64)
                .unwrap();
            take(&group[leader], format!("{}/{leader}", name(number)));
        }
        assert!(
            group
                .commit(leader)
                .iter()
                .all(|delta| delta.len() < 512 << 10)
        );
    }
    assert_eq!(
        (group.counts(), group.net.lens()),
        ([6_000; 3], [0, 6_000, 0])
    );
}

#[test]
fn a_replay_gives_no_new_ttl_in_an_idle_shard_beside_a_busy_one() {
    for format in [1, 2, 3] {
        let clock = ManualClock::new();
        let [old, new] = [(); 2].map(|()| node(BY_CALLER, &clock));
        let leader = Journal::new(&old);
        leader.set_format(format).unwrap();
        leader.lead(0, 1).unwrap();
        leader.lead(1, 1).unwrap();
        let token = take(&old, old.shard(0).key("idle"));
        let mut log = vec![];
        for second in 0..28_u64 {
            clock.advance(SECOND);
            take(&old, old.shard(1).key(second));
            let delta = leader.cut().unwrap();
            leader.apply(&delta).unwrap();
            log.push(delta);
        }
        let restarted = Journal::new(&new);
        for delta in &log {
            restarted.apply(delta).unwrap();
        }
        restarted.lead(0, 2).unwrap();
        let is_live = || new.validate(new.shard(0).key("idle"), token).is_ok();
        clock.advance(19 * SECOND / 10);
        assert!(is_live(), "I3");
        clock.advance(13 * SECOND / 10);
        assert!(!is_live());
    }
}
