//! Deltas that are duplicated, missing, damaged, late, or very many.

use siphasher::sip::SipHasher24;
use tenure::HolderId;
use tenure::node::LogError;
use tenure::node::inspect::{Ended, Inquiry};
use xxhash_rust::xxh3::xxh3_64;

use super::*;

#[test]
fn duplicates_change_nothing_in_any_order() {
    let group = Group::new(HASHED, ALL);
    let token = take(&group[0], "a");
    group.commit(0);
    group[0].release("a", token).unwrap();
    group.commit(0);
    let entries = group.entries.borrow().clone();
    for entry in entries.iter().rev().chain(&entries[..entries.len() - 1]) {
        group.apply(entry);
        assert_eq!(group.counts(), [0; 3]);
    }
    take(&group[0], "the leader still leads");
}

#[test]
fn a_replica_that_has_missed_a_delta_leads_only_after_it_has_caught_up() {
    for by_snapshot in [false, true] {
        let group = Group::with(BY_CALLER, [vec![0.into(), 1.into()]], builder);
        let (node, follower) = group.new_replica(&group.clock);
        let index = group.leading().applied();
        follower.install(index, &group.snapshot(1)).unwrap();
        // The shard of the first one is idle afterwards.
        let [missed, next] = [0, 1].map(|slot| {
            take(&group[0], group[0].shard(slot).key("a"));
            group.commit(0).remove(0)
        });
        follower.elected(3);
        let claim = follower.next_proposal().now().unwrap().into_bytes();
        group.apply(&claim);
        let is_gap =
            |index, entry| matches!(follower.apply(index, entry), Err(LogError::Gap { .. }));
        assert!(is_gap(index + 2, &next) && is_gap(index + 3, &claim));
        if by_snapshot {
            follower.install(index + 3, &group.snapshot(0)).unwrap();
            commit_alone(&follower);
        } else {
            follower.apply(index + 1, &missed).unwrap();
            assert!(is_gap(index + 3, &claim) && node.shards().is_empty(), "I1");
            follower.apply(index + 2, &next).unwrap();
            follower.apply(index + 3, &claim).unwrap();
        }
        assert_eq!(node.len(), 2);
    }
}

#[test]
fn a_late_delta_of_a_deposed_leader_is_ignored_and_acknowledges_nothing() {
    let group = Group::new(HASHED, ALL);
    let durable = group[0].durable("a", take(&group[0], "a"));
    let late = group.cut(0).unwrap();
    group.take_over(1);
    group.apply(&late);
    assert_eq!(group.counts(), [0; 3]);
    assert_eq!(durable.wait().unwrap_err().remedy(), Remedy::Elsewhere);
    take(&group[1], "a");
}

#[test]
fn a_takeover_has_the_delta_that_commits_just_before_its_claim() {
    let group = Group::new(HASHED, ALL);
    let token = take(&group[0], "a");
    let (durable, late) = (group[0].durable("a", token), group.cut(0).unwrap());
    let claim = group.claim(1);
    assert!(group[1].try_acquire("a", 2, TTL).is_err(), "I1");
    group.apply(&late);
    group.apply(&claim);
    durable.wait().unwrap();
    group[1].validate("a", token).unwrap();
}

#[test]
fn of_two_claims_for_one_epoch_only_the_first_in_the_log_counts() {
    let group = Group::new(HASHED, ALL);
    for claim in [1, 2].map(|at| group.claim(at)) {
        group.apply(&claim);
    }
    assert_eq!([0, 1, 2].map(|at| group[at].shards().len()), [0, 1, 0]);
}

/// I1.
#[test]
fn no_damage_and_no_duplicate_hides_an_entry_that_was_not_read() {
    let group = Group::new(HASHED, ALL);
    take(&group[0], "a");
    let earlier = group.commit(0).remove(0);
    take(&group[0], "b");
    let delta = group.cut(0).unwrap();
    let (follower, claim) = (&group.replicas[1], group.claim(1));
    let index = follower.applied();
    for at in 1..delta.len() {
        let mut damaged = delta.clone();
        damaged[at] ^= 1;
        for bytes in [&damaged, &delta[..at]] {
            follower.apply(index + 1, bytes).unwrap_err();
            follower.apply(index, &earlier).unwrap();
            follower.apply(index + 2, &claim).unwrap_err();
            assert!(follower.check().is_err() && group[1].shards().is_empty());
        }
    }
    group.apply(&delta);
    group.apply(&claim);
    assert_eq!((follower.check(), group[1].len()), (Ok(()), 2));
}

#[test]
fn many_locks_go_in_short_deltas_and_are_acknowledged_with_the_last() {
    let group = Group::new(HASHED, ALL);
    (0..12_000_u64).for_each(|key| _ = take(&group[0], key));
    let flush = group[0].flush(ALL);
    let mut count = 0;
    while let Some(delta) = group.cut(0) {
        assert!(delta.len() < 512 << 10 && flush.now().is_none());
        assert_eq!(group.cut(0), None, "one at a time is in flight");
        group.apply(&delta);
        count += 1;
    }
    assert!(count > 1);
    assert_eq!((flush.now(), group.counts()), (Some(Ok(())), [12_000; 3]));
}

#[test]
fn one_delta_has_the_changes_of_all_shards_of_its_log_and_of_no_other() {
    let shards = |log: u32| (log..64).step_by(2).map(Span::from).collect();
    let group = Group::with(BY_CALLER, [0, 1].map(shards), builder);
    for slot in 0..64 {
        take(&group[0], group[0].shard(slot).key("a"));
    }
    for (log, locks) in group.logs.iter().zip([[32, 32, 0], [0, 64, 0]]) {
        assert_eq!(log.commit(0).len(), 1);
        log.take_over(1);
        assert_eq!(group.lens(), locks);
    }
}

/// The file has a snapshot and the deltas after it, each behind its length. Never write it again.
fn log_of_format_1() -> Vec<&'static [u8]> {
    let (mut rest, mut entries) = (&include_bytes!("format-1.log")[..], vec![]);
    while let Some((length, after)) = rest.split_first_chunk() {
        let entry;
        (entry, rest) = after.split_at(u32::from_le_bytes(*length) as usize);
        entries.push(entry);
    }
    entries
}

/// Applies these entries on a new node, and lets it lead.
fn open(clock: &ManualClock, entries: &[&[u8]]) -> Result<(Node, LogReplica), LogError> {
    let node = local_node(Routing::Ranges, clock);
    let replica = LogReplica::builder(&node, 0).shards([all()]);
    let replica = replica.above_epoch(8).build()?;
    for (index, entry) in (1..).zip(entries) {
        replica.apply(index, entry)?;
    }
    lead_alone(&replica);
    Ok((node, replica))
}

#[test]
fn a_log_of_format_1_opens() {
    let once = log_of_format_1();
    let with_duplicates = once.iter().chain(once.iter().rev()).copied().collect();
    for entries in [once, with_duplicates] {
        let clock = ManualClock::new();
        let (node, replica) = open(&clock, &entries).unwrap();
        let mode = |key| node.local_holder(key).unwrap().map(|holder| holder.mode);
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
        let refused = node.try_acquire("delayed", 9, TTL);
        assert!(matches!(refused, Err(AcquireError::Delayed { .. })));
        assert_eq!(node.len(), 5);

        let is_spared = |inquiry: Inquiry<Ended>| {
            let mut task = Task::new(inquiry);
            let ended = (0..100).find_map(|_| {
                commit_alone(&replica);
                clock.advance(SECOND / 100);
                node.advance();
                task.poll()
            });
            ended.unwrap().is_spared
        };
        let (session, prepared) = (HolderId::new(2, 1), HolderId::new(3, 1));
        assert!(!is_spared(node.inspect().end(session)));
        assert!(is_spared(node.inspect().end(prepared)));
        assert_eq!((node.len(), mode("in session")), (4, None));
        assert!(!is_spared(node.inspect().force_end(prepared)));
        assert_eq!((node.len(), mode("row")), (2, None));
    }
}

/// I1.
#[test]
fn a_log_of_format_1_that_lacks_a_delta_does_not_open() {
    let whole = log_of_format_1();
    assert!(whole.len() > 2);
    for missing in 0..whole.len() - 1 {
        let mut entries = whole.clone();
        entries.remove(missing);
        let error = open(&ManualClock::new(), &entries).unwrap_err();
        assert!(
            matches!(error, LogError::Shard(ShardError::Gap { .. })),
            "{error}"
        );
    }
}

fn find(bytes: &[u8], field: &[u8]) -> Option<usize> {
    let mut windows = bytes.windows(field.len());
    windows.position(|window| window == field)
}

#[track_caller]
fn assert_malformed(error: &LogError) {
    assert!(
        matches!(error, LogError::Shard(ShardError::Malformed { .. })),
        "{error}"
    );
}

/// The next leader's own delta could not be read.
#[test]
fn a_delta_with_a_lock_without_a_valid_token_is_refused() {
    let (clock, entries) = (ManualClock::new(), log_of_format_1());
    let (node, _replica) = open(&clock, &entries).unwrap();
    for lock in node.iter() {
        let token = lock.token.get().to_le_bytes();
        let first = entries.iter().position(|own| find(own, &token).is_some());
        let (earlier, later) = entries.split_at(first.unwrap());
        let mut forged = later[0][..later[0].len() - 8].to_vec();
        let at = find(&forged, &token).unwrap();
        forged[at..at + 8].fill(0);
        forged.extend(SipHasher24::new().hash(&forged).to_le_bytes());
        assert_malformed(&open(&clock, &[earlier, &[&forged]].concat()).unwrap_err());
    }
}

/// A takeover would drop such a lock or fail, depending on how its span is cut.
#[test]
fn a_delta_with_a_lock_outside_of_its_shard_is_refused() {
    const NAME: &[u8] = b"a name that is too long for a key";
    for (of_space, is_local) in [(false, false), (false, true), (true, false), (true, true)] {
        let group = Group::new(Routing::Ranges, Span::keys("", "m"));
        let node = if is_local { &group[0] } else { &group.client };
        let mut transaction = node.transaction(1, TTL);
        if of_space {
            transaction.try_lock_byte_range(&node.space("index"), NAME..=NAME, Mode::Shared)
        } else {
            transaction.try_lock(NAME, Mode::Shared)
        }
        .unwrap();
        group.hurry(0);
        let delta = group.cut(0).unwrap();
        let mut forged = delta[..delta.len() - 8].to_vec();
        while let Some(at) = find(&forged, NAME) {
            forged[at] = b'z';
        }
        forged.extend(xxh3_64(&forged).to_le_bytes());

        let follower = &group.replicas[1];
        let error = follower.apply(follower.applied() + 1, &forged).unwrap_err();
        assert_malformed(&error);
        assert_eq!(follower.check(), Err(error));
        group.apply(&delta);
        assert_eq!(group.counts(), [1; 3]);
    }
}

#[test]
fn thousands_of_shards_are_taken_over_in_short_deltas() {
    let name = |number: u32| format!("{number:0100}");
    let span = |number| Span::keys(name(number), name(number + 1));
    let group = Group::without_leaders(Routing::Ranges, [(0..3_000).map(span).collect()], builder);
    for leader in 0..2 {
        group.usurp(leader);
        for number in 0..3_000 {
            take(&group[leader], format!("{}/{leader}", name(number)));
        }
        group.commit(leader);
    }
    assert!(
        group
            .entries
            .borrow()
            .iter()
            .all(|entry| entry.len() < 512 << 10)
    );
    group.take_over(2);
    assert_eq!(group.lens(), [0, 0, 6_000]);
}

#[test]
fn a_replay_gives_no_new_ttl_in_an_idle_shard_beside_a_busy_one() {
    let group = Group::with(BY_CALLER, [vec![0.into(), 1.into()]], builder);
    let token = take(&group[0], group[0].shard(0).key("idle"));
    for second in 0..28_u64 {
        group.advance(SECOND);
        take(&group[0], group[0].shard(1).key(second));
        group.commit(0);
    }
    let (new, restarted) = group.new_replica(&group.clock);
    for (index, entry) in (1..).zip(&*group.entries.borrow()) {
        restarted.apply(index, entry).unwrap();
    }
    lead_alone(&restarted);
    let is_live = || new.validate(new.shard(0).key("idle"), token).is_ok();
    group.advance(19 * SECOND / 10);
    assert!(is_live(), "I3");
    group.advance(13 * SECOND / 10);
    assert!(!is_live());
}
