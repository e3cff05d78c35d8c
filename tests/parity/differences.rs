//! The only differences that a cluster may have. This list only shrinks.
//!
//! `docs/forwarding.md` explains them, with two more that no program here can meet: the calls about
//! one node, and the tokens of a range.

use std::collections::BTreeSet;

use crate::answer::Answer;
use crate::program::{GuardCall, Step, TokenCall};
use crate::run::Run;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Difference {
    /// A request of a transaction does not check its other locks.
    LateLoss,
    /// The coordinator renews, at other moments than a manager, and sees no `set_ttl` of others.
    Renewal,
    /// A release by token, while the re-entered lease has a guard, may end another entry, or later.
    GuardedEntry,
    /// A transfer takes the lease from its first guard.
    Transfer,
    /// The leases of an `acquire_all` can be renewed by token, and entered again.
    Set,
    /// A loss may have another cause, if nobody watched it or if several apply.
    Cause,
}

impl Difference {
    pub(crate) const ALL: [Self; 6] = [
        Self::LateLoss,
        Self::Renewal,
        Self::GuardedEntry,
        Self::Transfer,
        Self::Set,
        Self::Cause,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::LateLoss => "difference: a late loss",
            Self::Renewal => "difference: a renewal",
            Self::GuardedEntry => "difference: a guarded entry",
            Self::Transfer => "difference: a transfer",
            Self::Set => "difference: a set",
            Self::Cause => "difference: the cause of a loss",
        }
    }
}

/// The differences of one step.
#[derive(Default)]
pub(crate) struct Verdict {
    pub(crate) differences: Vec<Difference>,
    /// The two runs have other locks now, so their later answers say nothing.
    pub(crate) has_diverged: bool,
}

/// What a program has done to its keys.
#[derive(Default)]
pub(crate) struct History {
    renewed: BTreeSet<usize>,
    entered: BTreeSet<usize>,
    upgraded: BTreeSet<usize>,
    /// The keys on which a call was made that has a listed difference.
    causes: BTreeSet<(usize, Difference)>,
    begins_watch: bool,
}

impl History {
    /// Notes a step before the manager's `run` takes it.
    pub(crate) fn note(&mut self, step: Step, run: &Run<'_>) {
        self.begins_watch = matches!(
            step,
            Step::Guard(.., GuardCall::Watch) | Step::Token(.., TokenCall::Watch)
        );
        match step {
            Step::Acquire(_, request) => {
                let key = request.key;
                self.renewed.extend(request.max_hold.and(Some(key)));
                if request.is_reentrant {
                    self.entered.insert(key);
                    self.note_if(run.is_in_set(key), key, Difference::Set);
                }
            }
            Step::Guard(_, pick, GuardCall::Upgrade(_) | GuardCall::TryUpgrade(..)) => {
                self.upgraded.extend(run.key_of_guard(pick));
            }
            Step::Token(_, pick, call) => {
                if let Some((key, _)) = run.lease_of(pick) {
                    self.note_call(key, call, run);
                }
            }
            _ => {}
        }
    }

    fn note_call(&mut self, key: usize, call: TokenCall, run: &Run<'_>) {
        let is_renewed = self.renewed.contains(&key);
        match call {
            TokenCall::Release => {
                let is_guarded = self.entered.contains(&key) && run.has_guard(key);
                self.note_if(is_guarded, key, Difference::GuardedEntry);
            }
            TokenCall::Transfer(_) => {
                let is_held = is_renewed || run.has_guard(key) || run.is_in_set(key);
                self.note_if(is_held, key, Difference::Transfer);
            }
            TokenCall::Renew(_) | TokenCall::RenewAtLeast(_) | TokenCall::SetTtl(_) => {
                self.note_if(run.is_in_set(key), key, Difference::Set);
                let stops_renewal = is_renewed && matches!(call, TokenCall::SetTtl(_));
                self.note_if(stops_renewal, key, Difference::Renewal);
            }
            TokenCall::Validate | TokenCall::Watch => {}
        }
    }

    fn note_if(&mut self, applies: bool, key: usize, difference: Difference) {
        self.causes.extend(applies.then_some((key, difference)));
    }

    /// The reason for two answers that leave the locks the same.
    fn excuse(&self, expected: &Answer, found: &Answer) -> Option<Difference> {
        let is_in = |keys: &BTreeSet<usize>| expected.key.is_some_and(|key| keys.contains(&key));
        if (expected.call, expected.key) != (found.call, found.key) {
            None
        } else if expected.text == found.text {
            is_in(&self.renewed).then_some(Difference::Renewal)
        } else {
            let is_open = match expected.call {
                "MultiLease::lost" => true,
                "Lease::lost" => self.begins_watch || is_in(&self.entered),
                "lost" => self.begins_watch || is_in(&self.entered) || is_in(&self.upgraded),
                _ => false,
            };
            is_open.then_some(Difference::Cause)
        }
    }

    /// The reason for two answers that come from other locks, or lead to them.
    fn cause(&self, expected: Option<&Answer>, found: Option<&Answer>) -> Option<Difference> {
        let is_request = |call| matches!(call, "try_lock" | "lock_all" | "a range");
        if expected.is_some_and(|own| is_request(own.call) && own.text == "Lapsed ") {
            return Some(Difference::LateLoss);
        }
        let is_about = |key| {
            let mut answers = expected.into_iter().chain(found);
            answers.any(|answer| answer.key.is_none_or(|own| own == key))
        };
        let mut causes = self.causes.iter();
        causes.find(|cause| is_about(cause.0)).map(|cause| cause.1)
    }

    /// Compares the answers of a step. The error names the first two that differ without a reason.
    pub(crate) fn judge(&self, expected: &[Answer], found: &[Answer]) -> Result<Verdict, String> {
        let mut verdict = Verdict::default();
        for at in 0..expected.len().max(found.len()) {
            let (expected, found) = (expected.get(at), found.get(at));
            if expected == found {
                continue;
            }
            let both = expected.zip(found);
            if let Some(difference) = both.and_then(|both| self.excuse(both.0, both.1)) {
                verdict.differences.push(difference);
                continue;
            }
            let unlisted = || format!("{} / {}", summary(expected), summary(found));
            let difference = self.cause(expected, found).ok_or_else(unlisted)?;
            verdict.differences.push(difference);
            verdict.has_diverged = true;
            break;
        }
        Ok(verdict)
    }
}

/// The call and the first word of its answer.
fn summary(answer: Option<&Answer>) -> String {
    answer.map_or("nothing".to_owned(), |answer| {
        let word = answer.text.split(|own: char| !own.is_alphabetic()).next();
        format!("{}: {}", answer.call, word.unwrap_or_default())
    })
}
