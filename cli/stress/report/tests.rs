use super::super::tally::Violation;
use super::*;

fn passed(unfenced: bool, tally: Tally, measured: &Measured) -> bool {
    passed_in(None, unfenced, tally, measured)
}

fn passed_in(mode: Option<Scenario>, unfenced: bool, tally: Tally, measured: &Measured) -> bool {
    let args = Args {
        server: None,
        shards: None,
        mode,
        asynchronous: false,
        threads: 1,
        soak: false,
        plot: None,
        spike: false,
        introspection: false,
        keys: Some(1),
        seconds: Some(1),
        seed: None,
        ttl: Duration::from_millis(1),
        pause: None,
        resource: Kind::Memory,
        unfenced,
        json: true,
    };
    Report::new(&args, tally, measured).passed
}

fn one_lease() -> Tally {
    let mut tally = Tally::new();
    (tally.counts.grants, tally.counts.releases) = (1, 1);
    tally
}

fn of_one_lease() -> Measured {
    Measured {
        granted: 1,
        ..Measured::default()
    }
}

#[test]
fn lost_writes_fail_a_fenced_run_and_are_what_an_unfenced_one_is_for() {
    let mut measured = of_one_lease();
    assert!(passed(false, one_lease(), &measured));
    assert!(!passed(true, one_lease(), &measured));
    measured.lost_writes = 1;
    assert!(!passed(false, one_lease(), &measured));
    assert!(passed(true, one_lease(), &measured));
}

#[test]
fn every_violation_fails_the_run() {
    for violation in [
        Violation::Exclusion,
        Violation::TokenRegression,
        Violation::EarlyExpiry,
        Violation::Resurrection,
        Violation::FifoInversion,
        Violation::LostWakeup,
        Violation::ExtraWake,
        Violation::Ghost,
        Violation::Phantom,
        Violation::UnexpectedError,
    ] {
        let mut tally = one_lease();
        tally.violate(violation, String::new);
        assert!(!passed(false, tally, &of_one_lease()), "{violation:?}");
    }
}

#[test]
fn a_lease_that_leaked_or_ended_unseen_fails_the_run() {
    let leaked = Measured {
        leaked_leases: 1,
        ..of_one_lease()
    };
    assert!(!passed(false, one_lease(), &leaked));
    let mut tally = one_lease();
    tally.counts.releases = 0;
    assert!(!passed(false, tally, &of_one_lease()));
}

#[test]
fn a_grant_that_no_worker_saw_fails_the_run() {
    let (mut tally, mut measured) = (one_lease(), of_one_lease());
    measured.granted += 1;
    measured.expiries += 1;
    assert!(!passed(false, tally, &measured));
    tally = one_lease();
    tally.counts.unseen = 1;
    assert!(passed(false, tally, &measured));
}

#[test]
fn a_run_without_a_grant_shows_nothing() {
    assert!(!passed(false, Tally::new(), &Measured::default()));
}

#[test]
fn transactions_without_a_commit_show_nothing() {
    let mode = Some(Scenario::Transactions);
    assert!(!passed_in(mode, false, one_lease(), &of_one_lease()));
    let mut tally = one_lease();
    tally.counts.commits = 1;
    assert!(passed_in(mode, false, tally, &of_one_lease()));
}

#[test]
fn late_expiry_fails_the_run() {
    let mut measured = of_one_lease();
    measured.late = Some(Late {
        expiry: Duration::from_millis(6),
        timers: Duration::ZERO,
    });
    assert!(!passed(false, one_lease(), &measured));
}
