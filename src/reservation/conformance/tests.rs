//! Backends that break one promise each, which the checks have to notice; and backends that keep
//! them all.

mod shard;

use std::mem;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use self::shard::{Fault, SLACK, Shard, TERM, held};
use super::*;
use crate::reservation::{Block, Memory};

fn outcome(kind: Options, fault: Fault) -> Result<(), Failure> {
    let kind = kind.rounds(6).slack(SLACK);
    let shard = Shard::new(kind.clone(), fault);
    run(&kind, || shard.open())
}

/// The outcome of that check alone, if it is one that waits for terms.
fn outcome_of(check: &str, kind: Options, fault: Fault) -> Option<Result<(), Failure>> {
    let kind = kind.rounds(6).slack(SLACK);
    let shard = Shard::new(kind.clone(), fault);
    let check = match check {
        "a_contender_is_handed_nothing" => a_contender_is_handed_nothing,
        "patience_is_kept_to" => patience_is_kept_to,
        "authority_passes_on_after_resigning" => authority_passes_on_after_resigning,
        "a_kept_authority_stays" => a_kept_authority_stays,
        "authority_passes_on_after_its_term" => authority_passes_on_after_its_term,
        "after_a_loss_nothing_is_handed_out" => after_a_loss_nothing_is_handed_out,
        _ => return None,
    };
    Some(check(&kind, || shard.open()))
}

/// It depends on the moment which check is the first to notice.
const ANY: &str = "";

/// How often a machine that stands still for a term may keep the check from noticing.
const TRIES: usize = 5;

/// The check that notices it, on a shard of that kind.
#[track_caller]
fn assert_noticed(kind: &Options, fault: Fault, check: &str, words: &str) {
    let mut outcomes = vec![];
    while outcomes.len() < TRIES {
        let mut outcome = outcome(kind.clone(), fault);
        // A term that ends while its client is descheduled may show the fault to an earlier check.
        if outcome.as_ref().is_err_and(|other| other.check() != check) {
            outcome = outcome_of(check, kind.clone(), fault).unwrap_or(outcome);
        }
        if is_noticed(&outcome, check, words) {
            return;
        }
        outcomes.push(outcome);
    }
    panic!("{fault:?}: {outcomes:?}");
}

fn is_noticed(outcome: &Result<(), Failure>, check: &str, words: &str) -> bool {
    let as_expected = |failure: &Failure| {
        (check == ANY || failure.check() == check) && failure.to_string().contains(words)
    };
    outcome.as_ref().is_err_and(as_expected)
}

/// Faults, each with words from the message of its failure.
type Faults<'a> = &'a [(Fault, &'a str)];

/// Each check must notice its faults. In a thread each, since most of them wait.
fn assert_each_noticed(kind: &Options, checks: &[(&str, Faults<'_>)]) {
    thread::scope(|scope| {
        for (check, faults) in checks {
            for (fault, words) in *faults {
                scope.spawn(|| assert_noticed(kind, *fault, check, words));
            }
        }
    });
}

#[test]
fn backends_that_keep_their_promises_pass() {
    for kind in [Options::shared(), Options::one_at_a_time()] {
        let outcome = outcome(kind.clone(), Fault::None);
        assert_eq!(outcome, Ok(()), "{kind:?}");
    }
    // A check says so if the term is too short for the machine.
    let terms = [TERM, 4 * TERM, 16 * TERM].into_iter();
    let mut outcomes = terms.map(|term| outcome(Options::elected(term), Fault::None));
    let conclusive = outcomes.find(|outcome| !is_noticed(outcome, ANY, "inconclusive"));
    assert_eq!(conclusive, Some(Ok(())));
}

#[test]
fn a_failure_reads_the_same_when_a_test_ends_with_it() {
    let failure = outcome(Options::shared(), Fault::OneTooFew).expect_err("not noticed");
    let printed = format!("{failure:?}");
    assert_eq!(printed, failure.to_string());
    assert!(printed.contains(failure.check()), "{printed}");
}

/// The outcome for a shard of that kind that is held forever.
fn held_for_ever(options: &Options) -> Result<(), Failure> {
    blocks_of_many_clients_never_overlap(options, || Err::<Memory, _>(held()))
}

#[test]
fn a_shard_that_no_client_ever_gets_is_noticed_if_one_was_to_get_it() {
    let options = Options::one_at_a_time().rounds(1).threads(2);
    let failure = held_for_ever(&options).expect_err("not noticed");
    assert!(failure.to_string().contains("ever got"), "{failure}");
    assert_eq!(held_for_ever(&options.clone().rounds(0)), Ok(()));
    assert_eq!(held_for_ever(&options.threads(0)), Ok(()));
}

/// Has another holder at the first campaigns, if there are any, and none afterwards.
struct Late {
    campaigns: usize,
}

impl Reservation for Late {
    fn campaign(&mut self, _: Duration) -> Result<(), ReservationError> {
        if self.campaigns > 0 {
            self.campaigns -= 1;
            return Err(held());
        }
        Ok(())
    }

    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        Ok(Some(TERM))
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        static MARK: AtomicU64 = AtomicU64::new(0);
        Block::after(MARK.fetch_add(tokens.get(), Ordering::SeqCst), tokens)
    }
}

#[test]
fn a_client_waits_for_its_turn_for_a_while() {
    let options = Options::elected(TERM).rounds(1).threads(1);
    let outcome =
        |campaigns| blocks_of_many_clients_never_overlap(&options, || Ok(Late { campaigns }));
    assert_eq!(outcome(3), Ok(()));
    let failure = outcome(usize::MAX).expect_err("not noticed");
    assert!(failure.to_string().contains("ever got"), "{failure}");
}

#[test]
fn without_real_time_no_elected_client_crashes() {
    let kind = Options::elected(TERM).slack(SLACK).real_time(false);
    let shard = Shard::new(kind.clone(), Fault::NeverEnds);
    let outcome = blocks_rise_through_crashes(&kind, || shard.open());
    assert_eq!(outcome, Ok(()));
}

/// Reports the loss of an authority for which it has returned no term.
struct Loses;

impl Reservation for Loses {
    fn reserve(&mut self, _: NonZeroU64) -> Result<Block, ReservationError> {
        Err(ReservationError::Lost)
    }
}

#[test]
fn a_loss_without_a_term_is_noticed() {
    let options = Options::shared().rounds(1);
    let failure = run(&options, || Ok(Loses)).expect_err("not noticed");
    assert!(failure.to_string().contains("not to be had"), "{failure}");
}

/// Stalls for a term before its first block, as a busy machine may.
struct Stalls<R> {
    client: R,
    stood: bool,
}

impl<R: Reservation> Reservation for Stalls<R> {
    fn campaign(&mut self, timeout: Duration) -> Result<(), ReservationError> {
        self.client.campaign(timeout)
    }

    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        self.client.keep_alive()
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        if !mem::replace(&mut self.stood, true) {
            thread::sleep(TERM);
        }
        self.client.reserve(tokens)
    }

    fn resign(&mut self) {
        self.client.resign();
    }
}

#[test]
fn a_term_that_ends_while_the_machine_stands_still_is_no_failure() {
    let kind = Options::elected(TERM).slack(SLACK);
    let shard = Shard::new(kind.clone(), Fault::None);
    let outcome = blocks_are_as_asked_for(&kind, || {
        let client = shard.open()?;
        let stood = false;
        Ok(Stalls { client, stood })
    });
    assert_eq!(outcome, Ok(()));
}

#[test]
fn wrong_blocks_are_noticed() {
    let single: Faults<'_> = &[
        (Fault::OneTooFew, "asked for"),
        (Fault::OneTooMany, "asked for"),
        (Fault::FirstTokenTwice, "above"),
        (Fault::RunsOutEarly, "not to be had"),
    ];
    let crashes: Faults<'_> = &[
        (Fault::BeginsAnewWhenOpened, "above"),
        (Fault::ForgetsWhatACrashedClientTook, "above"),
    ];
    let overlaps: Faults<'_> = &[
        (Fault::HandsOutOfAPrivateStock, "above"),
        (Fault::ReadsAndWritesInTwoSteps, ""),
    ];
    let checks = [
        ("blocks_are_as_asked_for", single),
        ("blocks_rise_through_crashes", crashes),
        ("blocks_of_many_clients_never_overlap", overlaps),
    ];
    assert_each_noticed(&Options::shared(), &checks);
}

#[test]
fn a_wrong_end_of_the_tokens_is_noticed() {
    let faults = [
        (Fault::BeginsAnewAtTheEnd, "asked for"),
        (Fault::GoesPastTheEnd, "asked for"),
        (Fault::HandsOutWhatIsLeft, "asked for"),
        (Fault::SpendsAllOnAFailedTry, "not to be had"),
        (Fault::UnavailableAtTheEnd, "more than there are"),
    ];
    assert_each_noticed(
        &Options::shared(),
        &[("the_last_token_is_the_end", &faults)],
    );
}

#[test]
fn a_shard_that_opens_twice_or_is_held_by_nobody_is_noticed() {
    let faults: Faults<'_> = &[(Fault::OpensTwice, ""), (Fault::HeldByNobody, "")];
    let checks = [("a_second_client_is_refused", faults)];
    assert_each_noticed(&Options::one_at_a_time(), &checks);
}

#[test]
fn a_lost_campaign_or_a_term_without_authority_is_noticed() {
    let faults = [
        (Fault::LosesCampaigns, "won"),
        (Fault::SaysATerm, "no terms"),
    ];
    assert_each_noticed(&Options::shared(), &[("blocks_are_as_asked_for", &faults)]);
}

#[test]
fn a_wrong_term_is_noticed() {
    let lengths: Faults<'_> = &[
        (Fault::LongerThanItSaid, "at the most"),
        (Fault::ForEver, "for ever"),
        (Fault::NoTimeAtAll, "more than nothing"),
    ];
    let endless: Faults<'_> = &[(Fault::NeverEnds, "could not be won")];
    let checks = [
        ("blocks_are_as_asked_for", lengths),
        (ANY, &[(Fault::SaysLostTooEarly, "before the end")]),
        ("a_kept_authority_stays", &[(Fault::DoesNotExtend, "")]),
        ("blocks_rise_through_crashes", endless),
    ];
    assert_each_noticed(&Options::elected(TERM), &checks);
}

#[test]
fn a_wrong_authority_is_noticed() {
    let resigning: Faults<'_> = &[
        (Fault::ServesTheResigned, ""),
        (Fault::ReservesForTheResigned, "while another had authority"),
        (Fault::IgnoresResigning, "before its term"),
    ];
    let two_winners: Faults<'_> = &[
        (Fault::LiesAboutItsTerm, "two clients have authority"),
        (Fault::LetsEverybodyWin, ""),
    ];
    let too_short: Faults<'_> = &[(Fault::ExtendsByHalf, "two clients have authority")];
    let contenders: Faults<'_> = &[
        (Fault::LetsContendersResign, ""),
        (Fault::ServesContenders, ""),
    ];
    let timeouts: Faults<'_> = &[
        (Fault::UnavailableWhenHeld, "`Held`"),
        (Fault::WaitsTooLong, "took"),
    ];
    let losses: Faults<'_> = &[
        (Fault::ServesTheLost, ""),
        (Fault::ServesTheLostWhenFree, ""),
        (Fault::KeepsTheLostAlive, ""),
        (Fault::RefusesTheLostForEver, "could not be won"),
        (Fault::UnavailableAfterALoss, "`Lost`"),
    ];
    let checks = [
        ("authority_passes_on_after_resigning", resigning),
        (ANY, two_winners),
        ("authority_passes_on_after_its_term", too_short),
        ("a_contender_is_handed_nothing", contenders),
        ("patience_is_kept_to", timeouts),
        ("after_a_loss_nothing_is_handed_out", losses),
    ];
    assert_each_noticed(&Options::elected(TERM), &checks);
}
