//! Compares today's answers with the recorded ones of the releases. See `README.md`.

mod differences;
mod program;
mod script;
mod spans;
mod world;

use std::collections::BTreeSet;

use tenure_test_support::effort::{is_sample, sample};

use self::differences::{DIFFERENCES, Difference};
use self::program::{Answer, Fact};
use self::script::{FIRST_WITH_SPANS, SEEDS, Script};

const OUTDATED: &str = "the programs have changed: run tests/answers/record.sh";

/// The answers of each seed.
fn read(recording: &str) -> Vec<Vec<&str>> {
    let mut lines = recording.lines();
    let words: Vec<_> = lines.next().expect(OUTDATED).split(' ').collect();
    let word = |letter| words[usize::from(letter - b'A')];
    lines.map(|line| line.bytes().map(word).collect()).collect()
}

/// The answers of a program so far, beside those of a release.
struct Comparison<'c> {
    release: &'c str,
    /// The entries that have matched in this program.
    causes: Vec<&'static Difference>,
}

impl Comparison<'_> {
    /// Returns the entry and its pattern that allow this change.
    fn explain(
        &mut self,
        change: &str,
        answer: &Answer,
        earlier: &[&str],
    ) -> Option<(&'static str, &'static str)> {
        let find = |patterns: &[&'static str]| patterns.iter().copied().find(|own| *own == change);
        let holds = |fact: &Fact| match fact {
            Fact::ReleaseSaid(word) => earlier.contains(word),
            _ => answer.facts.contains(fact),
        };
        for entry in DIFFERENCES {
            if entry.releases.contains(&self.release)
                && entry.facts.iter().all(holds)
                && let Some(pattern) = find(entry.changes)
            {
                self.causes.push(entry);
                return Some((entry.reason, pattern));
            }
        }
        self.causes
            .iter()
            .find_map(|entry| Some((entry.reason, find(entry.sequels)?)))
    }
}

#[test]
fn each_answer_is_that_of_the_releases_or_a_listed_correction() {
    let releases = [
        (
            "0.2.0",
            read(include_str!("8bd0bbba.txt")),
            FIRST_WITH_SPANS,
        ),
        ("0.3.0", read(include_str!("d0c58f8f.txt")), SEEDS),
    ];
    let mut unused = BTreeSet::new();
    for entry in DIFFERENCES {
        unused.extend(
            entry
                .changes
                .iter()
                .chain(entry.sequels)
                .map(|&pattern| (entry.reason, pattern)),
        );
    }
    let mut unlisted = 0;
    for seed in (0..SEEDS).step_by((SEEDS / sample(SEEDS)) as usize) {
        let script = Script::of(seed);
        let answers = program::run(&script, Some(&spans::Within));
        for (release, recorded, _) in releases.iter().filter(|own| seed < own.2) {
            let recorded = recorded.get(seed as usize).expect(OUTDATED);
            assert_eq!(recorded.len(), answers.len(), "{OUTDATED}");
            let mut comparison = Comparison {
                release,
                causes: vec![],
            };
            let before = unlisted;
            for (at, (old, answer)) in recorded.iter().zip(&answers).enumerate() {
                if *old == answer.word {
                    continue;
                }
                let change = format!("{}: {old} -> {}", answer.call, answer.word);
                if let Some(used) = comparison.explain(&change, answer, &recorded[..at]) {
                    unused.remove(&used);
                } else {
                    println!(
                        "seed {seed}, {release}, step {}, {change}, {:?}",
                        answer.operation, answer.facts
                    );
                    unlisted += 1;
                }
            }
            if unlisted > before {
                print_program(&script, recorded, &answers);
            }
        }
    }
    assert_eq!(unlisted, 0, "answers have changed");
    assert!(
        is_sample() || unused.is_empty(),
        "these match nothing: {unused:#?}"
    );
}

fn print_program(script: &Script, recorded: &[&str], answers: &[Answer]) {
    println!(
        "  {:?}, {:?}, {:?}",
        script.routing, script.homes, script.addressing
    );
    for (index, operation) in script.operations.iter().enumerate() {
        print!("  {index} {operation:?}");
        for (old, answer) in recorded
            .iter()
            .zip(answers)
            .filter(|own| own.1.operation == index)
        {
            print!(", node {}: {old}", answer.node);
            if *old != answer.word {
                print!(" -> {}", answer.word);
            }
        }
        println!();
    }
}
