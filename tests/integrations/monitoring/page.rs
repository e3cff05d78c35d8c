//! `docs/operators/monitoring.md` has the names that the code has.

use std::collections::{BTreeMap, BTreeSet};

use tenure::node::{Node, Routing};

use super::observer::Observer;

const PAGE: &str = include_str!("../../../docs/operators/monitoring.md");

/// The text from one heading to another.
fn section(from: &str, to: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(from).expect("the page has that heading");
    rest.split_once(to).expect("the page has that heading").0
}

/// The cells of each row that begins with a name.
fn rows(text: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = text.lines().filter(|line| line.starts_with("| `"));
    rows.map(|row| row.split('|').skip(1).map(str::trim).collect())
}

/// The parts of a text between two such marks.
fn quoted(text: &str, mark: char) -> Vec<String> {
    let parts = text.split(mark).skip(1).step_by(2);
    parts.map(str::to_owned).collect()
}

/// The level and the fields of each event, by its message.
pub(super) fn events() -> BTreeMap<String, (String, Vec<String>)> {
    let event = |row: Vec<&str>| {
        let message = quoted(row[0], '`').remove(0);
        (message, (row[1].to_owned(), quoted(row[2], '`')))
    };
    rows(section("## Events", "## Costs")).map(event).collect()
}

/// Each metric that the alerts under a heading use, with each label and value that they name.
pub(super) fn alerted(heading: &str, count: usize) -> BTreeSet<(&'static str, Option<String>)> {
    let rules = section(heading, "```\n");
    assert_eq!(rules.matches("- alert: ").count(), count);
    let mut alerted = BTreeSet::new();
    for (at, _) in rules.match_indices("tenure_") {
        let rest = &rules[at..];
        let end = rest.find(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
        let (name, rest) = rest.split_at(end.unwrap());
        alerted.insert((name, None));
        if let Some(selector) = rest.strip_prefix('{') {
            let (label, _) = selector.split_once(['=', '!']).unwrap();
            for value in quoted(selector, '"')[0].split('|') {
                alerted.insert((name, Some(format!("{label}=\"{value}\""))));
            }
        }
    }
    alerted
}

/// The type of each series of a node.
pub(super) fn series() -> BTreeMap<String, &'static str> {
    let mut series = BTreeMap::new();
    for row in rows(section("## Metrics", "### Each manager")) {
        let name = quoted(row[0], '`').remove(0);
        match &quoted(row[2], '`')[..] {
            [] => _ = series.insert(name, row[1]),
            [label, values @ ..] => {
                for value in values {
                    series.insert(format!("{name} {label}={value}"), row[1]);
                }
            }
        }
    }
    series
}

#[test]
fn the_page_lists_each_series_of_a_node_with_its_type() {
    let observer = Observer::new("page");
    let build = |label: &str| Node::builder("bank", Routing::Ranges).label(label).build();
    observer.build(build).unwrap();
    let mut listed = series();
    listed.retain(|name, _| cfg!(feature = "network") || !name.starts_with("tenure_network_"));
    listed.retain(|name, _| !name.starts_with("tenure_group_"));
    assert_eq!(observer.series(), listed);
}

#[test]
fn the_page_lists_each_metric_of_a_manager() {
    let listed = rows(section("### Each manager", "## Events"));
    let listed: BTreeSet<_> = listed.map(|row| quoted(row[0], '`').remove(0)).collect();
    let mut names = quoted(include_str!("../../../src/engine/report.rs"), '"');
    names.retain(|name| name.starts_with("tenure_"));
    assert_eq!(listed, names.into_iter().collect());
}

#[test]
fn the_page_lists_each_event_with_its_level_and_fields() {
    let source = include_str!("../../../src/node/telemetry/events.rs");
    let (_, table) = source.split_once("\nevents! {").unwrap();
    let (table, _) = table.split_once("\n}").unwrap();
    let mut defined = BTreeMap::new();
    for line in table.lines().filter(|line| line.contains('{')) {
        let words: Vec<_> = line.split_whitespace().collect();
        let fields = words.iter().filter_map(|word| word.strip_suffix(':'));
        let row = (words[1].to_lowercase(), fields.map(str::to_owned).collect());
        defined.insert(quoted(line, '"').remove(0), row);
    }
    assert_eq!(events(), defined);
}

#[test]
fn the_name_of_each_counter_and_of_no_other_metric_ends_in_total() {
    for row in rows(section("## Metrics", "## Events")) {
        assert_eq!(row[0].ends_with("_total`"), row[1] == "counter", "{row:?}");
    }
}
