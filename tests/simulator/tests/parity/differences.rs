//! The only differences that a cluster may have. This list only shrinks.
//!
//! `docs/users/remote-locks.md` explains them, with two more that no program here meets: the calls
//! about one node, and the tokens of different shards.

use std::collections::BTreeSet;

use tenure_test_support::lock_modes::covers;

use crate::answer::Answer;
use crate::program::{GuardCall, KeyCall, Operation, TokenCall, TransactionCall};
use crate::run::Run;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Difference {
    /// A call that asks no node knows only the last replies, and the modes of its node's guards.
    Replies,
    /// Each shard answers for its own locks. A call of a transaction or a set may miss a loss in
    /// another one, and one that fails may have renewed or upgraded some locks.
    Shards,
    /// The coordinator renews, at other moments than a manager, and sees no `set_ttl` of others.
    Renewal,
    /// In a lease that was entered again, a guard may end with its own hold. A release by token
    /// may end another hold, or do so later, while the lease has a guard.
    Hold,
    /// A transfer takes the lease from its first guard, and no owner enters it afterwards.
    Transfer,
    /// A watch may name another cause. One by token ends at any time after an upgrade.
    Watch,
}

impl Difference {
    pub(crate) const ALL: [Self; 6] = [
        Self::Replies,
        Self::Shards,
        Self::Renewal,
        Self::Hold,
        Self::Transfer,
        Self::Watch,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Replies => "difference: the last replies",
            Self::Shards => "difference: a call for several shards",
            Self::Renewal => "difference: a renewal",
            Self::Hold => "difference: an entry",
            Self::Transfer => "difference: a transfer",
            Self::Watch => "difference: a watch",
        }
    }
}

/// The differences of one operation.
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
    /// Those of them on which the hold of a guard may have lapsed.
    lapsed: BTreeSet<usize>,
    upgraded: BTreeSet<usize>,
    transferred: BTreeSet<usize>,
    /// Each key with the nodes of its guards. `None` stands for a detached hold, or a session.
    places: BTreeSet<(usize, Option<usize>)>,
    watched_in_set: BTreeSet<usize>,
    /// The keys on which a call was made that has a listed difference.
    causes: BTreeSet<(usize, Difference)>,
    /// Those that a transaction or a set has asked for.
    grouped: BTreeSet<usize>,
    /// The keys of each set with `auto_renew`.
    renewed_sets: Vec<[usize; 2]>,
    begins_watch: bool,
}

impl History {
    /// Notes an operation before the manager's `run` takes it.
    pub(crate) fn note(&mut self, operation: Operation, run: &Run<'_>) {
        self.begins_watch = matches!(
            operation,
            Operation::Guard(.., GuardCall::Watch) | Operation::Token(.., TokenCall::Watch)
        );
        match operation {
            Operation::Acquire(caller, request) => {
                let key = request.key;
                let node = request.session.is_none().then_some(caller.node);
                self.places.insert((key, node));
                self.renewed.extend(request.max_hold.and(Some(key)));
                self.entered.extend(request.is_reentrant.then_some(key));
                let meets_transfer = request.is_reentrant && self.transferred.contains(&key);
                self.note_if(meets_transfer, key, Difference::Transfer);
            }
            Operation::Guard(_, pick, GuardCall::Upgrade(_) | GuardCall::TryUpgrade(..)) => {
                self.upgraded.extend(run.key_of_guard(pick));
            }
            Operation::Guard(_, pick, GuardCall::Detach) => {
                let key = run.key_of_guard(pick);
                self.places.extend(key.map(|key| (key, None)));
            }
            Operation::Key(caller, key, KeyCall::Replace(..)) => {
                self.places.insert((key, Some(caller.node)));
                self.note_taken(key, run);
            }
            Operation::Key(_, key, KeyCall::Revoke) => self.note_taken(key, run),
            Operation::AcquireAll(_, keys, .., max_hold) => {
                self.grouped.extend(keys);
                if max_hold.is_some() {
                    self.renewed.extend(keys);
                    self.renewed_sets.push(keys);
                }
            }
            Operation::Transaction(_, TransactionCall::LockAll(keys, _)) => {
                self.grouped.extend(keys);
            }
            Operation::Transaction(_, TransactionCall::Lock(key, _)) => {
                _ = self.grouped.insert(key);
            }
            Operation::Token(_, pick, call) => {
                if let Some((key, _)) = run.lease_of(pick) {
                    self.note_call(key, call, run);
                }
            }
            _ => {}
        }
    }

    /// Notes the guards of the manager's `run` after an operation.
    pub(crate) fn note_guards(&mut self, run: &Run<'_>) {
        let old = run.old_guards();
        self.lapsed
            .extend(old.filter(|key| self.entered.contains(key)));
    }

    fn note_call(&mut self, key: usize, call: TokenCall, run: &Run<'_>) {
        let is_renewed = self.renewed.contains(&key);
        if matches!(call, TokenCall::Release | TokenCall::Transfer(_)) {
            self.note_taken(key, run);
        }
        match call {
            TokenCall::Release => {
                let is_guarded = self.entered.contains(&key) && run.has_guard(key);
                self.note_if(is_guarded, key, Difference::Hold);
            }
            TokenCall::Transfer(_) => {
                let is_held = is_renewed || run.has_guard(key) || run.is_in_set(key);
                self.transferred.insert(key);
                self.note_if(
                    is_held || self.entered.contains(&key),
                    key,
                    Difference::Transfer,
                );
            }
            TokenCall::SetTtl(_) => self.note_if(is_renewed, key, Difference::Renewal),
            TokenCall::Watch => self
                .watched_in_set
                .extend(run.is_in_set(key).then_some(key)),
            _ => {}
        }
    }

    /// The automatic renewal that finds a key of a set lost has renewed the other one.
    fn note_taken(&mut self, key: usize, run: &Run<'_>) {
        if run.is_in_set(key) {
            let sets = self.renewed_sets.iter().filter(|set| set.contains(&key));
            let others = sets.flatten().filter(|other| **other != key);
            (self.causes).extend(others.map(|&other| (other, Difference::Shards)));
        }
    }

    fn note_if(&mut self, applies: bool, key: usize, difference: Difference) {
        self.causes.extend(applies.then_some((key, difference)));
    }

    fn has_several_places(&self, key: usize) -> bool {
        let mut places = self.places.iter().filter(|own| own.0 == key);
        places.next().is_some_and(|first| first.1.is_none()) || places.next().is_some()
    }

    /// The reason for two answers that leave the locks the same.
    fn excuse(&self, expected: &Answer, found: &Answer) -> Option<Difference> {
        let is_in = |keys: &BTreeSet<usize>| is_among(expected, keys);
        if (expected.call, expected.key) != (found.call, found.key) {
            None
        } else if expected.text == found.text && expected.mode != found.mode {
            let is_weaker = covers(expected.mode?, found.mode?);
            let is_on_time = expected.times == found.times || is_in(&self.renewed);
            let is_apart = is_in(&self.entered) && self.has_several_places(expected.key?);
            (is_weaker && is_on_time && is_apart).then_some(Difference::Replies)
        } else if expected.text == found.text {
            is_in(&self.renewed).then_some(Difference::Renewal)
        } else if expected.call == "Lease::renew" {
            let is_revoked = expected.text == "Expired " && found.text == "InSession ";
            is_revoked.then_some(Difference::Replies)
        } else {
            let is_open = match expected.call {
                "MultiLease::lost" => true,
                "Lease::lost" => self.begins_watch || is_in(&self.entered) || is_in(&self.upgraded),
                // Its own timer may come before the report of the shard.
                "lost" => {
                    self.begins_watch || found.text == "Expired " || is_in(&self.watched_in_set)
                }
                _ => false,
            };
            is_open.then_some(Difference::Watch)
        }
    }

    /// The reason for two answers that come from other locks, or lead to them.
    fn cause(&self, expected: Option<&Answer>, found: Option<&Answer>) -> Option<Difference> {
        if expected.is_some_and(|own| fails_in_part(own) && own.text == "Lapsed ") {
            return Some(Difference::Shards);
        }
        let is_replaced = |own: &Answer| own.call == "lost" && is_among(own, &self.upgraded);
        if expected.into_iter().chain(found).any(is_replaced) {
            return Some(Difference::Watch);
        }
        let says_lapsed = |own: &Answer| {
            own.call.starts_with("Lease::") && matches!(own.text.trim(), "" | "Expired" | "MaxHold")
        };
        if found.is_some_and(|own| says_lapsed(own) && is_among(own, &self.lapsed)) {
            return Some(Difference::Hold);
        }
        let is_about = |key| {
            let mut answers = expected.into_iter().chain(found);
            answers.any(|answer| answer.key.is_none_or(|own| own == key))
        };
        let mut causes = self.causes.iter();
        causes.find(|cause| is_about(cause.0)).map(|cause| cause.1)
    }

    /// Compares the answers of an operation. The error names the first two that differ without a
    /// reason.
    pub(crate) fn judge(
        &mut self,
        expected: &[Answer],
        found: &[Answer],
    ) -> Result<Verdict, String> {
        if expected.iter().any(fails_in_part) {
            let keys = self.grouped.iter();
            self.causes
                .extend(keys.map(|&key| (key, Difference::Shards)));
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

fn is_among(answer: &Answer, keys: &BTreeSet<usize>) -> bool {
    answer.key.is_some_and(|key| keys.contains(&key))
}

/// Whether a call of a transaction or a set has failed because of one of several locks.
fn fails_in_part(answer: &Answer) -> bool {
    match answer.call {
        "try_lock" | "a range" => answer.text == "Lapsed ",
        "lock_all" => !answer.text.starts_with("Ok"),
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
