//! The leases and shards that a node must have. Nothing here calls a node.
//!
//! Times are milliseconds of the simulation. The end of a lease is not always known exactly, for example under a term. So
//! the oracle keeps a [`Window`] for it, and narrows that by each deadline that a node reports.

use std::collections::BTreeMap;
use std::ops::Range;

use tenure::{FencingToken, Mode, ShardState};

use crate::layout::{KEYS, UNITS, keys_of, unit_of};
use crate::lock_modes::may_be_beside;

/// The end of something: not before `earliest`, and not after `latest`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) earliest: u64,
    pub(crate) latest: u64,
}

impl Window {
    pub(crate) fn new(earliest: u64, latest: u64) -> Self {
        Self { earliest, latest }
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.earliest = self.earliest.max(other.earliest);
        self.latest = self.latest.max(other.latest);
    }

    fn later_by(self, length: u64) -> Self {
        Self::new(self.earliest + length, self.latest + length)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Lease {
    /// `FencingToken::MAX` until it is granted.
    pub(crate) token: FencingToken,
    pub(crate) owner: u64,
    pub(crate) mode: Mode,
    pub(crate) entries: u32,
    pub(crate) end: Window,
    /// Each new term extends it, up to this time.
    pub(crate) wanted: u64,
    pub(crate) lock_delay: u64,
    pub(crate) min_hold: Window,
    /// The node renews it up to this time.
    pub(crate) max_hold: Option<u64>,
    /// The last time at which its node has advanced while it had over a tick left.
    tended: Option<u64>,
    /// The number of its session, transaction or `acquire_all`.
    pub(crate) group: Option<usize>,
    /// It has come by an import. If that was on the node of its grant, its guard may or may not find it again.
    pub(crate) has_moved: bool,
    /// Its end is no early one: its waiter has not taken it yet, or its holder has tried to release it.
    pub(crate) may_vanish: bool,
}

impl Lease {
    /// A plain lease that is granted at `now`, under a term that ends at `term`.
    pub(crate) fn new(owner: u64, mode: Mode, (now, term): (u64, u64), ttl: u64) -> Self {
        Self {
            token: FencingToken::MAX,
            owner,
            mode,
            entries: 1,
            end: Window::new(term.min(now + ttl), now + ttl),
            wanted: 0,
            lock_delay: 0,
            min_hold: Window::default(),
            max_hold: None,
            tended: None,
            group: None,
            has_moved: false,
            may_vanish: false,
        }
    }

    /// Its node advances. If that happens at each tick, an automatic renewal comes in time and leaves more than a tick.
    /// Returns whether the oracle has learnt of a renewal.
    pub(crate) fn tend(&mut self, is_served: bool, (now, term): (u64, u64)) -> bool {
        let until = self.max_hold.unwrap_or(0).min(now + 2).min(term);
        let is_held = is_served && self.must_be_live(now);
        let is_renewed =
            is_held && self.tended == Some(now.wrapping_sub(1)) && self.end.earliest < until;
        if is_renewed {
            self.end.earliest = until;
        }
        self.tended = (is_held && self.end.earliest > now + 1).then_some(now);
        is_renewed
    }

    pub(crate) fn must_be_live(&self, now: u64) -> bool {
        now < self.end.earliest && !self.may_vanish
    }
}

/// One key on one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyState {
    pub(crate) leases: Vec<Lease>,
    /// The end of the time for which a lock-delay or a minimum hold keeps the key free.
    pub(crate) delay: Window,
}

impl KeyState {
    pub(crate) fn get(&mut self, token: FencingToken) -> Option<&mut Lease> {
        self.leases.iter_mut().find(|it| it.token == token)
    }

    pub(crate) fn remove(&mut self, token: FencingToken) -> Option<Lease> {
        let at = self.leases.iter().position(|it| it.token == token)?;
        Some(self.leases.remove(at))
    }

    pub(crate) fn release(&mut self, token: FencingToken) {
        if let Some(lease) = self.remove(token) {
            self.delay.extend(lease.min_hold);
        }
    }

    /// Ends a lease that has expired or was revoked, at some time in that window.
    pub(crate) fn lose(&mut self, token: FencingToken, at: Window) {
        let lease = self.remove(token).expect("the caller has found it");
        let mut delay = lease.min_hold;
        if lease.lock_delay > 0 {
            // One more, since a revocation happens within a tick.
            delay.extend(Window::new(at.earliest, at.latest + 1).later_by(lease.lock_delay));
        }
        if lease.may_vanish {
            delay.earliest = 0;
        }
        self.delay.extend(delay);
    }

    /// The key as it is after a move that has taken so long, under the term of its new node.
    pub(crate) fn imported(&self, transit: u64, term: u64) -> Self {
        let import = |lease: &Lease| {
            let end = lease.end.later_by(transit);
            Lease {
                end: Window::new(end.earliest.min(term), end.latest),
                wanted: end.earliest.max(lease.wanted + transit),
                min_hold: lease.min_hold.later_by(transit),
                max_hold: lease.max_hold.map(|it| it + transit),
                tended: None,
                has_moved: true,
                ..lease.clone()
            }
        };
        Self {
            leases: self.leases.iter().map(import).collect(),
            delay: self.delay.later_by(transit),
        }
    }
}

/// Whether a lease in that mode may be granted beside these (I1).
pub(crate) fn admits<'a>(leases: impl IntoIterator<Item = &'a Lease>, mode: Mode) -> bool {
    let modes: Vec<_> = leases.into_iter().map(|it| it.mode).collect();
    let has_permit = !matches!(mode, Mode::Permit { of } if modes.len() >= of as usize);
    has_permit && modes.iter().all(|&other| may_be_beside(mode, other))
}

/// A shard that is open or frozen on a node.
#[derive(Clone, Debug)]
pub(crate) struct Local {
    pub(crate) units: Range<usize>,
    pub(crate) epoch: u64,
    pub(crate) state: ShardState,
    /// Another node has imported it, so its leases here are only copies.
    pub(crate) is_imported_elsewhere: bool,
}

/// One node.
#[derive(Debug, Default)]
pub(crate) struct Book {
    pub(crate) keys: [KeyState; KEYS],
    pub(crate) shards: Vec<Local>,
    /// For each unit, the highest epoch at which the node has had it.
    pub(crate) known: [u64; UNITS],
}

impl Book {
    pub(crate) fn shard_of(&self, key: usize) -> Option<&Local> {
        let mut shards = self.shards.iter();
        shards.find(|it| it.units.contains(&unit_of(key)))
    }

    pub(crate) fn serves(&self, key: usize) -> bool {
        let shard = self.shard_of(key);
        shard.is_some_and(|it| it.state == ShardState::Open)
    }

    /// Replaces the shards that overlap these units. Their leases stay.
    pub(crate) fn set(&mut self, units: &Range<usize>, epoch: u64, state: ShardState) {
        self.shards.retain(|it| !overlap(&it.units, units));
        self.known[units.clone()].fill(epoch);
        if state == ShardState::Closed {
            self.keys[keys_of(units)].fill(KeyState::default());
        } else {
            self.shards.push(Local {
                units: units.clone(),
                epoch,
                state,
                is_imported_elsewhere: false,
            });
        }
    }

    /// The keys of the same shard, this one included.
    pub(crate) fn neighbours(&self, key: usize) -> &[KeyState] {
        let shard = self.shard_of(key).expect("the caller has checked it");
        &self.keys[keys_of(&shard.units)]
    }
}

pub(crate) fn overlap(one: &Range<usize>, other: &Range<usize>) -> bool {
    one.start < other.end && other.start < one.end
}

/// The first and the last token of one key in each epoch, on whichever node.
#[derive(Debug, Default)]
pub(crate) struct Tokens(BTreeMap<u64, (FencingToken, FencingToken)>);

impl Tokens {
    /// Checks I2 for a grant. Returns whether a later epoch has had a grant already, so that this one is a zombie's.
    pub(crate) fn record(&mut self, epoch: u64, token: FencingToken) -> bool {
        if let Some((earlier, (_, last))) = self.0.range(..=epoch).next_back() {
            assert!(
                token > *last,
                "I2: {token} in epoch {epoch}, after {last} in epoch {earlier}"
            );
        }
        self.0.entry(epoch).or_insert((token, token)).1 = token;
        let Some((later, (first, _))) = self.0.range(epoch + 1..).next() else {
            return false;
        };
        assert!(
            token < *first,
            "I2: {token} in epoch {epoch}, but {first} in epoch {later}"
        );
        true
    }
}
