//! The output: figures beside their targets, as text or as lines of JSON.

use serde_json::{Map, json};

use crate::plan::{Plan, print_line};

/// The bound that the last figure of a row should keep.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// There is none.
    None,
    /// A lower bound.
    AtLeast(f64),
    /// An upper bound.
    AtMost(f64),
}

impl Target {
    fn verdict(self, figure: f64) -> Option<String> {
        let (sign, bound, is_met) = match self {
            Self::None => return None,
            Self::AtLeast(bound) => (">=", bound, figure >= bound),
            Self::AtMost(bound) => ("<=", bound, figure <= bound),
        };
        let verdict = if is_met { "met" } else { "MISSED" };
        Some(format!("{sign} {bound}: {verdict}"))
    }
}

/// A table. Its head is printed with the first row.
pub struct Table<'p> {
    plan: &'p Plan,
    name: String,
    columns: &'p [&'p str],
    has_head: bool,
}

impl<'p> Table<'p> {
    /// Prints nothing yet.
    pub fn new(plan: &'p Plan, name: &str, columns: &'p [&'p str]) -> Self {
        Self {
            plan,
            name: name.to_owned(),
            columns,
            has_head: false,
        }
    }

    /// Whether the row is to be measured. A word may be in its name or in that of the table.
    pub fn wants(&self, row: &str) -> bool {
        self.plan.wants(&format!("{}: {row}", self.name))
    }

    /// Prints a row. Its figures stand in the last columns.
    pub fn print(&mut self, row: &str, figures: &[f64], target: Target) {
        let last = figures.last().filter(|_| self.plan.has_targets);
        let verdict = last.and_then(|last| target.verdict(*last));
        if self.plan.json {
            let named = self.columns.iter().rev().zip(figures.iter().rev());
            let named = named.map(|(column, figure)| ((*column).to_owned(), json!(figure)));
            let figures: Map<_, _> = named.collect();
            let mut line = json!({"table": self.name, "row": row, "figures": figures});
            if let Some(verdict) = verdict {
                line["target"] = verdict.into();
            }
            return print_line(line);
        }
        let cells = cells(figures.iter().map(|figure| format!("{figure:.2}")));
        let width = (CELL * self.columns.len()).max(3 * CELL);
        self.print_text(
            row,
            &format!("{cells:>width$}   {}", verdict.unwrap_or_default()),
        );
    }

    /// Prints the reason for a row without figures.
    pub fn skip(&mut self, row: &str, reason: &str) {
        if self.plan.json {
            return print_line(json!({"table": self.name, "row": row, "skipped": reason}));
        }
        self.print_text(row, &format!("skipped: {reason}"));
    }

    fn print_text(&mut self, row: &str, rest: &str) {
        if !self.has_head {
            self.has_head = true;
            let (heads, width) = (cells(self.columns.iter()), 3 * CELL);
            let target = if self.plan.has_targets {
                "   target"
            } else {
                ""
            };
            print_line(format!("\n{:<52}{heads:>width$}{target}", self.name));
        }
        print_line(format!("  {row:<50}{rest}").trim_end());
    }
}

/// The width of a column.
const CELL: usize = 14;

fn cells(texts: impl Iterator<Item: std::fmt::Display>) -> String {
    let cells: Vec<_> = texts.map(|text| format!("{text:>CELL$}")).collect();
    cells.concat()
}
