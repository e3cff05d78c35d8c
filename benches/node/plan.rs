//! What to measure, and how a figure is printed beside its target.

use std::env;

/// The command line.
pub(crate) struct Plan {
    /// Everything runs once and small. The figures mean nothing.
    pub(crate) test: bool,
    only: String,
}

impl Plan {
    pub(crate) fn from_args() -> Self {
        let args: Vec<String> = env::args().skip(1).collect();
        let flag = |name: &str| args.iter().any(|arg| arg == name);
        let word = args.iter().find(|arg| !arg.starts_with('-'));
        Self {
            test: flag("--test") || !flag("--bench"),
            only: word.cloned().unwrap_or_default(),
        }
    }

    /// Whether the table of that name is to be measured.
    pub(crate) fn wants(&self, table: &str) -> bool {
        table.contains(&self.only)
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

/// Begins a table.
pub(crate) fn print_head(table: &str, columns: [&str; 3]) {
    let [first, second, third] = columns;
    println!("\n{table:<52}{first:>11}{second:>11}{third:>11}   target");
}

/// Prints a row. Its figures stand in the last columns, and the target is that of the last one.
pub(crate) fn print_row(name: &str, figures: &[f64], target: Target) {
    let cells: Vec<String> = figures
        .iter()
        .map(|value| format!("{value:>11.2}"))
        .collect();
    let verdict = figures.last().map(|last| target.verdict(*last));
    println!(
        "  {name:<50}{:>33}{}",
        cells.concat(),
        verdict.unwrap_or_default()
    );
}
