//! Prints the answers of the release that `record.sh` links it with.
//!
//! The first line has the words. Then each seed has a line, with a letter for each answer: `A`
//! stands for the first word.

#![allow(dead_code, reason = "only the comparison reads the facts")]

mod program;
mod script;
#[cfg(not(release = "8bd0bbba"))]
mod spans;
mod world;

fn main() {
    #[cfg(release = "8bd0bbba")]
    let (seeds, spans) = (script::FIRST_WITH_SPANS, None);
    #[cfg(not(release = "8bd0bbba"))]
    let (seeds, spans) = (script::SEEDS, Some(&spans::Within as &dyn program::Spans));

    let mut words = vec![];
    let mut lines = String::new();
    for seed in 0..seeds {
        for answer in program::run(&script::Script::of(seed), spans) {
            let at = words.iter().position(|word| *word == answer.word);
            lines.push(char::from(b'A' + at.unwrap_or(words.len()) as u8));
            if at.is_none() {
                words.push(answer.word);
            }
        }
        lines.push('\n');
    }
    print!("{}\n{lines}", words.join(" "));
}
