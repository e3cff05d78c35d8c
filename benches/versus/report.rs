//! The results of a run: as Markdown, or as JSON.

mod format;
mod machine;
mod markdown;
mod sections;

use std::error::Error;
use std::path::Path;

use serde::Serialize;

use crate::options::Options;
use crate::rows::Row;
use machine::Run;

/// A whole run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    run: Run,
    rows: Vec<Row>,
}

impl Report {
    /// The report on these rows, of this machine and now.
    pub(crate) fn new(rows: Vec<Row>) -> Self {
        Self {
            run: Run::this(),
            rows,
        }
    }

    /// Prints it, and writes the file that is asked for.
    pub(crate) fn publish(&self, options: &Options) -> Result<(), Box<dyn Error>> {
        if options.json {
            println!("{}", serde_json::to_string_pretty(self)?);
        } else {
            println!(
                "{}",
                markdown::text(&self.run, &self.rows, |_| Ok(String::new()))?
            );
        }
        // A test writes the file too, to see that it can.
        let test = options
            .test
            .then(|| Path::new(env!("CARGO_TARGET_TMPDIR")).join("versus.md"));
        if let Some(file) = options.markdown.clone().or(test) {
            markdown::write(&self.run, &self.rows, &file, options.plots.as_deref())?;
            eprintln!("The tables are in {}", file.display());
        }
        Ok(())
    }
}
