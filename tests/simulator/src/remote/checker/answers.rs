//! Whether an answer about a lock is true: a query, a refusal that names a holder, a wound or a
//! loss. A coordinator passes on only what a leader has confirmed by a commit.

use std::ops::Range;

use tenure::{FencingToken, Mode, Prevention};

use super::{Ask, Checker};
use crate::remote::holders::{Holder, Kind, Tick};
use tenure_test_support::lock_modes::covers;

/// A lock that an answer shows.
#[derive(Clone, Copy, Debug)]
pub(in crate::remote) struct Found {
    pub(in crate::remote) owner: u64,
    pub(in crate::remote) token: FencingToken,
    pub(in crate::remote) mode: Mode,
}

impl Checker {
    /// Rule 4, for a lock of one of these accounts that a request of that tick has found.
    pub(in crate::remote) fn check_not_ended(
        &self,
        accounts: Range<usize>,
        found: Found,
        asked: Tick,
    ) {
        let Some(record) = self.holders.get(&found.owner) else {
            self.fail(&format!("no caller has asked for {found:?}"));
        };
        let may_be_it =
            |ask: &&Ask| accounts.contains(&ask.account) && covers(ask.mode, found.mode);
        let mut asks: Vec<_> = record.asks.iter().filter(may_be_it).collect();
        let has_token = |ask: &&Ask| ask.token() == Some(found.token);
        // Each lease of a session has a token of its own.
        if record.holder.kind == Kind::Session && asks.iter().any(has_token) {
            asks.retain(has_token);
        }
        if (asks.iter()).all(|ask| ask.ended.is_some_and(|end| end < asked)) {
            self.fail(&format!(
                "a lock outlasts its end: {found:?} of {accounts:?} is found after tick {asked}"
            ));
        }
    }

    /// Judges the holders of a row that a query has listed, at some time during these ticks.
    pub(in crate::remote) fn check_query(
        &mut self,
        row: usize,
        listed: &[Found],
        during: Range<Tick>,
    ) {
        for &found in listed {
            self.check_not_ended(row..row + 1, found, during.start);
        }
        for (holder, ask) in self.asks().filter(|(_, ask)| ask.account == row) {
            let is_listed =
                |found: &Found| found.owner == holder.owner && covers(found.mode, ask.mode);
            let holds = ask.claim.is_some_and(|claim| claim.granted < during.start)
                && ask.is_promised_at(during.end);
            if holds && !listed.iter().any(is_listed) && !self.may_have_lost_by_wound(holder, ask) {
                self.fail(&format!(
                    "a query during {during:?} misses {ask:?} of {holder:?}"
                ));
            }
        }
        self.note_if(!listed.is_empty(), "query with holders");
    }

    /// A transaction is told that it has lost its lock on a row. That is false if the lock is
    /// promised beyond this tick, or was rolled back before.
    pub(in crate::remote) fn check_loss(&mut self, owner: u64, row: usize, now: Tick) {
        let record = &self.holders[&owner];
        let mut wanted =
            (record.asks.iter()).filter(|ask| ask.account == row && ask.given_up.is_none());
        let is_safe =
            |ask: &Ask| ask.is_promised_at(now) && !self.may_have_lost_by_wound(record.holder, ask);
        if wanted.all(is_safe) {
            self.fail(&format!(
                "{owner} is wrongly told that it has lost row {row}"
            ));
        }
        self.notes.insert("holder told of a loss");
    }

    /// A transaction is told that this owner has wounded it.
    pub(in crate::remote) fn check_wound(&mut self, owner: u64, by: u64) {
        let wounder = (self.wounders(self.holders[&owner].holder)).find(|rival| rival.owner == by);
        let Some(wounder) = wounder else {
            self.fail(&format!("{owner} is wrongly told that {by} has wounded it"));
        };
        self.notes.insert("wound");
        self.note_if(wounder.age == 0, "wound by a raid");
    }

    fn may_have_lost_by_wound(&self, holder: Holder, ask: &Ask) -> bool {
        let is_exposed = ask
            .claim
            .is_some_and(|claim| self.may_be_wounded(holder, claim));
        is_exposed && self.wounders(holder).next().is_some()
    }

    /// The older transactions that may have wounded that one. Each has had a request for the same
    /// account under way since leaders last found all its locks in force. The modes don't matter: a
    /// waiter also wounds a younger one before it.
    fn wounders(&self, victim: Holder) -> impl Iterator<Item = Holder> {
        let asks = &self.holders[&victim.owner].asks;
        let checked = |ask: &Ask| ask.claim.map_or(ask.sent, |claim| claim.checked);
        let sound_since = asks.iter().map(checked).min().unwrap_or(0);
        let wounds = self.setting.prevention == Some(Prevention::WoundWait);
        self.asks().filter_map(move |(rival, theirs)| {
            let is_older = rival.kind == Kind::Transaction
                && (rival.age, rival.owner) < (victim.age, victim.owner);
            let conflicts = asks
                .iter()
                .any(|own| own.account == theirs.account && theirs.expires >= own.sent);
            (wounds && is_older && conflicts && theirs.expires >= sound_since).then_some(rival)
        })
    }
}
