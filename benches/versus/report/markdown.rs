//! The report as Markdown: on a terminal, and in a file whose other parts are written by hand.

use std::error::Error;
use std::fmt::Write;
use std::path::Path;
use std::{fs, io};

use tenure_harness::plot;

use super::format::table;
use super::machine::Run;
use super::sections::{Section, sections};
use crate::rows::Row;

/// The lines around the report in a file.
const BEGIN: &str = "<!-- versus: begin -->";
const END: &str = "<!-- versus: end -->";

/// Sections with a plot: their names begin with one of these.
const PLOTTED: [&str; 3] = ["pair/shared/uniform/1k", "held", "storm"];

/// All tables. `plot` may add a line above the table of a section.
pub(super) fn text(
    run: &Run,
    rows: &[Row],
    mut plot: impl FnMut(&Section<'_>) -> Result<String, Box<dyn Error>>,
) -> Result<String, Box<dyn Error>> {
    let mut text = run.markdown();
    text += "\nTimes are nanoseconds of one thread for one operation, if the column names no other unit. ";
    text += "The ratios in brackets are to `tenure`.\n";
    for section in sections(rows) {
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
    Ok(text)
}

/// Writes the tables between the markers in that file, or at its end, and the plots into a
/// directory.
pub(super) fn write(
    run: &Run,
    rows: &[Row],
    file: &Path,
    plots: Option<&Path>,
) -> Result<(), Box<dyn Error>> {
    let home = file.parent().filter(|home| !home.as_os_str().is_empty());
    let home = home.unwrap_or(Path::new("."));
    let plots = plots.map_or_else(|| home.join("plots"), Path::to_path_buf);
    fs::create_dir_all(&plots)?;
    let link = pathdiff::diff_paths(fs::canonicalize(&plots)?, fs::canonicalize(home)?);
    let link = link.ok_or("the plots are on another disk than the file")?;
    let new = text(run, rows, |section| {
        if !PLOTTED.iter().any(|start| section.name.starts_with(start)) {
            return Ok(String::new());
        }
        let name = format!("{}.svg", section.name.replace(['/', ' '], "-"));
        let axis = "its number over that of tenure";
        plot::write(&plots.join(&name), axis, &section.ratios())?;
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
