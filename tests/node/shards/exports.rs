//! What an export carries, and which ones are refused.

use tenure::{EventKind, HashSeed};

use super::*;

/// Leases of all kinds in shard 0.
fn fill(node: &Node) {
    let ask = |key: &str, owner: u64| node.shard(0).acquire(key, owner, TTL);
    let mut asks = vec![
        ask("plain", 1),
        ask(LONG_NAME, 2),
        ask("table", 3).mode(Mode::IntentionExclusive),
        ask("table", 4).mode(Mode::IntentionShared),
        ask("both", 5).mode(Mode::SharedIntentionExclusive),
        ask("permits", 6).permit(1_000),
        ask("twice", 7).reentrant(),
        ask("twice", 7).reentrant(),
        ask("delayed", 8).lock_delay(TTL),
        ask("renewed", 9).auto_renew(3 * TTL),
    ];
    asks.extend((10..30).map(|owner| ask("crowd", owner).shared()));
    for ask in asks {
        ask.try_now().unwrap().detach();
    }
    drop(ask("kept", 30).min_hold(TTL).try_now());
}

/// Checks a node that has imported those 10 s after they were granted.
fn assert_filled(node: &Node, clock: &ManualClock) {
    let shard = node.shard(0);
    let ask = |key| shard.try_acquire(key, 99, TTL).map(drop);
    let holder = |key| shard.holder(key).unwrap();
    assert_eq!(shard.stats().leases, 29);
    assert_eq!(holder(LONG_NAME).unwrap().remaining, 20 * SECOND);
    assert_eq!(holder("permits").unwrap().mode, Mode::Permit { of: 1_000 });
    assert_eq!(holder("both").unwrap().mode, Mode::SharedIntentionExclusive);
    assert_eq!(
        ask("kept"),
        Err(AcquireError::Delayed {
            remaining: 20 * SECOND + node.tick()
        })
    );
    let token = holder("twice").unwrap().token;
    shard.release("twice", token).unwrap();
    shard.release("twice", token).unwrap();
    assert_eq!(ask("twice"), Ok(()));
    for second in 1..=81 {
        clock.advance(SECOND);
        node.advance();
        assert_eq!(holder("renewed").is_some(), second <= 80, "{second}");
        let is_delayed = matches!(ask("delayed"), Err(AcquireError::Delayed { .. }));
        assert_eq!(is_delayed, (20..50).contains(&second), "{second}");
    }
}

fn filled_export() -> (Node, Export) {
    let (from, clock) = two_shards();
    fill(&from);
    clock.advance(10 * SECOND);
    from.freeze(0).unwrap();
    let export = from.export(0, 2).unwrap();
    (from, export)
}

#[test]
fn leases_keep_their_tokens_owners_modes_options_and_time() {
    let (from, export) = filled_export();
    let clock = ManualClock::new();
    clock.advance(1_000 * TTL);
    let to = node(BY_CALLER, &clock);
    let mut events = to.events(100);
    to.import(&Export::from_bytes(&export.to_bytes()).unwrap(), 2)
        .unwrap();
    let leases = |node: &Node| {
        let mut all: Vec<_> = node
            .iter()
            .map(|holder| {
                (
                    holder.key,
                    holder.token,
                    holder.owner,
                    holder.mode.to_string(),
                )
            })
            .collect();
        all.sort();
        all
    };
    from.thaw(0, 3).unwrap();
    assert_eq!(leases(&to), leases(&from));
    let granted = std::iter::from_fn(|| events.try_next()).flatten();
    assert_eq!(
        granted
            .filter(|event| event.kind == EventKind::Granted)
            .count(),
        export.len()
    );
    assert_filled(&to, &clock);
}

/// The file was written by `filled_export`.
#[test]
fn an_export_of_format_1_is_read() {
    let bytes = include_bytes!("format-1.export");
    let (export, clock) = (Export::from_bytes(bytes).unwrap(), ManualClock::new());
    assert_eq!((bytes[8], export.to_bytes()[8]), (1, 4));
    let to = node(BY_CALLER, &clock);
    to.import(&export, 2).unwrap();
    assert_filled(&to, &clock);
}

#[test]
fn a_duplicate_stale_or_foreign_export_is_refused_and_changes_nothing() {
    let (from, called_off) = filled_export();
    assert_eq!(
        from.thaw(0, 1),
        Err(ShardError::StaleEpoch { epoch: 1, known: 2 })
    );
    from.thaw(0, 3).unwrap();
    from.freeze(0).unwrap();
    let export = from.export(0, 4).unwrap();
    let clock = ManualClock::new();
    let to = node(BY_CALLER, &clock);
    let wrong = ShardError::WrongEpoch {
        epoch: 4,
        exported_for: 2,
    };
    assert_eq!(to.import(&called_off, 4), Err(wrong));
    assert!(matches!(
        from.import(&export, 4),
        Err(ShardError::Overlaps { .. })
    ));
    to.import(&export, 4).unwrap();
    to.shard(0).revoke("plain").unwrap();
    for is_closed in [false, true] {
        let before = (to.checkpoint(), to.shards());
        assert_eq!(to.import(&export, 4), Err(ShardError::RepeatedExport));
        let stale = ShardError::StaleExport {
            source_epoch: 1,
            known: 4,
        };
        assert_eq!(to.import(&called_off, 2), Err(stale));
        assert_eq!((to.checkpoint(), to.shards()), before);
        assert_eq!(to.close(0).is_err(), is_closed);
    }
    let seeded = LockManager::builder().hash_seed(HashSeed::new(1));
    for foreign in [
        Node::builder("other", BY_CALLER),
        builder(Routing::Caller { slots: 65 }, &clock),
        builder(Routing::Hashed { slots: 64 }, &clock),
        builder(BY_CALLER, &clock).epoch_bits(19),
        builder(BY_CALLER, &clock).locks(seeded),
    ] {
        let foreign = foreign.build().unwrap();
        assert_eq!(foreign.import(&export, 4), Err(ShardError::ForeignExport));
        assert!(foreign.is_empty() && foreign.shards().is_empty());
    }
}

#[test]
fn every_flipped_bit_and_every_cut_is_refused() {
    let bytes = filled_export().1.to_bytes();
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1 << (at % 8);
        let error = Export::from_bytes(&damaged).unwrap_err();
        match at {
            0..8 => assert_eq!(error, ShardError::NotAnExport),
            8..12 if !matches!(damaged[8..12], [1..=4, 0, 0, 0]) => {
                assert!(matches!(error, ShardError::Format { known: 4, .. }));
            }
            _ => assert_eq!(error, ShardError::Damaged),
        }
        assert!(Export::from_bytes(&bytes[..at]).is_err());
    }
}

#[test]
fn shards_move_together_out_of_a_large_table() {
    let (routing, clock) = (Routing::Hashed { slots: 8 }, ManualClock::new());
    let (from, to) = (node(routing, &clock), node(routing, &clock));
    for slot in 0..8 {
        from.open(slot, 1).unwrap();
    }
    let grant = |key| (key, from.try_acquire(key, 1, TTL).unwrap().detach());
    let leases: Vec<_> = (0..30_000).map(grant).collect();
    let spans = [5, 1, 5].map(Span::from);
    from.freeze_all(&spans).unwrap();
    for span in &spans[..2] {
        to.import(&from.export(span, 2).unwrap(), 2).unwrap();
    }
    from.close_all(&spans).unwrap();
    assert_eq!(from.len() + to.len(), leases.len());
    for (key, token) in leases {
        let has_moved = matches!(from.slot_of(key), Some(1 | 5));
        let (here, there) = if has_moved {
            (&to, &from)
        } else {
            (&from, &to)
        };
        assert!(matches!(
            there.release(key, token),
            Err(ReleaseError::NotServed { .. })
        ));
        assert_eq!(here.release(key, token), Ok(()));
    }
}

/// The file has each list of format 3. Its transactions and its session had no coordinator, so
/// their locks end at their deadlines.
#[test]
fn an_export_of_format_3_is_read() {
    let clock = ManualClock::new();
    let locks = LockManager::builder().clock(clock.clone());
    let node = Node::builder("test", Routing::Hashed { slots: 4 });
    let node = node.locks(locks.introspection(true)).build().unwrap();
    let export = Export::from_bytes(include_bytes!("format-3.export")).unwrap();
    node.import(&export, 20).unwrap();
    let held = ["a", "b", "c", "d", "e", LONG_NAME].map(|key| {
        let holder = node.local_holder(key).unwrap();
        holder.map(|holder| (holder.owner.0, holder.mode))
    });
    let expected = [
        Some((1, Mode::Shared)),
        None,
        Some((1, Mode::Permit { of: 2 })),
        None,
        Some((3, Mode::Exclusive)),
        Some((4, Mode::Exclusive)),
    ];
    assert_eq!(held, expected);
    assert!(format!("{:?}", node.snapshot()).contains(LONG_NAME));
    clock.advance(TTL + SECOND);
    assert_eq!(node.iter().count(), 0);
}
