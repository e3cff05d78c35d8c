//! Which numbers stand side by side: in a table, and in a plot.

use tenure_harness::measure::{DISTURBED, NS, PER_US, SUCCEEDED};
use tenure_harness::real::Ratios;
use tenure_harness::turns::Kind;

use super::format::{NONE, metric, number, times};
use crate::rows::{Entry, Row};

/// Some columns, and the contenders that have a number in one of them.
#[derive(Debug)]
pub(super) struct Section<'r> {
    pub(super) name: String,
    pub(super) columns: Vec<Column<'r>>,
}

/// One number of every contender.
#[derive(Clone, Debug)]
pub(super) struct Column<'r> {
    pub(super) head: String,
    pub(super) row: &'r Row,
    metric: &'static str,
}

/// All rows: those with the same parent and no other metric than the time together, the others
/// alone, with a column for each metric.
pub(super) fn sections(rows: &[Row]) -> Vec<Section<'_>> {
    let mut sections: Vec<Section<'_>> = vec![];
    for row in rows {
        let column = |head: String, metric| Column { head, row, metric };
        let metrics = metrics(row);
        if metrics != [NS] {
            sections.push(Section {
                name: row.name.clone(),
                columns: metrics
                    .into_iter()
                    .map(|name| column(metric(name), name))
                    .collect(),
            });
            continue;
        }
        let (parent, name) = row.name.rsplit_once('/').unwrap_or(("", &row.name));
        let column = column(name.to_owned(), NS);
        match sections.iter_mut().find(|section| section.name == parent) {
            Some(section) => section.columns.push(column),
            None => sections.push(Section {
                name: parent.to_owned(),
                columns: vec![column],
            }),
        }
    }
    sections
}

/// The metrics of a row, in its order. Where the time was measured, rates and disturbances are only
/// in the JSON.
fn metrics(row: &Row) -> Vec<&'static str> {
    let timed = row.of_metric(NS).next().is_some();
    let mut metrics = vec![];
    for entry in &row.entries {
        let beside = timed && [PER_US, SUCCEEDED, DISTURBED].contains(&entry.metric);
        if !beside && !metrics.contains(&entry.metric) {
            metrics.push(entry.metric);
        }
    }
    metrics
}

impl Column<'_> {
    fn find(&self, contender: &str) -> Option<&Entry> {
        let mut entries = self.row.of_metric(self.metric);
        entries.find(|entry| entry.contender == contender)
    }
}

impl Section<'_> {
    /// Floors first, then the others by their mean ratio to the crate.
    fn contenders(&self) -> Vec<(&'static str, Kind)> {
        let mut ranked: Vec<(&Entry, Vec<f64>)> = vec![];
        for column in &self.columns {
            for entry in column.row.of_metric(column.metric) {
                let ratio = entry.to_tenure.unwrap_or(entry.median).ln();
                match ranked
                    .iter_mut()
                    .find(|(known, _)| known.contender == entry.contender)
                {
                    // A larger rate is a better one: only the first metric counts.
                    Some((known, ratios)) if known.metric == entry.metric => ratios.push(ratio),
                    Some(_) => {}
                    None => ranked.push((entry, vec![ratio])),
                }
            }
        }
        let mean = |ratios: &[f64]| ratios.iter().sum::<f64>() / ratios.len() as f64;
        ranked.sort_by(|(a, its), (b, others)| {
            let floors_first = (a.kind != Kind::Floor).cmp(&(b.kind != Kind::Floor));
            floors_first.then(mean(its).total_cmp(&mean(others)))
        });
        let names = ranked
            .iter()
            .map(|(entry, _)| (entry.contender, entry.kind));
        names.collect()
    }

    /// For each column, the ratios of the contenders to the crate.
    pub(super) fn ratios(&self) -> Vec<Ratios> {
        let contenders = self.contenders();
        let panel = |column: &Column<'_>| {
            let bar = |(name, _): &(&str, Kind)| {
                let ratio = column.find(name)?.to_tenure?;
                ratio.is_finite().then(|| ((*name).to_owned(), ratio))
            };
            (
                column.head.clone(),
                contenders.iter().filter_map(bar).collect(),
            )
        };
        self.columns.iter().map(panel).collect()
    }

    /// A line for each contender: its name, and its numbers with their ratios to the crate's.
    pub(super) fn lines(&self) -> Vec<Vec<String>> {
        let line = |(name, kind): (&str, Kind)| {
            let cells = self.columns.iter().map(|column| match column.find(name) {
                None => NONE.into(),
                Some(entry) if kind == Kind::Tenure => format!("**{}**", number(entry.median)),
                Some(entry) => match entry.to_tenure {
                    Some(ratio) if ratio.is_finite() => {
                        format!("{} ({})", number(entry.median), times(ratio))
                    }
                    _ => number(entry.median),
                },
            });
            let name = if kind == Kind::Tenure {
                format!("**{name}**")
            } else {
                name.to_owned()
            };
            [name].into_iter().chain(cells).collect()
        };
        self.contenders().into_iter().map(line).collect()
    }
}
