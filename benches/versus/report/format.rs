//! Formatting of numbers, names and tables.

/// In the place of a number that is missing.
pub(super) const NONE: &str = "–";

/// A number with three significant digits, and separators between thousands.
pub(super) fn number(value: f64) -> String {
    if !value.is_finite() {
        return NONE.into();
    }
    if value == 0.0 {
        return "0".into();
    }
    // Rounded first, because rounding may carry to the next power of ten.
    let rounded: f64 = format!("{value:.2e}").parse().unwrap_or(value);
    let magnitude = rounded.abs().log10().floor() as i32;
    let decimals = usize::try_from(2 - magnitude).unwrap_or(0);
    let text = format!("{rounded:.decimals$}");
    let whole = text.find('.').unwrap_or(text.len());
    let mut separated = String::new();
    for (at, character) in text.char_indices() {
        let left = whole.saturating_sub(at);
        if left > 0 && left % 3 == 0 && separated.ends_with(|last: char| last.is_ascii_digit()) {
            separated.push(',');
        }
        separated.push(character);
    }
    separated
}

/// How many times.
pub(super) fn times(ratio: f64) -> String {
    format!("{}×", number(ratio))
}

/// A metric's name for readers.
pub(super) fn metric(name: &str) -> String {
    match name.strip_suffix("_percent") {
        Some(share) => format!("{}, %", share.replace('_', " ")),
        None => name.replace('_', " "),
    }
}

/// A table whose columns are aligned in the source too: the first to the left, the others to the
/// right.
pub(super) fn table(heads: &[&str], lines: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = lines.iter().map(|line| line[column].chars().count());
        cells.chain([heads[column].chars().count(), 3]).max()
    };
    let widths: Vec<usize> = (0..heads.len()).filter_map(width).collect();
    let rule = |column: usize| "-".repeat(widths[column] - 1) + if column == 0 { "-" } else { ":" };
    let heads = heads.iter().map(|head| (*head).to_owned()).collect();
    let rules = (0..widths.len()).map(rule).collect();
    let line = |line: &Vec<String>| {
        let cells = line.iter().zip(&widths).enumerate();
        let cells = cells.map(|(column, (cell, width))| match column {
            0 => format!("{cell:<width$}"),
            _ => format!("{cell:>width$}"),
        });
        format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
    };
    let all = [&heads, &rules].into_iter().chain(lines);
    all.map(line).collect()
}
