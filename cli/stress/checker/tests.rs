//! Bad histories of each kind, beside the good ones that they resemble.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::*;

const TTL: Duration = Duration::from_secs(600);
const X: Mode = Mode::Exclusive;

/// A manager's clock that moves only by `pass`. It lags so much that real time proves nothing.
#[derive(Debug, Default)]
struct Manual(AtomicU64);

impl Clock for Manual {
    fn now(&self) -> Option<Timestamp> {
        Some(Timestamp::from_nanos(self.0.load(Relaxed)))
    }

    fn lag(&self, _: Option<Timestamp>, _: Instant) -> Duration {
        TTL
    }
}

/// The time of a server or of nodes. No TTL passes during a test.
#[derive(Debug)]
struct Real;

impl Clock for Real {}

/// One key, whose subject says whatever a test wants.
struct History {
    key: &'static CheckedKey,
    clock: &'static dyn Clock,
    manual: &'static Manual,
    tally: Tally,
}

impl History {
    fn new() -> Self {
        let manual = Box::leak(Box::<Manual>::default());
        let key = &keys("key", 1, resource::in_memory(true, 1))[0];
        Self {
            key,
            clock: manual,
            manual,
            tally: Tally::new(),
        }
    }

    fn in_real_time() -> Self {
        Self {
            clock: &Real,
            ..Self::new()
        }
    }

    fn pass(&self, time: Duration) {
        self.manual.0.fetch_add(time.as_nanos() as u64, Relaxed);
    }

    fn request(&self, owner: u64, mode: Mode) -> Request {
        self.key
            .request(OwnerId(owner), mode, Lifetime::from_now(self.clock, TTL))
    }

    fn answer(&mut self, request: Request, token: u64) -> Claim {
        request.granted(FencingToken::new(token).unwrap(), &mut self.tally)
    }

    fn grant(&mut self, mode: Mode, token: u64) -> Claim {
        self.answer(self.request(token, mode), token)
    }

    fn says(&mut self, claim: &mut Claim, is_live: bool) {
        claim.confirm(&mut self.tally, |_| is_live.into());
    }

    fn renews(&mut self, claim: &mut Claim, deadline: Duration) {
        let (renewal, answer) = (
            Lifetime::from_now(self.clock, TTL),
            Answer::Live(Some(at(deadline))),
        );
        claim.renewed(renewal, &answer, &mut self.tally);
    }

    /// Confirms the leases, and ends their intervals.
    fn all_are_live(&mut self, claims: impl IntoIterator<Item = Claim>) {
        for mut claim in claims {
            self.says(&mut claim, true);
            claim.suspend(&mut self.tally);
        }
    }

    /// The kinds of violation since the last call.
    fn found(&mut self) -> Vec<Violation> {
        let tally = std::mem::replace(&mut self.tally, Tally::new());
        let kinds = Violation::ALL.iter().copied();
        kinds.filter(|&kind| tally[kind] > 0).collect()
    }
}

fn at(time: Duration) -> Timestamp {
    Timestamp::ZERO.saturating_add(time)
}

#[test]
fn one_holder_after_the_other_violates_nothing() {
    for mut history in [History::new(), History::in_real_time()] {
        for token in 1..4 {
            let mut claim = history.grant(X, token);
            claim.read(&mut history.tally);
            claim.write(&mut history.tally);
            history.says(&mut claim, true);
            assert!(claim.release(&mut history.tally, |_| true.into()));
        }
        count_lost_writes(std::slice::from_ref(history.key), &mut history.tally);
        let counts = [Count::AcceptedWrites, Count::LostWrites, Count::Accompanied];
        assert_eq!(counts.map(|count| history.tally[count]), [3, 0, 0]);
        assert_eq!(history.found(), []);
    }
}

#[test]
fn two_live_leases_violate_i1_if_their_modes_forbid_it() {
    let permit = Mode::Permit { of: 2 };
    for (first, second, is_allowed) in [
        (X, X, false),
        (Mode::Shared, X, false),
        (Mode::Shared, permit, false),
        (Mode::Shared, Mode::Shared, true),
        (permit, permit, true),
        (Mode::IntentionExclusive, Mode::IntentionShared, true),
        (Mode::IntentionExclusive, Mode::Shared, false),
        (Mode::SharedIntentionExclusive, Mode::Shared, false),
    ] {
        let mut history = History::new();
        let claims = [history.grant(first, 1), history.grant(second, 2)];
        history.all_are_live(claims);
        assert_eq!(history.tally[Count::Accompanied], u64::from(is_allowed));
        let expected = Vec::from_iter((!is_allowed).then_some(Violation::Exclusion));
        assert_eq!(history.found(), expected, "{first:?} and {second:?}");
    }
}

#[test]
fn one_permit_too_many_violates_i1() {
    let mut history = History::new();
    let claims = [1, 2, 3].map(|token| history.grant(Mode::Permit { of: 2 }, token));
    history.all_are_live(claims);
    assert_eq!(history.found(), [Violation::Exclusion]);
}

#[test]
fn a_holder_that_slept_past_its_lease_violates_nothing() {
    let mut history = History::new();
    let mut paused = history.grant(X, 1);
    paused.read(&mut history.tally);
    history.pass(TTL);
    let mut next = history.grant(X, 2);
    next.read(&mut history.tally);
    paused.write(&mut history.tally);
    history.says(&mut paused, false);
    paused.suspend(&mut history.tally);
    history.all_are_live([next]);
    assert_eq!(history.tally[Count::RejectedWrites], 1);
    assert_eq!(history.found(), []);
}

#[test]
fn an_exclusive_lease_that_is_live_after_a_later_grant_or_a_rejected_write_violates_i1() {
    let mut history = History::new();
    let mut first = history.grant(X, 1);
    history.grant(Mode::Shared, 2);
    history.says(&mut first, true);
    assert_eq!(history.found(), [Violation::Exclusion]);

    let mut third = history.grant(X, 3);
    let resource = history.key.resource.as_ref().unwrap();
    resource.write(FencingToken::new(9).unwrap(), 0).unwrap();
    third.read(&mut history.tally);
    history.says(&mut third, true);
    assert_eq!(history.found(), [Violation::Exclusion]);
}

#[test]
fn a_write_under_a_lock_is_a_phantom_unless_it_is_of_the_same_transaction() {
    for (writer, expected) in [(1, &[][..]), (2, &[Violation::Phantom])] {
        let mut history = History::new();
        let mut reader = history.answer(history.request(1, Mode::Shared).in_transaction(), 1);
        history
            .answer(history.request(writer, X).in_transaction(), 2)
            .write_row();
        history.says(&mut reader, true);
        assert_eq!(history.found(), expected);
    }
}

#[test]
fn a_token_that_does_not_rise_violates_i2_unless_the_requests_overlapped() {
    let mut history = History::new();
    let slow = history.request(1, Mode::Shared);
    history.grant(Mode::Shared, 5);
    history.answer(slow, 4);
    assert_eq!(history.found(), []);
    history.grant(Mode::Shared, 5);
    assert_eq!(history.found(), [Violation::TokenRegression]);
    check_holder(
        history.key,
        FencingToken::MIN,
        history.key.highest(),
        &mut history.tally,
    );
    assert_eq!(history.found(), [Violation::TokenRegression]);
}

#[test]
fn an_early_end_violates_i3_unless_the_key_was_revoked_since_the_request() {
    for mut history in [History::new(), History::in_real_time()] {
        let key = history.key;
        let mut revoked = history.grant(Mode::Shared, 1);
        let mut overlapping = key.interrupt(|| history.grant(Mode::Shared, 2));
        history.says(&mut revoked, false);
        history.says(&mut overlapping, false);
        assert_eq!(history.found(), []);
        let mut later = history.grant(Mode::Shared, 3);
        history.says(&mut later, false);
        assert_eq!(history.found(), [Violation::EarlyExpiry]);
    }
}

#[test]
fn a_grant_before_the_end_of_a_silent_holder_violates_i3() {
    let mut history = History::in_real_time();
    history.grant(X, 1).suspend(&mut history.tally);
    history.grant(X, 2).abandon(&mut history.tally);
    history.key.interrupt(|| ());
    let concurrent = history.request(4, X);
    history.grant(X, 3).abandon(&mut history.tally);
    assert_eq!(history.found(), []);
    history.answer(concurrent, 4).abandon(&mut history.tally);
    assert_eq!(history.found(), [Violation::EarlyExpiry]);
    history.grant(Mode::Shared, 5);
    assert_eq!(history.found(), [Violation::EarlyExpiry]);
}

#[test]
fn a_short_deadline_and_a_renewal_that_does_not_hold_violate_i3_and_i5() {
    let mut history = History::new();
    let mut claim = history.grant(X, 1);
    claim.set_deadline(at(TTL / 2), true, &mut history.tally);
    assert_eq!(history.found(), [Violation::EarlyExpiry]);
    history.renews(&mut claim, 2 * TTL);
    assert_eq!(history.found(), []);
    history.renews(&mut claim, 3 * TTL / 2);
    assert_eq!(history.found(), [Violation::EarlyExpiry]);
    history.pass(TTL);
    history.says(&mut claim, false);
    assert_eq!(history.found(), [Violation::EarlyExpiry]);
}

#[test]
fn a_crash_does_not_excuse_the_deadline_that_a_node_has_named() {
    let mut history = History::in_real_time();
    let mut claims = [1, 2].map(|token| history.grant(Mode::Shared, token));
    for claim in &mut claims {
        claim.set_safe_until(Instant::now() + TTL);
    }
    history.key.interrupt(|| ());
    history.says(&mut claims[0], false);
    assert_eq!(history.found(), [Violation::EarlyExpiry]);
    claims[1].ends_by(Instant::now() + TTL / 2, &mut history.tally);
    assert_eq!(history.found(), [Violation::EarlyExpiry]);
}

#[test]
fn any_success_past_the_deadline_violates_i4() {
    let mut history = History::new();
    let [mut asked, mut renewed, mut released] = [1, 2, 3].map(|token| {
        let mut claim = history.grant(Mode::Shared, token);
        claim.set_deadline(at(TTL), true, &mut history.tally);
        claim
    });
    history.pass(TTL);
    history.says(&mut asked, true);
    history.renews(&mut renewed, 2 * TTL);
    released.release(&mut history.tally, |_| true.into());

    assert_eq!(history.tally[Violation::Resurrection], 3);
}

#[test]
fn a_token_that_is_confirmed_with_another_owner_or_mode_violates_i6() {
    let manager = tenure::LockManager::new();
    let token = manager.try_acquire(0_u32, 1, TTL).unwrap().detach();
    for (owner, mode, violations) in [(1, X, 0), (2, X, 1), (1, Mode::Shared, 1)] {
        let mut history = History::in_real_time();
        let mut claim = history.answer(history.request(owner, mode), token.get());
        claim.confirm(&mut history.tally, |claim| {
            claim.validated(manager.validate(0_u32, token))
        });
        assert_eq!(history.tally[Violation::UnexpectedError], violations);
    }
}

#[test]
fn a_stale_write_without_fencing_loses_one() {
    let key = &keys("key", 1, resource::in_memory(false, 1))[0];
    let mut history = History {
        key,
        ..History::new()
    };
    let mut claims = [1, 2].map(|token| history.grant(X, token));
    for claim in &mut claims {
        claim.read(&mut history.tally);
    }
    for claim in &mut claims {
        claim.write(&mut history.tally);
    }
    count_lost_writes(std::slice::from_ref(key), &mut history.tally);
    assert_eq!(history.tally[Count::LostWrites], 1);
}
