//! The table: names in hash tables, and their deadlines in order.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry as Slot;

use super::batch::{BatchHeader, BatchWriter, Damaged, Effect};
use super::copied::Copied;
use super::entry::NameEntry;
use super::record::{NEVER, NameRecord};
use super::remains::Remains;

/// The number of a database. Clients select those below [`BLOCKED`].
pub(crate) type Db = u64;

/// Added to a database, it names the locks that a client may or may not hold: they come from a
/// repair, or from a crash of an earlier version. No command reads them, and their names are not
/// granted.
pub(crate) const BLOCKED: Db = 1 << 32;

/// The scripts that clients have loaded, each under its SHA-1. No client can select it.
pub(crate) const SCRIPTS: Db = BLOCKED - 1;

/// The names of a database are in this many hash tables, so that growing or reading one of them is
/// a short step.
pub(crate) const STRIPES: usize = 1024;

/// The memory of a record beside its bytes: allocation, slot, and deadline.
const RECORD_MEMORY: usize = 80;
/// The cost of a batch beside its bytes, counted as bytes of the log.
const BATCH_COST: usize = 64;

#[derive(Debug)]
pub(crate) struct ServerTable {
    databases: BTreeMap<Db, DbTable>,
    /// Clients choose the names, so they must not be able to predict collisions.
    hasher: RandomState,
    stripes: usize,
    /// The header of the last batch.
    pub(crate) header: BatchHeader,
    /// The size of the log that recovery needs, and of the part of it since the last rewrite began.
    logged: usize,
    rewritten: usize,
    /// `Some` while the batches that were applied end within a rewrite.
    pub(crate) copied: Option<Copied>,
    remains: Option<Remains>,
}

#[derive(Debug)]
pub(crate) struct DbTable {
    stripes: Box<[HashTable<NameEntry>]>,
    /// For each name with a TTL, its earliest deadline and its hash.
    deadlines: BTreeSet<(u64, u64)>,
    totals: EntryTotals,
}

/// Sums over entries.
#[derive(Clone, Copy, Debug, Default)]
struct EntryTotals {
    names: usize,
    holders: usize,
    records: usize,
    bytes: usize,
    overhead: usize,
}

/// An entry's share in the totals and deadlines of its database, before or after a change.
#[derive(Clone, Copy)]
struct Footprint {
    totals: EntryTotals,
    deadline: u64,
}

impl Footprint {
    fn none() -> Self {
        Self {
            totals: EntryTotals::default(),
            deadline: NEVER,
        }
    }

    fn of(entry: &NameEntry) -> Self {
        Self {
            totals: EntryTotals {
                names: 1,
                holders: entry.count(),
                records: entry.records(),
                bytes: entry.size(),
                overhead: entry.overhead(),
            },
            deadline: entry.earliest().deadline(),
        }
    }
}

/// The names of a database, and how many of them have a TTL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DbUsage {
    pub(crate) db: Db,
    pub(crate) names: usize,
    pub(crate) expiring: usize,
}

/// A position in a scan of the table. The table may change between two steps.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScanCursor {
    pub(crate) db: Db,
    pub(crate) stripe: usize,
}

impl ScanCursor {
    pub(crate) fn at(db: Db) -> Self {
        Self { db, stripe: 0 }
    }
}

impl DbTable {
    fn new(stripes: usize) -> Self {
        Self {
            stripes: (0..stripes).map(|_| HashTable::new()).collect(),
            deadlines: BTreeSet::new(),
            totals: EntryTotals::default(),
        }
    }

    /// The hash tables use the other bits.
    fn stripe_of(&self, hash: u64) -> usize {
        (hash >> 40) as usize & (self.stripes.len() - 1)
    }

    pub(crate) fn empty_memory(&self) -> usize {
        size_of_val(&*self.stripes)
    }

    /// Frees it, on another thread if it is large.
    pub(crate) fn discard(self) {
        if self.totals.records > 10_000 {
            // Without a thread, it is dropped here.
            let _ = std::thread::Builder::new().spawn(move || drop(self));
        }
    }

    /// Updates the totals and deadlines after a change of the name with that hash.
    fn account(&mut self, hash: u64, before: Footprint, after: Footprint) {
        let sum = &mut self.totals;
        let old = before.totals;
        let new = after.totals;
        sum.names = sum.names + new.names - old.names;
        sum.holders = sum.holders + new.holders - old.holders;
        sum.records = sum.records + new.records - old.records;
        sum.bytes = sum.bytes + new.bytes - old.bytes;
        sum.overhead = sum.overhead + new.overhead - old.overhead;
        let before = before.deadline;
        let after = after.deadline;
        if before != after {
            if before != NEVER {
                self.deadlines.remove(&(before, hash));
            }
            if after != NEVER {
                self.deadlines.insert((after, hash));
            }
        }
    }

    fn due(&self, hasher: &RandomState, (deadline, hash): (u64, u64)) -> Option<&NameEntry> {
        self.stripes[self.stripe_of(hash)].find(hash, |entry| {
            let record = entry.earliest();
            record.deadline() == deadline && hasher.hash_one(record.name()) == hash
        })
    }
}

impl ServerTable {
    /// `stripes` is rounded up to a power of two.
    pub(crate) fn new(stripes: usize) -> Self {
        Self {
            databases: BTreeMap::new(),
            hasher: RandomState::default(),
            stripes: stripes.next_power_of_two(),
            header: BatchHeader::default(),
            logged: 0,
            rewritten: 0,
            copied: None,
            remains: None,
        }
    }

    /// Empties the table. Its memory is freed as [`apply`](Self::apply) needs it.
    pub(crate) fn recycle(&mut self) {
        self.discard_remains();
        let old = std::mem::replace(self, Self::new(self.stripes));
        let entries = old.databases.into_values().flat_map(|database| {
            let mut deadlines = database.deadlines.into_iter();
            let entries = database.stripes.into_iter().flatten();
            entries.inspect(move |_| _ = deadlines.next())
        });
        self.remains = Some(Remains::new(entries));
    }

    /// Frees the rest of a [recycled](Self::recycle) table, on another thread.
    pub(crate) fn discard_remains(&mut self) {
        if let Some(remains) = self.remains.take() {
            // Without a thread, they are dropped here.
            let _ = std::thread::Builder::new().spawn(move || drop(remains));
        }
    }

    fn make_room(&mut self) {
        let records = self
            .databases
            .values()
            .map(|database| database.totals.records);
        self.remains
            .take_if(|remains| !remains.make_room(records.sum()));
    }

    /// The holders of a name, expired ones included.
    pub(crate) fn get(&self, db: Db, name: &[u8]) -> Option<&NameEntry> {
        let database = self.databases.get(&db)?;
        let hash = self.hasher.hash_one(name);
        database.stripes[database.stripe_of(hash)].find(hash, |entry| entry.name() == name)
    }

    /// Adds a holder, or replaces the one with the same name and token and returns that.
    pub(crate) fn put(&mut self, db: Db, record: NameRecord) -> Option<NameRecord> {
        let hasher = &self.hasher;
        let stripes = self.stripes;
        let database = self
            .databases
            .entry(db)
            .or_insert_with(|| DbTable::new(stripes));
        let hash = hasher.hash_one(record.name());
        let slot = database.stripes[database.stripe_of(hash)].entry(
            hash,
            |entry| entry.name() == record.name(),
            |entry| hasher.hash_one(entry.name()),
        );
        let (before, old, entry) = match slot {
            Slot::Vacant(slot) => (
                Footprint::none(),
                None,
                slot.insert(NameEntry::One(record)).into_mut(),
            ),
            Slot::Occupied(slot) => {
                let entry = slot.into_mut();
                (Footprint::of(entry), entry.put(record), entry)
            }
        };
        let after = Footprint::of(entry);
        database.account(hash, before, after);
        old
    }

    pub(crate) fn remove(&mut self, db: Db, name: &[u8], token: u64) -> Option<NameRecord> {
        let database = self.databases.get_mut(&db)?;
        let hash = self.hasher.hash_one(name);
        let entry = database.stripes[database.stripe_of(hash)]
            .find_mut(hash, |entry| entry.name() == name)?;
        let before = Footprint::of(entry);
        if let (NameEntry::Many(many), 2..) = (&mut *entry, before.totals.records) {
            let old = many.remove(token)?;
            let after = Footprint::of(entry);
            database.account(hash, before, after);
            return Some(old);
        } else if entry.any().token() != token {
            return None;
        }
        Some(match self.delete(db, name)? {
            NameEntry::One(record) => record,
            many @ NameEntry::Many(_) => many.any().clone(),
        })
    }

    /// Removes all records of a name.
    pub(crate) fn delete(&mut self, db: Db, name: &[u8]) -> Option<NameEntry> {
        let database = self.databases.get_mut(&db)?;
        let hasher = &self.hasher;
        let hash = hasher.hash_one(name);
        let stripe = &mut database.stripes[database.stripe_of(hash)];
        let (entry, _) = stripe
            .find_entry(hash, |entry| entry.name() == name)
            .ok()?
            .remove();
        if stripe.capacity() > 8 * stripe.len() + 32 {
            stripe.shrink_to(2 * stripe.len(), |entry| hasher.hash_one(entry.name()));
        }
        database.account(hash, Footprint::of(&entry), Footprint::none());
        Some(entry)
    }

    /// Takes back a [`delete`](Self::delete). The name is free.
    pub(crate) fn reinsert(&mut self, db: Db, entry: NameEntry) {
        let hasher = &self.hasher;
        let stripes = self.stripes;
        let database = self
            .databases
            .entry(db)
            .or_insert_with(|| DbTable::new(stripes));
        let hash = hasher.hash_one(entry.name());
        database.account(hash, Footprint::none(), Footprint::of(&entry));
        database.stripes[database.stripe_of(hash)]
            .insert_unique(hash, entry, |entry| hasher.hash_one(entry.name()));
    }

    /// Empties a database.
    pub(crate) fn clear(&mut self, db: Db) -> Option<DbTable> {
        self.databases.remove(&db)
    }

    /// Takes back a [`clear`](Self::clear).
    pub(crate) fn restore(&mut self, db: Db, database: DbTable) {
        self.databases.insert(db, database);
    }

    /// The databases that have a name, without that of the scripts.
    pub(crate) fn databases(&self) -> impl Iterator<Item = DbUsage> {
        let used = self
            .databases
            .iter()
            .filter(|(db, database)| database.totals.names > 0 && **db != SCRIPTS);
        used.map(|(&db, database)| DbUsage {
            db,
            names: database.totals.names,
            expiring: database.deadlines.len(),
        })
    }

    pub(crate) fn names(&self, db: Db) -> usize {
        self.databases
            .get(&db)
            .map_or(0, |database| database.totals.names)
    }

    /// The bytes of a database's records.
    pub(crate) fn size(&self, db: Db) -> usize {
        self.databases
            .get(&db)
            .map_or(0, |database| database.totals.bytes)
    }

    /// The number of holders, and that of names which are [blocked](BLOCKED).
    pub(crate) fn held_and_blocked(&self) -> (usize, usize) {
        let held = self
            .databases
            .range(..SCRIPTS)
            .map(|(_, database)| database.totals.holders);
        let blocked = self
            .databases
            .range(BLOCKED..)
            .map(|(_, database)| database.totals.names);
        (held.sum(), blocked.sum())
    }

    pub(crate) fn has_blocked(&self) -> bool {
        let blocked = self
            .databases
            .iter()
            .rev()
            .take_while(|(db, _)| **db >= BLOCKED);
        blocked
            .map(|(_, database)| database.totals.names)
            .any(|names| names > 0)
    }

    /// An estimate, in bytes.
    pub(crate) fn memory(&self) -> usize {
        let of =
            |totals: EntryTotals| totals.bytes + totals.records * RECORD_MEMORY + totals.overhead;
        self.databases
            .values()
            .map(|database| database.empty_memory() + of(database.totals))
            .sum()
    }

    /// The holder whose deadline comes first, if one has a TTL.
    pub(crate) fn earliest(&self) -> Option<(Db, &NameRecord)> {
        let firsts = self
            .databases
            .iter()
            .filter_map(|(db, database)| Some((*database.deadlines.first()?, *db, database)));
        let (key, db, database) = firsts.min_by_key(|(key, ..)| *key)?;
        Some((db, database.due(&self.hasher, key)?.earliest()))
    }

    /// The first deadline after `time`. Of a name with several holders, only the earliest counts.
    pub(crate) fn deadline_after(&self, time: u64) -> Option<u64> {
        let after =
            |database: &DbTable| Some(database.deadlines.range((time, u64::MAX)..).next()?.0);
        self.databases.values().filter_map(after).min()
    }

    /// The names of which a holder ends by `time`.
    pub(crate) fn ending_by(&self, time: u64) -> impl Iterator<Item = (Db, &NameEntry)> {
        self.databases.iter().flat_map(move |(db, database)| {
            let keys = database.deadlines.range(..=(time, u64::MAX));
            keys.filter_map(|key| Some((*db, database.due(&self.hasher, *key)?)))
        })
    }

    /// The next stripe of a scan, with its database. A name that exists during the whole scan comes
    /// exactly once.
    pub(crate) fn step(&self, cursor: &mut ScanCursor) -> Option<(Db, &HashTable<NameEntry>)> {
        let (&db, database) = self.databases.range(cursor.db..).next()?;
        let stripe = if db == cursor.db { cursor.stripe } else { 0 };
        *cursor = match stripe + 1 {
            next if next < self.stripes => ScanCursor { db, stripe: next },
            _ => ScanCursor::at(db + 1),
        };
        Some((db, database.stripes.get(stripe)?))
    }

    /// Puts the next locks of a rewrite into the batch, until that has `size` bytes. True if they
    /// were the last.
    pub(crate) fn rewrite(
        &self,
        cursor: &mut ScanCursor,
        copied: Option<&Copied>,
        batch: &mut BatchWriter,
        size: usize,
    ) -> bool {
        // Records that are left out count a little, so that a step stays short.
        let mut skipped = 0;
        while batch.size() + skipped / 16 < size {
            let Some((db, stripe)) = self.step(cursor) else {
                return true;
            };
            for record in stripe.iter().flat_map(NameEntry::iter) {
                if copied.is_some_and(|copied| copied.contains(db, record)) {
                    skipped += record.bytes().len();
                } else if record.is_logged() {
                    batch.put(db, record);
                }
            }
        }
        false
    }

    /// The bytes of a rewrite, at most.
    fn rewrite_size(&self) -> usize {
        let live = |database: &DbTable| {
            database.totals.bytes + database.totals.records * BatchWriter::OVERHEAD
        };
        self.databases.values().map(live).sum()
    }

    /// Whether a rewrite would free more than `slack` bytes, and that many eighths of its own size.
    pub(crate) fn needs_rewrite(&self, eighths: usize, slack: usize) -> bool {
        let size = self.rewrite_size();
        self.logged > size + size / 8 * eighths + slack
    }

    /// The bytes by which the log grows until it has been rewritten, if clients add half as much
    /// meanwhile.
    pub(crate) fn rewrite_space(&self) -> usize {
        // At least half of each batch of a rewrite is the rewrite's.
        let is_rewriting = self.rewritten != self.logged;
        let copied = if is_rewriting { self.rewritten / 2 } else { 0 };
        self.rewrite_size().saturating_sub(copied) / 2 * 3
    }

    /// Records a batch of `size` bytes whose effects the table has.
    pub(crate) fn record_batch(&mut self, header: BatchHeader, size: usize) {
        if header.begins_rewrite {
            self.rewritten = 0;
        }
        self.rewritten += size + BATCH_COST;
        self.logged = if header.ends_rewrite {
            self.rewritten
        } else {
            self.logged + size + BATCH_COST
        };
        self.header = header;
    }

    /// Applies a committed batch. After an error, the table has a part of it.
    pub(crate) fn apply(&mut self, batch: &[u8]) -> Result<(), Damaged> {
        let (header, mut effects) = BatchHeader::read(batch)?;
        if header.ends_rewrite {
            self.copied = None;
        } else if header.begins_rewrite {
            self.copied = Some(Copied::new());
        }
        while !effects.is_empty() {
            self.make_room();
            match Effect::read(&mut effects)? {
                (db, _) if db >= 2 * BLOCKED => return Err(Damaged),
                (db, Effect::Put(record)) => {
                    if let Some(copied) = &mut self.copied {
                        copied.insert(db, &record);
                    }
                    self.put(db, record);
                }
                (db, Effect::Remove { name, token }) => drop(self.remove(db, name, token)),
                (db, Effect::Clear) => self.clear(db).into_iter().for_each(DbTable::discard),
                (db, Effect::Delete(name)) => drop(self.delete(db, name)),
                (_, Effect::Publish) => {}
            }
        }
        self.record_batch(header, batch.len());
        Ok(())
    }

    /// A whole rewrite, in batches of about a megabyte: the log of a new directory.
    pub(crate) fn to_batches(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut cursor = Some(ScanCursor::default());
        let mut is_first = true;
        std::iter::from_fn(move || {
            let mut batch = BatchWriter::default();
            let is_last = self.rewrite(cursor.as_mut()?, None, &mut batch, 1 << 20);
            cursor.take_if(|_| is_last);
            Some(batch.finish(BatchHeader {
                begins_rewrite: std::mem::take(&mut is_first),
                ends_rewrite: is_last,
                ..self.header
            }))
        })
    }
}
