//! Seeded sequences of commands from two clients: one in RESP2, and one in RESP3.

use super::grammar::Grammar;
use super::{Servers, assert_none, difference};

const SEEDS: u64 = 40;
const STEPS: usize = 200;

/// They run their arguments as a command.
const SCRIPTS: [&str; 4] = [
    "return redis.call(unpack(ARGV))",
    "return redis.pcall(unpack(ARGV))",
    "redis.setresp(3) return redis.call(unpack(ARGV))",
    "#!lua\nredis.setresp(3) return redis.pcall(unpack(ARGV))",
];

pub(super) const TRANSACTIONS: &[&str] = &[
    "WATCH key key?",
    "WATCH key",
    "MULTI",
    "MULTI",
    "EXEC",
    "EXEC",
    "EXEC",
    "EXEC",
    "DISCARD",
    "UNWATCH",
];

/// Reports the first difference of each seed.
#[track_caller]
fn compare_sequences(first_seed: u64, command: impl Fn(&mut Grammar) -> Vec<String>) {
    let servers = Servers::start();
    let differences = (first_seed..first_seed + SEEDS).filter_map(|seed| {
        let mut clients = [2, 3].map(|protocol| servers.begin(protocol));
        let (mut grammar, mut history) = (Grammar::new(seed), vec![]);
        (0..STEPS).find_map(|_| {
            let (client, words) = (grammar.random.usize(..2), command(&mut grammar));
            let replies =
                clients[client].ask(&words.iter().map(|word| &**word).collect::<Vec<_>>());
            history.push((client, words));
            let (step, last) = (history.len(), &history[history.len() - 1]);
            difference(&replies, format_args!("seed {seed}, step {step}: {last:?}"))
                .inspect(|_| println!("seed {seed}: {history:?}"))
        })
    });
    assert_none(&differences.collect::<Vec<_>>());
}

fn scripted(grammar: &mut Grammar) -> Vec<String> {
    let name = if grammar.one_in(8) { "EVAL_RO" } else { "EVAL" };
    let head = [name, grammar.choose(&SCRIPTS), "0"].map(String::from);
    head.into_iter().chain(grammar.command()).collect()
}

#[test]
fn random_commands_are_answered_as_by_redis() {
    compare_sequences(0, Grammar::command);
}

#[test]
fn random_commands_of_scripts_are_answered_as_by_redis() {
    compare_sequences(1000, scripted);
}

#[test]
fn random_transactions_are_answered_as_by_redis() {
    compare_sequences(2000, |grammar| match grammar.random.u8(..20) {
        0..8 => {
            let form = grammar.choose(TRANSACTIONS);
            grammar.expand(form)
        }
        8 | 9 => scripted(grammar),
        _ => grammar.command(),
    });
}

/// Each command runs between `WATCH` and `EXEC`, so one that counts as a change on one server alone
/// is found.
#[test]
fn the_same_commands_count_as_a_change_of_a_watched_key() {
    let servers = Servers::start();
    let differences = (3000..3000 + SEEDS).filter_map(|seed| {
        let (mut both, mut grammar) = (servers.begin(2), Grammar::new(seed));
        (0..STEPS / 3).find_map(|step| {
            let (watch, command) = (grammar.expand("WATCH key"), grammar.command());
            [
                watch,
                command.clone(),
                vec!["MULTI".into()],
                vec!["EXEC".into()],
            ]
            .iter()
            .find_map(|words| {
                let replies = both.ask(&words.iter().map(|word| &**word).collect::<Vec<_>>());
                difference(
                    &replies,
                    format_args!("seed {seed}, step {step}: {command:?}"),
                )
            })
        })
    });
    assert_none(&differences.collect::<Vec<_>>());
}
