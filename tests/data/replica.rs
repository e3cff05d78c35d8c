//! Logs of replicas with every command and outcome, and checkpoints from the middle of those logs.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tenure::replica::{Command, Outcome, Replica, ReplicaError, ReplicaOptions};
use tenure::{Checkpoint, HashSeed, KeyHash, Timestamp};

use crate::checkpoint_formats::checkpoint;
use crate::{bytes, json};

#[derive(Debug, Deserialize)]
struct Log {
    entries: Vec<Entry>,
    rare: Rare,
}

#[derive(Debug, Deserialize)]
struct Entry {
    index: u64,
    now: Timestamp,
    command: Command,
    command_postcard: String,
    outcome: Outcome,
    outcome_postcard: String,
}

/// An outcome that takes too many commands to reach.
#[derive(Debug, Deserialize)]
struct Rare {
    outcome: Outcome,
    outcome_postcard: String,
}

fn log() -> Log {
    serde_json::from_value(json("format-1/replica.log.json")).unwrap()
}

/// The log with `LiftDelay`, the intention modes, and leases whose entries differ.
fn later_log() -> Vec<Entry> {
    serde_json::from_value(json("e1a60a7/replica.log.json")).unwrap()
}

/// The first entries of two logs, under `SipHash` and `Xxh3`.
fn settings_checks() -> Vec<Entry> {
    serde_json::from_value(json("d0c58f8f/replica.checks.json")).unwrap()
}

fn from_postcard<T: DeserializeOwned>(hexadecimal: &str) -> T {
    let byte = |at| u8::from_str_radix(&hexadecimal[at..at + 2], 16).unwrap();
    let bytes: Vec<u8> = (0..hexadecimal.len()).step_by(2).map(byte).collect();
    postcard::from_bytes(&bytes).unwrap_or_else(|error| panic!("{hexadecimal}: {error}"))
}

/// Applies the entries from one index on, and compares the outcomes with the old ones: otherwise
/// old and new replicas would diverge.
fn apply(replica: &mut Replica, log: &[Entry], after: u64) {
    for entry in log.iter().filter(|entry| entry.index > after) {
        let outcome = replica
            .apply(&entry.command, entry.now, entry.index)
            .unwrap();
        assert_eq!(outcome, entry.outcome, "{entry:?}");
    }
}

#[test]
fn both_forms_of_commands_and_outcomes_are_read() {
    let log = log();
    for entry in log
        .entries
        .iter()
        .chain(&later_log())
        .chain(&settings_checks())
    {
        assert_eq!(
            from_postcard::<Command>(&entry.command_postcard),
            entry.command
        );
        assert_eq!(
            from_postcard::<Outcome>(&entry.outcome_postcard),
            entry.outcome
        );
    }
    assert_eq!(
        from_postcard::<Outcome>(&log.rare.outcome_postcard),
        log.rare.outcome
    );
}

#[test]
fn the_old_log_has_the_old_outcomes() {
    let options = ReplicaOptions::new().max_leases(6);
    apply(
        &mut Replica::with_options(HashSeed::new(7), options).unwrap(),
        &log().entries,
        0,
    );
    apply(
        &mut Replica::new(HashSeed::new(7)).unwrap(),
        &later_log(),
        0,
    );
}

#[test]
fn a_replica_goes_on_from_the_old_checkpoint() {
    let binary = Checkpoint::from_bytes(&bytes("format-1/replica.checkpoint")).unwrap();
    let text: Checkpoint = serde_json::from_value(json("format-1/replica.json")).unwrap();
    assert_eq!(binary, text);
    assert_eq!(binary.last_applied(), Some(190));
    apply(
        &mut Replica::from_checkpoint(&binary).unwrap(),
        &log().entries,
        190,
    );
}

#[test]
fn a_replica_goes_on_from_checkpoints_of_formats_2_and_3() {
    for (name, index) in [("replica-2", 60), ("replica-3", 90)] {
        let checkpoint = checkpoint(name);
        assert_eq!(checkpoint.last_applied(), Some(index));
        apply(
            &mut Replica::from_checkpoint(&checkpoint).unwrap(),
            &later_log(),
            index,
        );
    }
}

#[test]
fn an_old_check_of_settings_stops_only_a_replica_that_differs() {
    let checks = settings_checks();
    for (own, hash) in [KeyHash::SipHash, KeyHash::Xxh3].into_iter().enumerate() {
        let mut replica = Replica::new(HashSeed::new(7).with_key_hash(hash)).unwrap();
        apply(&mut replica, &checks[own..=own], 0);
        let other = replica.apply(&checks[1 - own].command, Timestamp::ZERO, 2);
        assert!(matches!(other, Err(ReplicaError::Mismatch { .. })));
    }
}
