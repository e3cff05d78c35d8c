//! The only differences that a cluster may have. This list only shrinks.
//!
//! `docs/forwarding.md` explains them, with two more that no program here can meet: the calls about
//! one node, and the tokens of a range.

use std::collections::BTreeSet;

use crate::answer::Answer;
use crate::program::{GuardCall, Step, TokenCall, TransactionCall};
use crate::run::Run;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Difference {
    /// A transaction or a set that has lost a lock finds out late. Its call changes its other
    /// locks all the same.
    LateLoss,
    /// The coordinator renews, at other moments than a manager, and sees no `set_ttl` of others.
    Renewal,
    /// A release by token, while the re-entered lease has a guard, may end another entry, or later.
    GuardedEntry,
    /// A transfer takes the lease from its first guard.
    Transfer,
    /// A watch may name another cause. It ends early with its own entry, and at any time after an
    /// upgrade has replaced its token.
    Watch,
}

impl Difference {
    pub(crate) const ALL: [Self; 5] = [
        Self::LateLoss,
        Self::Renewal,
        Self::GuardedEntry,
        Self::Transfer,
        Self::Watch,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::LateLoss => "difference: a late loss",
            Self::Renewal => "difference: a renewal",
            Self::GuardedEntry => "difference: a guarded entry",
            Self::Transfer => "difference: a transfer",
            Self::Watch => "difference: a watch",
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
    watched_in_set: BTreeSet<usize>,
    /// The keys on which a call was made that has a listed difference.
    causes: BTreeSet<(usize, Difference)>,
    /// Those that a transaction or a set has asked for.
    grouped: BTreeSet<usize>,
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
                self.entered.extend(request.is_reentrant.then_some(key));
            }
            Step::Guard(_, pick, GuardCall::Upgrade(_) | GuardCall::TryUpgrade(..)) => {
                self.upgraded.extend(run.key_of_guard(pick));
            }
            Step::AcquireAll(_, keys, ..)
            | Step::Transaction(_, TransactionCall::LockAll(keys, _)) => self.grouped.extend(keys),
            Step::Transaction(_, TransactionCall::Lock(key, _)) => _ = self.grouped.insert(key),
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
            TokenCall::SetTtl(_) => self.note_if(is_renewed, key, Difference::Renewal),
            TokenCall::Watch => self
                .watched_in_set
                .extend(run.is_in_set(key).then_some(key)),
            _ => {}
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
                "Lease::lost" => self.begins_watch || is_in(&self.entered) || is_in(&self.upgraded),
                "lost" => self.begins_watch || is_in(&self.entered) || is_in(&self.watched_in_set),
                _ => false,
            };
            is_open.then_some(Difference::Watch)
        }
    }

    /// The reason for two answers that come from other locks, or lead to them.
    fn cause(&self, expected: Option<&Answer>, found: Option<&Answer>) -> Option<Difference> {
        if expected.is_some_and(finds_loss) {
            return Some(Difference::LateLoss);
        }
        let is_loss = |answer: Option<&Answer>, call, keys: &BTreeSet<usize>| {
            answer
                .is_some_and(|own| own.call == call && keys.iter().any(|&key| own.key == Some(key)))
        };
        let is_early = is_loss(found, "Lease::lost", &self.entered)
            && found.is_some_and(|own| matches!(own.text.trim(), "Expired" | "MaxHold"));
        if is_early
            || [expected, found]
                .iter()
                .any(|&own| is_loss(own, "lost", &self.upgraded))
        {
            return Some(Difference::Watch);
        }
        let is_about = |key| {
            let mut answers = expected.into_iter().chain(found);
            answers.any(|answer| answer.key.is_none_or(|own| own == key))
        };
        let mut causes = self.causes.iter();
        causes.find(|cause| is_about(cause.0)).map(|cause| cause.1)
    }

    /// Compares the answers of a step. The error names the first two that differ without a reason.
    pub(crate) fn judge(
        &mut self,
        expected: &[Answer],
        found: &[Answer],
    ) -> Result<Verdict, String> {
        if expected.iter().any(finds_loss) {
            let keys = self.grouped.iter();
            self.causes
                .extend(keys.map(|&key| (key, Difference::LateLoss)));
        }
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

/// Whether a call of a transaction or a set has failed for a lock that it had lost before.
fn finds_loss(answer: &Answer) -> bool {
    match answer.call {
        "try_lock" | "lock_all" | "a range" => answer.text == "Lapsed ",
        "MultiLease::renew" => answer.text == "Expired ",
        _ => false,
    }
}

/// The call and the first word of its answer.
fn summary(answer: Option<&Answer>) -> String {
    answer.map_or("nothing".to_owned(), |answer| {
        let word = answer.text.split(|own: char| !own.is_alphabetic()).next();
        format!("{}: {}", answer.call, word.unwrap_or_default())
    })
}
