//! What to measure, and how a figure is printed beside its target.

use std::env;
use std::path::PathBuf;

/// The command line.
pub(crate) struct Plan {
    /// Everything runs once and small. The figures mean nothing.
    pub(crate) test: bool,
    /// `--runs=N`: how often a member joins, and a node hands over many shards.
    pub(crate) runs: Option<u32>,
    /// `--plot=FILE`: where to draw the headline.
    pub(crate) plot: Option<PathBuf>,
    words: Vec<String>,
}

impl Plan {
    pub(crate) fn from_args() -> Self {
        let args: Vec<String> = env::args().skip(1).collect();
        let flag = |name: &str| args.iter().any(|arg| arg == name);
        let words = args.iter().filter(|arg| !arg.starts_with('-'));
        let runs = args.iter().find_map(|arg| arg.strip_prefix("--runs="));
        let plot = args.iter().find_map(|arg| arg.strip_prefix("--plot="));
        Self {
            plot: plot.map(PathBuf::from),
            test: flag("--test") || !flag("--bench"),
            runs: runs.map(|runs| runs.parse().expect("`--runs=` takes a number")),
            words: words.cloned().collect(),
        }
    }

    /// The words that choose the tables.
    pub(crate) fn words(&self) -> &[String] {
        &self.words
    }

    /// Whether the table of that name is to be measured: its name contains every word of the command line.
    pub(crate) fn wants(&self, table: &str) -> bool {
        self.words.iter().all(|word| table.contains(word))
    }
}

/// What a figure should be.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    None,
    AtLeast(f64),
    AtMost(f64),
}

impl Target {
    fn verdict(self, figure: f64) -> String {
        let (sign, bound, is_met) = match self {
            Self::None => return String::new(),
            Self::AtLeast(bound) => (">=", bound, figure >= bound),
            Self::AtMost(bound) => ("<=", bound, figure <= bound),
        };
        let verdict = if is_met { "met" } else { "MISSED" };
        format!("   {sign} {bound}: {verdict}")
    }
}

/// A table whose rows are chosen one by one. Its head is printed with the first row.
pub(crate) struct Table<'p> {
    plan: &'p Plan,
    name: &'p str,
    /// Until the head is printed.
    columns: Option<[&'p str; 3]>,
}

impl<'p> Table<'p> {
    pub(crate) fn new(plan: &'p Plan, name: &'p str, columns: [&'p str; 3]) -> Self {
        Self {
            plan,
            name,
            columns: Some(columns),
        }
    }

    /// Whether the row is to be measured. A word may be in its name or in that of the table.
    pub(crate) fn wants(&self, row: &str) -> bool {
        self.plan.wants(&format!("{}: {row}", self.name))
    }

    /// See [`print_row`].
    pub(crate) fn print(&mut self, row: &str, figures: &[f64], target: Target) {
        self.begin();
        print_row(row, figures, target);
    }

    /// Prints the reason for a row without figures. It misses its target.
    pub(crate) fn print_failure(&mut self, row: &str, reason: &str, target: Target) {
        self.begin();
        println!("  {row:<50}{reason:>39}{}", target.verdict(f64::NAN));
    }

    fn begin(&mut self) {
        if let Some(columns) = self.columns.take() {
            print_head(self.name, columns);
        }
    }
}

/// Begins a table.
pub(crate) fn print_head(table: &str, columns: [&str; 3]) {
    let [first, second, third] = columns;
    println!("\n{table:<52}{first:>13}{second:>13}{third:>13}   target");
}

/// Prints a row. Its figures stand in the last columns, and the target is that of the last one.
pub(crate) fn print_row(name: &str, figures: &[f64], target: Target) {
    let cells: Vec<String> = figures
        .iter()
        .map(|value| format!("{value:>13.2}"))
        .collect();
    let verdict = figures.last().map(|last| target.verdict(*last));
    println!(
        "  {name:<50}{:>39}{}",
        cells.concat(),
        verdict.unwrap_or_default()
    );
}
