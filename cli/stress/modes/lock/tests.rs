use clap::Parser;
use tenure::LockManager;

use super::*;
use crate::stress::args::Args;
use crate::stress::holding::Setup;
use crate::stress::tally::Counts;
use crate::stress::{args, resource};

#[derive(Parser)]
struct Options {
    #[command(flatten)]
    args: Args,
}

const TTL: Duration = Duration::from_secs(60);

fn state() -> SharedState {
    let Options { args } = Options::parse_from(["stress", "--keys", "1", "--threads", "1"]);
    let numbers = resource::make(args::Kind::Memory, false, 1).expect("in memory");
    let checked = numbers.into_iter().map(KeyCheck::new).collect();
    SharedState::new(Setup::new(LockManager::new(), checked, TTL), &args, None)
}

/// Has an exclusive lock of key 0 looked after, while `disturb` does what no manager or owner may, and returns what
/// was counted.
fn counted(disturb: impl FnOnce(&mut Lock<'_>, &LockManager, &mut Tally)) -> Counts {
    let state = state();
    let manager = &state.setup.manager;
    let mut tally = Tally::new();
    let asked = Asked::new(&state, 0);
    let mut transaction = manager.transaction(7, TTL);
    let token = transaction.try_lock(0_u32, Mode::Exclusive);
    let token = token.expect("free");
    let place = (&state, 0, OwnerId(7));
    let mut lock = Lock::new(place, (Mode::Exclusive, token), asked, TTL, &mut tally);
    lock.read(&mut tally);
    assert!(lock.confirm(&mut tally));
    assert_eq!(tally.violations(), 0);
    disturb(&mut lock, manager, &mut tally);
    lock.write(&mut tally);
    lock.confirm(&mut tally);
    tally.counts
}

#[test]
fn a_lock_that_keeps_its_promises_violates_nothing() {
    let counts = counted(|_, _, _| ());
    assert_eq!((counts.accepted_writes, counts.rejected_writes), (1, 0));
    assert_eq!(counts.exclusion_violations + counts.early_expiries, 0);
}

#[test]
fn a_lock_that_is_over_too_early_is_seen() {
    let counts = counted(|_, manager, _| {
        manager.revoke(0_u32).expect("it is held");
    });
    assert_eq!(counts.early_expiries, 1);
}

#[test]
fn a_writer_beside_a_live_lock_is_seen() {
    let counts = counted(|lock, _, _| {
        let later = FencingToken::new(lock.token.get() + 1).expect("above zero");
        lock.check().write(later, 9).expect("it is the latest");
    });
    assert_eq!((counts.accepted_writes, counts.rejected_writes), (0, 1));
    assert_eq!(counts.exclusion_violations, 1);
}

#[test]
fn a_lock_in_another_mode_is_seen() {
    let counts = counted(|lock, _, _| lock.mode = Mode::Shared);
    assert_eq!(counts.unexpected_errors, 1);
}

#[test]
fn a_lock_that_outlives_its_transaction_is_seen() {
    let counts = counted(|lock, _, tally| lock.is_gone(tally));
    assert_eq!(counts.ghosts, 1);
}

#[test]
fn a_token_that_does_not_rise_is_seen() {
    let counts = counted(|lock, _, tally| {
        let asked = Asked::new(lock.state, 0);
        let place = (lock.state, 0, OwnerId(8));
        Lock::new(place, (Mode::Exclusive, lock.token), asked, TTL, tally);
    });
    assert_eq!(counts.token_regressions, 1);
}
