//! Rule `labels`: the names of keys, beside their leases. A [`Key`] has only a hash of a long name.
//! A node that routes by ranges needs the bytes, and so do its exports and journals. Introspection
//! shows names to people, with the age of each lease.
//!
//! Each cell of such a key has a *label* (`labels.rs`): the name, and the time of the grant. It is
//! written while the cell is private, is copied with the cell, and ends with it. So the rules of a
//! cell's own words hold for it too, and no release pays for it. A reader finds a linked cell of
//! the key, reads its label, and then loads the bucket again (rule `by-key`).
//!
//! A key without a cell has a name only while it is *pinned* (`pins.rs`). A guard or a transaction
//! that has lost its lease still asks for the key's shard. So an expiry, a revocation, a transfer
//! and an abort pin the name for a while.
//!
//! A cell gets its name:
//!
//! - in a fast grant, from the caller's bytes, without a lock;
//! - as a copy, or as the mark beside a lease, from that cell;
//! - otherwise from another cell of the key, or else from the caller's pin. Without a name, a key
//!   that needs one gets no cell.
//!
//! # Races
//!
//! A reader reads the cells, *then* the pins. An export or a loss pins a name, *then* ends the
//! lease. So its guard finds one of the two. A grant links its cell, *then* drops its pin: a reader
//! that misses both has read the bucket before the lease began.
//!
//! # Two names with one key
//!
//! They may be in different shards, and a lease needs the token and the export of its own shard. So
//! all cells of a key have one name. A fast grant that shares a key compares the names. Any other
//! grant is refused while a cell or a pin has another.

mod labels;

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use self::labels::{Buffer, LabelSlabs, LabelStorage};
use super::array::Array;
use super::ask::Given;
use super::bucket::{DONE, FROZEN, UNINIT};
use super::layout::Layout;
use super::local::{TableLocal, UNKNOWN_TIME};
use super::pins::{HeldName, Pin, PinTable};
use super::{GateChecks, Table, WALK_CHECK};
use crate::routing::{KeyNames, KeyRouter, NodeRoutes};
use crate::types::{Key, Tick, Timestamp, Token};

/// Under introspection, each change of a lease is reported to a histogram, a recorder or a
/// subscriber.
pub(crate) const REPORTS_ENDS: bool = cfg!(any(
    feature = "histograms",
    feature = "metrics",
    feature = "tracing"
));

/// The names of a table that keeps any.
#[derive(Debug)]
pub(super) struct TableNames<L: Layout> {
    labels: LabelSlabs<L>,
    pins: PinTable,
    /// Each cell has a label, for introspection. Otherwise only those of the keys that need a name
    /// to be routed have one.
    is_for_all: bool,
}

/// The names that the node's coordinator has yet to tell, for operators. No cell keeps them.
#[derive(Debug)]
pub(super) struct Told {
    pins: PinTable,
    /// The coordinator tells names from [`UNASKED`] on. It publishes nothing.
    telling: AtomicU8,
}

/// No node that has answered keeps names.
const UNWANTED: u8 = 1;
/// No node has answered yet. So the first locks have their names too.
const UNASKED: u8 = 2;
const WANTED: u8 = 3;

impl<L: Layout> TableNames<L> {
    fn new(is_for_all: bool) -> Box<Self> {
        Box::new(Self {
            labels: LabelSlabs::new(),
            pins: PinTable::new(),
            is_for_all,
        })
    }
}

impl<L: Layout> Table<L> {
    /// Keeps the names that its routes need, and all names for `introspection`. No thread has seen
    /// the table yet.
    pub(crate) fn with_names(mut self, introspection: bool) -> Self {
        let is_needed = introspection || self.routes.as_ref().is_some_and(NodeRoutes::has_ranges);
        *self.names = is_needed.then(|| TableNames::new(introspection));
        *self.wants_names.get_mut() = is_needed;
        self
    }

    /// Lets a coordinator tell names that no cell keeps.
    pub(crate) fn start_telling_names(&self) {
        self.told.get_or_init(|| {
            Box::new(Told {
                pins: PinTable::new(),
                telling: AtomicU8::new(UNASKED),
            })
        });
        self.wants_names.store(true, Ordering::Relaxed);
    }

    #[inline]
    fn told(&self) -> Option<&Told> {
        Some(self.told.get()?)
    }

    /// Whether the coordinator tells the name of that key to its node, for operators.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn tells_name_of(&self, key: Key) -> bool {
        let tells = |told: &Told| told.telling.load(Ordering::Relaxed) >= UNASKED;
        self.told().is_some_and(tells) && key.hides_name()
    }

    /// Notes whether a node keeps such names. One that does decides for good.
    pub(crate) fn note_wish_for_names(&self, is_wanted: bool) {
        if let Some(told) = self.told() {
            let new = if is_wanted { WANTED } else { UNWANTED };
            let change = |old| matches!(old, UNASKED | UNWANTED).then_some(new);
            let _ = (told.telling).try_update(Ordering::Relaxed, Ordering::Relaxed, change);
        }
    }

    /// Keeps a name for the coordinator, as long as the result lives.
    pub(crate) fn pin_to_tell(&self, key: Key, name: &[u8]) -> Option<Pin> {
        Some(self.pin_copy(&self.told()?.pins, key, name))
    }

    /// The name that is [kept](Self::pin_to_tell) for the coordinator.
    pub(crate) fn name_to_tell(&self, key: Key) -> Option<Arc<[u8]>> {
        let told = self.told().filter(|_| self.tells_name_of(key))?;
        Some(told.pins.get(key)?.bytes)
    }

    /// The routes of a node, for keys of any kind.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn router(&self) -> Option<KeyRouter<'_>> {
        Some(KeyRouter::new(self.routes.as_ref()?, self))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn has_names(&self) -> bool {
        self.names.is_some()
    }

    /// Whether it [has names](Self::has_names), or the coordinator may tell them.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn wants_names(&self) -> bool {
        self.wants_names.load(Ordering::Relaxed)
    }

    fn all_pins(&self) -> impl Iterator<Item = &PinTable> {
        let own = self.names.as_deref().map(|names| &names.pins);
        own.into_iter().chain(self.told().map(|told| &told.pins))
    }

    /// Whether each cell has a label.
    #[inline]
    pub(crate) fn labels_all(&self) -> bool {
        self.names.as_ref().is_some_and(|names| names.is_for_all)
    }

    /// Whether the key can be routed only by its name.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn needs_name(&self, key: Key) -> bool {
        self.routes
            .as_ref()
            .is_some_and(|routes| routes.needs_name(key))
    }

    /// The names, if the cells of that key have labels.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn names_of(&self, key: Key) -> Option<&TableNames<L>> {
        let names = self.names.as_deref()?;
        (names.is_for_all || self.needs_name(key)).then_some(names)
    }

    /// The time for a lease that the thread grants now, if the table keeps such times.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn time_of_grant(&self, local: &TableLocal) -> Timestamp {
        if self.labels_all() {
            local.latest_reading()
        } else {
            UNKNOWN_TIME
        }
    }

    /// When the lease in that cell was granted, if that is known. It is valid only if the lease is
    /// unchanged afterwards.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn granted_in(&self, cell: u32) -> Option<Timestamp> {
        let names = self.names.as_deref().filter(|names| names.is_for_all)?;
        Some(names.labels.time(cell)).filter(|&time| time != UNKNOWN_TIME)
    }

    /// When the lease in that cell was granted, in a build that reports this at its end.
    #[inline]
    pub(super) fn granted_for_report(&self, cell: u32) -> Option<Timestamp> {
        if REPORTS_ENDS {
            self.granted_in(cell)
        } else {
            None
        }
    }

    /// When the table's lease with that key and token was granted, if that is known.
    pub(crate) fn granted_at(&self, key: Key, token: Token) -> Option<Timestamp> {
        if !self.labels_all() {
            return None;
        }
        self.read_cell(key, |at| {
            let is_meant = self.cell(at).token() == token;
            is_meant.then(|| self.granted_in(at))
        })?
    }

    /// Labels a private cell of the key. False if the key needs a name and has none, or the name
    /// can't be stored.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn label(&self, local: &TableLocal, at: u32, key: Key, given: Given<'_>) -> bool {
        let Some(names) = self.names_of(key) else {
            return true;
        };
        let time = local.latest_reading();
        match given {
            Given::Bytes(name) => {
                LabelSlabs::<L>::fits(name) && names.labels.write(at, Some(name), time)
            }
            Given::Nameless => !self.needs_name(key) && names.labels.write(at, None, time),
            Given::Pinned => self.label_slow(local, at, key, time),
        }
    }

    /// [Labels](Self::label) a private cell with the name that the key has already, and that time.
    #[inline(never)]
    pub(super) fn label_slow(
        &self,
        local: &TableLocal,
        at: u32,
        key: Key,
        time: Timestamp,
    ) -> bool {
        let Some(names) = self.names_of(key) else {
            return true;
        };
        let written = self.with_name(key, |name| {
            if !LabelSlabs::<L>::fits(name) {
                // Only the pins have these bytes. No check may drop them before the cell is linked.
                local.last_pin.replace(self.pin(key, Some(name)));
            }
            names.labels.write(at, Some(name), time)
        });
        written.unwrap_or_else(|| !self.needs_name(key) && names.labels.write(at, None, time))
    }

    /// Gives the private copy of a lease the time of a new grant.
    pub(super) fn relabel(&self, local: &TableLocal, at: u32) {
        if let Some(names) = self.names.as_deref().filter(|names| names.is_for_all) {
            names.labels.set_time(at, local.latest_reading());
        }
    }

    /// Gives a private cell the label of another cell of the key. False if there is no memory for
    /// it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn copy_label(&self, key: Key, from: u32, to: u32) -> bool {
        self.names_of(key)
            .is_none_or(|names| names.labels.copy(from, to))
    }

    /// Whether a grant has the same name as the lease in that cell, and so may share its key.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn has_same_name(&self, at: u32, key: Key, checks: GateChecks<'_>) -> bool {
        let (Some(names), GateChecks::All(given)) = (self.names_of(key), checks) else {
            return true;
        };
        match given {
            Given::Pinned => true,
            Given::Nameless => names.labels.has(at, None),
            Given::Bytes(name) => names.labels.has(at, Some(name)),
        }
    }

    /// Runs `read` on the linked cells of the key, until it has an answer. Changes nothing, and
    /// takes no lock.
    fn read_cell<R>(&self, key: Key, mut read: impl FnMut(u32) -> Option<R>) -> Option<R> {
        let hash = self.hash(key);
        loop {
            let found = self.current.with(|newest| {
                let newest = newest?;
                match newest.bucket(hash).load::<L>().flag() {
                    // A lease that lasts throughout this call is still in the parent, frozen or
                    // not.
                    UNINIT => self.read_chain(&*newest.parent.load()?, key, hash, &mut read),
                    // There is a newer array.
                    FROZEN => None,
                    _ => self.read_chain(newest, key, hash, &mut read),
                }
            });
            if let Some(found) = found {
                return found;
            }
        }
    }

    /// Runs `read` on the cells of the key in one array, until it has an answer. `None` if the
    /// bucket has changed.
    #[expect(clippy::option_option, reason = "the inner one is that of `read`")]
    fn read_chain<R>(
        &self,
        array: &Array,
        key: Key,
        hash: u64,
        read: &mut impl FnMut(u32) -> Option<R>,
    ) -> Option<Option<R>> {
        let bucket = array.bucket(hash);
        let word = bucket.load_in_order::<L>();
        if matches!(word.flag(), UNINIT | DONE) {
            return None;
        }
        let mut at = word.cell();
        let mut found = None;
        let mut steps = 0;
        while at != 0 && found.is_none() {
            let cell = self.cell(at);
            if cell.state::<L>().is_kept() && cell.key() == key {
                found = read(at);
            }
            at = cell.next();
            steps += 1;
            if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                return None;
            }
        }
        // Rule `by-key`: the cell may have been recycled, and its label be of two lives.
        (bucket.load_in_order::<L>() == word).then_some(found)
    }

    /// The label of any cell of the key that has a name.
    fn stored(&self, names: &TableNames<L>, key: Key, buffer: &mut Buffer) -> Option<LabelStorage> {
        self.read_cell(key, |at| names.labels.read(at, buffer))
    }

    /// Runs `f` on the key's name, if it has one.
    pub(crate) fn with_name<R>(&self, key: Key, f: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let names = self.names_of(key)?;
        let mut buffer = labels::EMPTY;
        match self.stored(names, key, &mut buffer) {
            Some(LabelStorage::Here(length)) => Some(f(&buffer[..length])),
            Some(LabelStorage::TooLong) | None => Some(f(&names.pins.get(key)?.bytes)),
        }
    }

    /// Runs `f` on the key's name, for a grant. `None` if it has no name, or while two names have
    /// that key.
    pub(super) fn with_only_name<R>(&self, key: Key, f: impl FnOnce(&[u8]) -> R) -> Option<R> {
        let names = self.names_of(key)?;
        let mut buffer = labels::EMPTY;
        match (self.stored(names, key, &mut buffer), names.pins.get(key)) {
            (_, Some(pinned)) if pinned.has_collision => None,
            (Some(LabelStorage::Here(length)), pinned) => {
                let name = &buffer[..length];
                pinned
                    .is_none_or(|pin| *pin.bytes == *name)
                    .then(|| f(name))
            }
            (_, pinned) => Some(f(&pinned?.bytes)),
        }
    }

    /// Runs `f` on the name in that cell of a key that needs one. The result is valid only if the
    /// cell stays the key's meanwhile.
    pub(super) fn with_name_in<R>(
        &self,
        at: u32,
        key: Key,
        f: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        let names = self.names.as_deref()?;
        let mut buffer = labels::EMPTY;
        match names.labels.read(at, &mut buffer)? {
            LabelStorage::Here(length) => Some(f(&buffer[..length])),
            LabelStorage::TooLong => Some(f(&names.pins.get(key)?.bytes)),
        }
    }

    /// The key's name for people, if the table keeps all names.
    pub(crate) fn shown_name(&self, key: Key) -> Option<Arc<str>> {
        if !self.labels_all() {
            return None;
        }
        self.with_name(key, |name| String::from_utf8_lossy(name).into())
    }

    /// Keeps the key's name as long as the result lives: these `bytes`, or else the name that it
    /// has now.
    pub(crate) fn pin(&self, key: Key, bytes: Option<&[u8]>) -> Option<Pin> {
        let pins = &self.names_of(key)?.pins;
        match bytes {
            Some(bytes) => Some(self.pin_copy(pins, key, bytes)),
            None => self.with_name(key, |name| self.pin_copy(pins, key, name)),
        }
    }

    /// Pins that name, and copies its bytes if the key has none yet.
    fn pin_copy(&self, pins: &PinTable, key: Key, name: &[u8]) -> Pin {
        let is_long = !LabelSlabs::<L>::fits(name);
        Pin::new(pins.pin(key, &name, is_long, &|key| self.has_cell(key)))
    }

    /// Keeps the key's name as long as the result lives. It shares the caller's bytes, and copies
    /// none.
    pub(crate) fn hold_name(&self, key: Key, name: &Arc<[u8]>) -> Option<HeldName> {
        let pins = &self.names_of(key)?.pins;
        let is_long = !LabelSlabs::<L>::fits(name);
        Some(pins.pin(key, name, is_long, &|key| self.has_cell(key)))
    }

    #[inline(never)]
    fn has_cell(&self, key: Key) -> bool {
        self.read_cell(key, |_| Some(())).is_some()
    }

    /// Keeps the key's name until that tick, also without a lease. True if
    /// [`names_due`](Self::names_due) has become earlier.
    pub(crate) fn keep_name_until(&self, key: Key, tick: Tick) -> bool {
        let _pin = self.pin(key, None);
        let names = self.names.as_deref();
        names.is_some_and(|names| names.pins.keep_until(key, tick))
    }

    /// Lets the key be routed for a while without a lease. Called before a lease ends without its
    /// holder's call.
    #[inline]
    pub(crate) fn keep_name_of_lost(&self, key: Key) {
        if let Some(names) = &*self.names {
            self.keep_name_of_lost_slow(names, key);
        }
    }

    #[inline(never)]
    fn keep_name_of_lost_slow(&self, names: &TableNames<L>, key: Key) {
        let mut buffer = labels::EMPTY;
        // A longer name outlasts its cell anyway, and so does that of an exported lease.
        if self.needs_name(key)
            && let Some(LabelStorage::Here(length)) = self.stored(names, key, &mut buffer)
            && !self.is_exported(key)
        {
            names.pins.keep_lost(key, &buffer[..length]);
        }
    }

    /// The number of names that are pinned or kept.
    pub(crate) fn pinned_names(&self) -> usize {
        self.all_pins().map(PinTable::len).sum()
    }

    /// Asks for a check of all pinned names, if most are not in use: the table has only `leases`
    /// leases.
    pub(crate) fn begin_names_trim(&self, leases: usize) {
        for pins in self.all_pins() {
            pins.begin_trim(leases);
        }
    }

    /// The tick at which [`trim_names`](Self::trim_names) next has work.
    pub(crate) fn names_due(&self) -> Option<Tick> {
        self.all_pins().filter_map(PinTable::next_due).min()
    }

    /// Does a share of the checks that are due at that tick.
    pub(crate) fn trim_names(&self, tick: Tick) {
        for pins in self.all_pins() {
            pins.trim(tick, &|key| self.has_cell(key));
        }
    }

    /// The bytes of the labels of all cells that were ever used.
    pub(super) fn names_memory(&self) -> usize {
        let per_cell = self
            .names
            .as_ref()
            .map_or(0, |names| names.labels.bytes_per_cell());
        per_cell * (self.slab.used() as usize - 1)
    }
}

impl<L: Layout> KeyNames for Table<L> {
    fn read(&self, key: Key, visit: &mut dyn FnMut(&[u8])) {
        self.with_name(key, visit);
    }

    fn hold(&self, key: Key) -> Option<Arc<dyn Any + Send + Sync>> {
        Some(self.pin(key, None)?.erased())
    }
}
