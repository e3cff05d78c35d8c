use clap::Parser;

use super::*;

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: Args,
}

fn report(ledger: Ledger) -> Report {
    let line = Line::parse_from(["crash"]);
    Report::new(&line.args, 1, ledger, Duration::from_secs(1))
}

#[test]
fn a_regression_an_error_or_no_grant_at_all_fails_the_run() {
    let granted = || {
        let mut ledger = Ledger::default();
        (ledger.grants, ledger.crowd) = (1, 1);
        ledger
    };
    assert!(report(granted()).passed);
    let mut ledger = granted();
    ledger.token_regressions = 1;
    assert!(!report(ledger).passed);
    let mut ledger = granted();
    ledger.unexpected_errors = 1;
    assert!(!report(ledger).passed);
    let mut ledger = granted();
    ledger.unbegun_lives = 1;
    assert!(!report(ledger).passed);
    let mut ledger = granted();
    ledger.crowd = 0;
    assert!(!report(ledger).passed);
    assert!(!report(Ledger::default()).passed);
}

#[test]
fn figures_are_of_all_lives() {
    let mut ledger = Ledger::default();
    ledger.lives = 4;
    ledger.grants = 9;
    ledger.skipped = vec![10, 20, 60];
    ledger.first_grants = [5, 1, 3].map(Duration::from_millis).to_vec();
    let report = report(ledger);
    assert_eq!(report.restarts, 3);
    assert_eq!(report.tokens_skipped_max, 60);
    assert!((report.tokens_skipped_mean - 30.0).abs() < f64::EPSILON);
    assert!((report.first_grant_ms_median - 3.0).abs() < f64::EPSILON);
    assert!((report.first_grant_ms_max - 5.0).abs() < f64::EPSILON);
}
