//! The command line: which rows to measure, and for how long.

use std::cell::Cell;
use std::fmt::Display;
use std::io::{self, Write};
use std::process;
use std::time::Duration;

use clap::Parser;

use crate::measure::{Budget, Lane, NS, SUCCEEDED, interleave, keep_calmest};
use crate::turns::Track;

/// Measures lock tables beside tenure, in one process and in turns.
#[derive(Debug, Parser)]
#[expect(clippy::struct_excessive_bools, reason = "each is a switch of its own")]
pub struct Plan {
    /// Only the rows whose name contains all of these words, such as: Hashed pair '1 thread'
    words: Vec<String>,

    /// Name the rows, and measure nothing
    #[arg(long)]
    pub list: bool,

    /// Make a fifth of the rounds, for rougher figures
    #[arg(long)]
    quick: bool,

    /// Run everything once and small, to see that it works: the figures mean nothing
    #[arg(long)]
    pub test: bool,

    /// Print each row as one line of JSON
    #[arg(long)]
    pub(crate) json: bool,

    /// Cargo passes it.
    #[arg(long, hide = true)]
    bench: bool,

    /// The targets are those of `tenure` against its baselines, and say nothing about a user's
    /// table.
    #[arg(skip)]
    pub(crate) has_targets: bool,

    #[arg(skip)]
    has_matched: Cell<bool>,
}

/// The number of rounds of a measurement, and the length of a turn.
#[derive(Clone, Copy, Debug)]
pub struct Pace(pub u64, pub Budget);

impl Pace {
    /// For the headline tables, which have many rows.
    pub const BRIEF: Self = Self::millis(41, 3);
    /// For the other tables.
    pub const USUAL: Self = Self::millis(61, 4);

    /// With turns of so many milliseconds.
    pub const fn millis(rounds: u64, turn: u64) -> Self {
        Self(rounds, Budget::Time(Duration::from_millis(turn)))
    }
}

impl Plan {
    /// For a benchmark of this repository: it has targets, and `cargo test` only tries it.
    #[must_use]
    pub fn of_bench(mut self) -> Self {
        self.test |= !self.bench;
        self.has_targets = true;
        self
    }

    /// Whether the table or row of that name is to be measured.
    pub fn wants(&self, name: &str) -> bool {
        let matches = self.words.iter().all(|word| name.contains(word));
        self.has_matched.set(self.has_matched.get() || matches);
        if matches && self.list {
            print_line(name);
        }
        matches && !self.list
    }

    /// `full`, or `small` under `--test`.
    pub fn size<T>(&self, full: T, small: T) -> T {
        if self.test { small } else { full }
    }

    /// The rounds to make, of a measurement that has so many in full.
    pub fn rounds(&self, full: u64) -> u64 {
        let fifth = (full / 5).max(3).min(full);
        self.size(if self.quick { fifth } else { full }, 1)
    }

    /// Lets the lanes take turns on so many threads, and returns the calmest third of the rounds.
    /// Ends the process if an operation has failed.
    pub fn measure(&self, name: &str, lanes: &[Lane<'_>], threads: u64, pace: Pace) -> Vec<Track> {
        let budget = match pace.1 {
            Budget::Time(_) if self.test => Budget::Operations(100),
            budget => budget,
        };
        let tracks = interleave(lanes, threads, self.rounds(pace.0), budget);
        for track in &tracks {
            if track
                .values(SUCCEEDED)
                .iter()
                .any(|percent| *percent < 100.0)
            {
                fail(format!(
                    "a call of {} has failed in the row \"{name}\": a held key has to be refused, and all other \
                     calls have to succeed, also the intention locks of two threads on one table",
                    track.name
                ));
            }
        }
        keep_calmest(tracks)
    }

    /// The nanoseconds of two lanes, and the time of the second over that of the first.
    pub fn compare(&self, name: &str, lanes: &[Lane<'_>; 2], threads: u64, pace: Pace) -> [f64; 3] {
        let tracks = self.measure(name, lanes, threads, pace);
        tracks[0].beside(&tracks[1], NS)
    }

    /// Ends the process with status 2 if the words have chosen nothing.
    pub fn finish(&self) {
        if !self.has_matched.get() {
            let words = &self.words;
            eprintln!("error: no row has all of {words:?} in its name; `--list` shows the names");
            process::exit(2);
        }
    }
}

/// Prints the reason, and ends the process with status 1.
pub fn fail(reason: impl Display) -> ! {
    eprintln!("error: {reason}");
    process::exit(1)
}

/// Unlike `println!`, it ends the process quietly when a reader such as `head` has gone.
pub(crate) fn print_line(line: impl Display) {
    match writeln!(io::stdout(), "{line}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => process::exit(0),
        Err(error) => fail(format!("the output can't be written: {error}")),
        Ok(()) => {}
    }
}
