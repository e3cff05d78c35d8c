//! The report as Markdown: on a terminal, and in a file whose other parts are written by hand.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::{fs, io};

use super::Report;
use super::format::{metric, number};
use super::plot::plot;
use super::sections::{Section, sections};
use crate::rows::NS;
use crate::targets::Verdict;

/// The lines around the report in a file.
const BEGIN: &str = "<!-- versus: begin -->";
const END: &str = "<!-- versus: end -->";

/// Sections with a plot: their names begin with one of these.
const PLOTTED: [&str; 4] = ["pair/shared/uniform/1k", "held", "storm", "timers"];

/// All tables. `plot` may add a line above the table of a section.
pub(super) fn text(
    report: &Report,
    mut plot: impl FnMut(&Section<'_>) -> Result<String, Box<dyn Error>>,
) -> Result<String, Box<dyn Error>> {
    let run = &report.run;
    let facts = run.facts().map(|(label, value)| vec![label.into(), value]);
    let mut text = format!("```sh\n{}\n```\n\n", run.command);
    text += &table(&["", ""], &facts);
    text += "\nTimes are nanoseconds of one thread for one operation, if the column names no other unit. ";
    text += "The ratios in brackets are to `tenure`. Bars are logarithmic.\n";
    for section in sections(&report.rows) {
        let operations = section.columns.iter().map(|column| column.row.operation);
        let mut operations: Vec<&str> = operations.collect();
        operations.dedup();
        let operations = operations.join("; ");
        write!(
            text,
            "\n### {}\n\nMeasured: {operations}.\n\n",
            section.name
        )?;
        text += &plot(&section)?;
        let heads = section.columns.iter().map(|column| column.head.as_str());
        let heads: Vec<&str> = [""].into_iter().chain(heads).collect();
        text += &table(&heads, &section.lines());
    }
    if !report.targets.is_empty() {
        let heads = ["Target", "", "measured", "bound", "verdict"];
        let targets: Vec<_> = report.targets.iter().map(target).collect();
        write!(text, "\n### Targets\n\n{}", table(&heads, &targets))?;
    }
    Ok(text)
}

fn target(verdict: &Verdict) -> Vec<String> {
    let mut ratio = verdict.ratio.clone();
    if verdict.metric != NS {
        ratio = format!("{ratio}, {}", metric(verdict.metric));
    }
    let measured = number(verdict.value);
    vec![
        verdict.row.into(),
        ratio,
        measured,
        verdict.target.clone(),
        verdict.word().into(),
    ]
}

/// Writes the tables between the markers in that file, or at its end, and the plots into a directory.
pub(super) fn write(
    report: &Report,
    file: &Path,
    plots: Option<&Path>,
) -> Result<(), Box<dyn Error>> {
    let home = file.parent().filter(|home| !home.as_os_str().is_empty());
    let home = home.unwrap_or(Path::new("."));
    let plots = plots.map_or_else(|| home.join("plots"), Path::to_path_buf);
    fs::create_dir_all(&plots)?;
    let link = pathdiff::diff_paths(fs::canonicalize(&plots)?, fs::canonicalize(home)?);
    let link = link.ok_or("the plots are on another disk than the file")?;
    let new = text(report, |section| {
        if !PLOTTED.iter().any(|start| section.name.starts_with(start)) {
            return Ok(String::new());
        }
        let name = format!("{}.svg", section.name.replace(['/', ' '], "-"));
        fs::write(plots.join(&name), plot(section)?)?;
        Ok(format!(
            "![{}]({})\n\n",
            section.name,
            link.join(&name).display()
        ))
    })?;
    let old = match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        old => old?,
    };
    let marked = old
        .split_once(BEGIN)
        .and_then(|(before, rest)| Some((before, rest.split_once(END)?.1)));
    let (before, after) = marked.unwrap_or((&old, "\n"));
    fs::write(file, format!("{before}{BEGIN}\n\n{new}\n{END}{after}"))?;
    Ok(())
}

/// A table whose columns are aligned in the source too: the first to the left, the others to the right.
fn table(heads: &[&str], lines: &[Vec<String>]) -> String {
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
