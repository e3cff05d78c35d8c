//! The entries and snapshots of `LogReplica`s in format 101 under each routing, as d0c58f8f and
//! 62ec134f wrote them. Their deltas have the formats 2 and 3.
//!
//! Log 1 has entries of each kind, also a repeated one and one of a deposed leader. In the end, one
//! half of its keys moves to log 2. This version takes over at each step of that move.

use std::fs;
use std::process::Command;

use tenure::node::{LogReplica, Node, Routing, Span};
use tenure::{FencingToken, ManualClock};

use crate::holders::{SECOND, Setup, Told, V0_3, V0_4, assert_opened_whole, setups_of};
use crate::{bytes, copies, json, unframed};

struct Entry {
    /// 0 for log 1, and 1 for log 2.
    log: usize,
    index: u64,
    bytes: Vec<u8>,
    /// Of its log, after this entry.
    snapshot: Option<Vec<u8>>,
}

/// The entries of both logs, in the order of their commits.
#[derive(Default)]
struct History {
    entries: Vec<Entry>,
    before_the_move: usize,
}

/// The moment at which the old replicas stop, and the data that the new ones read.
#[derive(Clone, Copy, Debug)]
struct Stop {
    entries: usize,
    /// The snapshots up to here replace their entries.
    compacted: usize,
    /// The next leader gets them through a snapshot of this version.
    is_rewritten: bool,
}

impl History {
    fn read(file: &[u8]) -> Self {
        let mut history = Self::default();
        let mut indexes = [0; 2];
        for record in unframed(file) {
            let log = usize::from(record[1] - 1);
            let bytes = record[2..].to_vec();
            match record[0] {
                b'M' => history.before_the_move = history.entries.len(),
                b'S' => history.entries.last_mut().unwrap().snapshot = Some(bytes),
                _ => {
                    indexes[log] += 1;
                    history.entries.push(Entry {
                        log,
                        index: indexes[log],
                        bytes,
                        snapshot: None,
                    });
                }
            }
        }
        history
    }

    /// A stop for each step of the move. Four turns read each step in each of four ways.
    fn stops(&self, turn: usize) -> impl Iterator<Item = Stop> {
        let all = self.entries.len();
        (self.before_the_move..=all).map(move |step| {
            let ways = [
                (step, 0, false),
                (step, 0, true),
                (step, step, false),
                (all, step, false),
            ];
            let (entries, compacted, is_rewritten) = ways[(step + turn) % ways.len()];
            Stop {
                entries,
                compacted,
                is_rewritten,
            }
        })
    }
}

/// One node's replicas of both logs.
struct Replicas([LogReplica; 2]);

impl Replicas {
    fn new(setup: &Setup, node: &Node) -> Self {
        let builder = |log| LogReplica::builder(node, log).above_epoch(4);
        Self([builder(1).shards([&setup.all]), builder(2)].map(|it| it.build().unwrap()))
    }

    fn at(setup: &Setup, node: &Node, history: &History, stop: Stop) -> Self {
        println!("{}: {stop:?}", setup.name);
        let replicas = Self::new(setup, node);
        if stop.is_rewritten {
            let stop = Stop {
                is_rewritten: false,
                ..stop
            };
            let first = Self::at(setup, &setup.node(&ManualClock::new()), history, stop);
            for (from, to) in first.0.iter().zip(&replicas.0) {
                to.install(from.applied(), &from.snapshot().unwrap())
                    .unwrap();
            }
            return replicas;
        }
        for entry in history.entries[..stop.compacted].iter().rev() {
            let replica = &replicas.0[entry.log];
            if let (Some(snapshot), 0) = (&entry.snapshot, replica.applied()) {
                replica.install(entry.index, snapshot).unwrap();
            }
        }
        for entry in &history.entries[..stop.entries] {
            replicas.0[entry.log]
                .apply(entry.index, &entry.bytes)
                .unwrap();
        }
        replicas
    }

    fn append(&self, log: usize, bytes: &[u8]) {
        self.0[log].apply(self.0[log].applied() + 1, bytes).unwrap();
    }

    fn commit(&self) {
        while let Some(proposal) = self.0.iter().find_map(|it| it.next_proposal().now()) {
            self.append(proposal.log() as usize - 1, proposal.bytes());
        }
    }

    /// Leads both logs, and repeats the move unless the shard has left.
    fn finish_the_move(&self, setup: &Setup) {
        let [mut stays, mut moves]: [Span; 2] = setup.halves.clone();
        if matches!(setup.routing, Routing::Caller { .. }) {
            std::mem::swap(&mut stays, &mut moves);
        }
        let [source, target] = &self.0;
        // The target first: a piece that finds no leader is repeated only after a timeout.
        for replica in [target, source] {
            replica.elected(7);
            self.commit();
        }
        if source.shards().iter().any(|span| span.contains(&moves)) {
            let repeated = source.move_to(&moves, 2);
            self.commit();
            assert_eq!(repeated.now(), Some(Ok(())));
        }
        assert_eq!([source.shards(), target.shards()], [[stays], [moves]]);
        assert_eq!([source.check(), target.check()], [Ok(()), Ok(())]);
    }
}

#[test]
fn new_leaders_finish_a_move_from_each_of_its_steps_with_all_holders() {
    for (turn, setup) in [V0_3, V0_4].into_iter().flat_map(setups_of).enumerate() {
        let history = History::read(&bytes(&setup.file(".logs")));
        let told = Told::read(&setup.file("-logs"));
        for stop in history.stops(turn) {
            assert_opened_whole(&setup, &told, |node| {
                let replicas = Replicas::at(&setup, node, &history, stop);
                replicas.finish_the_move(&setup);
                // Late copies have no effect, nor has the proposal that was on its way.
                for late in history.entries.iter().take(stop.entries + 1) {
                    replicas.append(late.log, &late.bytes);
                }
                replicas
            });
        }
    }
}

#[test]
fn a_shard_of_several_pieces_arrives_whole_from_each_step_of_its_move() {
    finishes_the_large_move(V0_3);
    finishes_the_large_move(V0_4);
}

fn finishes_the_large_move(release: &'static str) {
    let directory = copies(&[&format!("{release}/large.tar.gz")]);
    let unpacked = Command::new("tar")
        .args(["-xzmf", "large.tar.gz"])
        .current_dir(&directory)
        .status();
    assert!(unpacked.expect("tar is installed").success());
    let history = History::read(&fs::read(directory.path().join("large.logs")).unwrap());
    let tokens: Vec<FencingToken> =
        serde_json::from_value(json(&format!("{release}/large.tokens.json"))).unwrap();
    let [.., setup] = setups_of(release);
    for stop in (0..4)
        .flat_map(|turn| history.stops(turn))
        .filter(|stop| stop.compacted > 0)
    {
        let node = setup.node(&ManualClock::new());
        let replicas = Replicas::at(&setup, &node, &history, stop);
        replicas.finish_the_move(&setup);
        for (owner, token) in tokens.iter().enumerate() {
            let name = format!("n{owner}{}{owner}", "-".repeat(4_000));
            node.release(name, *token).unwrap();
        }
        let next = node.try_acquire("next", 1, SECOND).unwrap().token();
        assert!(tokens.iter().all(|old| *old < next), "I2");
    }
}
