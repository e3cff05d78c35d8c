//! Several nodes on manual clocks, whose shards move, split and merge while clients use their leases. One seed decides
//! everything, and an oracle checks every answer for I1 to I6.
//!
//! | file | job |
//! |---|---|
//! | `layout.rs` | the options of a run, its keys and its spans |
//! | `oracle.rs` | the leases and shards that a node must have; it never calls a node |
//! | `world.rs` | the nodes and the time; compares a node with the oracle |
//! | `consensus.rs` | moves, splits, merges, terms, crashes, and exports that must be refused |
//! | `leases.rs` | grants, waiters and guards |
//! | `remote.rs` | calls by token and by key |
//! | `groups.rs` | sessions, transactions and `acquire_all` |
//! | `ranges.rs` | a simulation of its own: ranges that splits divide, and transactions that resume them |
//!
//! # What a crash excuses
//!
//! A shard is *taken over* if it is opened empty, because its node has crashed or is cut off. A node that is cut off is
//! a zombie: it goes on serving its old epoch.
//!
//! - With terms, a takeover waits for the end of the old node's term. It excuses no second holder and no early end of a
//!   lease. Only lock-delays and minimum holds are lost.
//! - Without terms, the new node also does not know the leases of the old one, so I1 and I3 hold on each of them alone.
//!   I2 still holds: every token of the zombie is below every token of its successors.
//!
//! A move excuses one thing: the time between export and import does not count, so a lease may last longer by that.
//!
//! # Replay
//!
//! A failure prints its seed and its last steps. `TENURE_TEST_SEED=17 cargo test --test shard_simulation` runs that seed
//! alone and prints all of them. `TENURE_TEST_SCALE=20` runs twenty times as many seeds.

mod consensus;
mod groups;
mod layout;
mod leases;
#[path = "../common/lock_modes.rs"]
mod lock_modes;
mod oracle;
mod ranges;
mod remote;
#[expect(dead_code, reason = "shared with other tests")]
#[path = "../common/task.rs"]
mod task;
mod world;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use self::layout::VARIANTS;
use self::world::{LIVES, World};

const STEPS: usize = 1500;
/// The steps that a failure prints, unless it is a replay.
const SHOWN: usize = 30;

/// Each of these has to happen, or the simulation shows less than it claims.
const EVENTS: &[&str] = &[
    "grant",
    "grant to a waiter",
    "waiter sent away",
    "upgrade",
    "downgrade",
    "re-entry of a moved lease",
    "renewal of a moved lease",
    "release of a moved lease",
    "automatic renewal of a moved lease",
    "moved lease extended with the term",
    "call with a dead token",
    "guard released in a frozen shard",
    "revocation",
    "transfer",
    "replacement",
    "new TTL",
    "delay lifted",
    "refusal: held",
    "refusal: delayed",
    "refusal: not served",
    "refusal: no authority",
    "refusal: shard full",
    "session kept alive",
    "transaction kept alive",
    "acquire_all kept alive",
    "group told of a move",
    "commit",
    "move",
    "move with leases",
    "move with a delay",
    "move from a crashed node",
    "move called off",
    "export lost",
    "export repeated",
    "export stale",
    "export damaged",
    "export foreign",
    "export for another epoch",
    "old epoch refused",
    "split",
    "merge",
    "epoch raised",
    "crash",
    "takeover",
    "grant by a zombie",
    "grant by a zombie with a higher epoch elsewhere",
];

fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().expect("the variable is a number"))
}

/// Returns how often each event has happened, and the steps in words.
fn simulate(seed: u64, shown: usize) -> (BTreeMap<&'static str, u64>, Vec<String>) {
    let nodes = [const { OnceCell::new() }; LIVES];
    let mut world = World::new(seed, &nodes);
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| world.run(STEPS))) {
        let last = &world.log[world.log.len().saturating_sub(shown)..];
        eprintln!("{}\n{:?}", last.join("\n"), world.layout.options);
        eprintln!("replay: TENURE_TEST_SEED={seed} cargo test --test shard_simulation");
        // The guards may panic again in a node that is broken.
        std::mem::forget(world);
        resume_unwind(panic);
    }
    (world.events, world.log)
}

#[test]
fn leases_keep_their_guarantees_while_shards_move_and_nodes_fail() {
    if let Some(seed) = variable("TENURE_TEST_SEED") {
        println!("{}", simulate(seed, usize::MAX).1.join("\n"));
        return;
    }
    let rounds = if cfg!(debug_assertions) { 2 } else { 5 };
    let seeds = VARIANTS * rounds * variable("TENURE_TEST_SCALE").unwrap_or(1);
    let mut events = BTreeMap::<_, u64>::new();
    for seed in 0..seeds {
        for (event, count) in simulate(seed, SHOWN).0 {
            *events.entry(event).or_default() += count;
        }
    }
    println!("{seeds} seeds: {events:#?}");
    for event in EVENTS {
        assert!(events.contains_key(event), "never happened: {event}");
    }
}

#[test]
fn a_seed_replays_with_the_same_steps_and_tokens() {
    for seed in [4, 11] {
        let (first, second) = (simulate(seed, SHOWN).1, simulate(seed, SHOWN).1);
        assert_eq!(first.iter().zip(&second).find(|(a, b)| a != b), None);
    }
}
