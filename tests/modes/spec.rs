//! What a lock manager does, written for clarity.

use std::collections::{BTreeMap, VecDeque};

use tenure::{Loss, Mode};

use super::lock_modes::{both, covers, may_be_beside};

pub(crate) const KEYS: u64 = 3;
/// As many may be open at once.
pub(crate) const SESSIONS: usize = 2;
/// The owner of the first of them.
pub(crate) const FIRST_OF_SESSIONS: u64 = 8;

/// What an acquisition asks for. Lengths are in ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wish {
    pub(crate) key: u64,
    pub(crate) owner: u64,
    pub(crate) ttl: u64,
    pub(crate) mode: Mode,
    pub(crate) reentrant: bool,
    pub(crate) lock_delay: u64,
    pub(crate) min_hold: u64,
    /// The manager renews it for so long.
    pub(crate) max_hold: Option<u64>,
    pub(crate) session: Option<usize>,
}

/// What one acquisition asks of the lease that it is in.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) mode: Mode,
    /// In a session, the end of time or the cap.
    pub(crate) deadline: u64,
    /// No renewal goes beyond.
    pub(crate) cap: u64,
    /// The manager renews it up to the cap, so that this is its deadline.
    pub(crate) kept: bool,
    pub(crate) lock_delay: u64,
    pub(crate) min_until: u64,
    /// It may have no guard, as far as the manager knows.
    pub(crate) unguarded: bool,
    /// It was granted to a waiter that has not taken notice.
    pub(crate) offered: bool,
    /// The grant whose token it has kept when another entry upgraded the lease.
    pub(crate) former: Option<u64>,
}

/// A lease, as the specification has it: the sum of its entries. Its number is that of the grant.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) owner: u64,
    pub(crate) session: Option<usize>,
    /// By number, lapsed ones included.
    pub(crate) entries: BTreeMap<u64, Entry>,
    /// What entries that were left keep the key free for.
    pub(crate) left_until: u64,
}

/// The holder of a lease that waits for others to leave before it gets a stronger mode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Upgrader {
    pub(crate) waiter: u64,
    pub(crate) grant: u64,
    pub(crate) entry: u64,
    pub(crate) mode: Mode,
    pub(crate) ttl: u64,
}

#[derive(Debug, Default)]
pub(crate) struct KeySpec {
    pub(crate) held: BTreeMap<u64, Held>,
    /// In the order in which they came.
    pub(crate) upgraders: Vec<Upgrader>,
    pub(crate) queue: VecDeque<(u64, Wish)>,
    pub(crate) kept_until: u64,
}

/// The specification.
#[derive(Debug, Default)]
pub(crate) struct Spec {
    pub(crate) now: u64,
    pub(crate) grants: u64,
    pub(crate) entries: u64,
    pub(crate) keys: BTreeMap<u64, KeySpec>,
    /// TTL and deadline of those that are open.
    pub(crate) sessions: [Option<(u64, u64)>; SESSIONS],
    /// Answers to waiters that have not been told yet.
    pub(crate) answers: BTreeMap<u64, Told>,
    /// How each lease has ended that has. An upgrade ends none.
    pub(crate) losses: BTreeMap<u64, Loss>,
    /// Leases that have become others by an upgrade, and the entry that has done it if no other one has stayed.
    pub(crate) became: BTreeMap<u64, (u64, Option<u64>)>,
}

/// What one that waits is told.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Told {
    /// The grant, and the entry.
    Granted(u64, u64),
    SessionOver,
    /// The lease that was to be upgraded is over.
    Lapsed,
    /// It waited for a lease of its own owner's.
    Deadlock,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Answer {
    /// The grant, and the entry.
    Granted(u64, u64),
    Held,
    Delayed,
    SessionOver,
    Lapsed,
    Deadlock,
}

impl KeySpec {
    /// The number of the lease that a grant names: its own, or that after an upgrade which an entry has outlived.
    fn current(&self, grant: u64) -> u64 {
        let has_it = |held: &Held| held.entries.values().any(|it| it.former == Some(grant));
        self.held
            .iter()
            .find(|it| has_it(it.1))
            .map_or(grant, |it| *it.0)
    }

    pub(crate) fn get(&self, grant: u64) -> Option<&Held> {
        self.held.get(&self.current(grant))
    }

    pub(crate) fn get_mut(&mut self, grant: u64) -> Option<&mut Held> {
        self.held.get_mut(&self.current(grant))
    }

    fn admits(&self, mode: Mode, now: u64) -> bool {
        let mut others = self.held.values().map(|held| held.mode(now));
        let is_spare = match mode {
            Mode::Permit { of } => self.held.len() < of as usize,
            _ => true,
        };
        is_spare && others.all(|other| may_be_beside(mode, other))
    }

    /// Whether the owner's own leases alone keep out an acquisition that would enter one and can't. Once the owner
    /// has upgraded one of them, it may.
    pub(crate) fn bars_its_own(&self, wish: &Wish, now: u64) -> bool {
        let own = |held: &Held| held.owner == wish.owner;
        let mut upgrades = self.upgraders.iter().map(|it| self.get(it.grant));
        let held = self.held.iter().filter(|(_, held)| own(held));
        let alone = Self {
            held: held.map(|(&grant, held)| (grant, held.clone())).collect(),
            ..Self::default()
        };
        let is_upgrading = upgrades.any(|held| held.is_some_and(own));
        wish.reentrant && !is_upgrading && !alone.admits(wish.mode, now)
    }

    /// Whether another holder waits for this one to leave, and this one would wait for that one.
    fn is_deadlocked(&self, held: &Held, wanted: Mode, now: u64) -> bool {
        self.upgraders.iter().any(|other| {
            self.get(other.grant).is_some_and(|theirs| {
                let theirs = theirs.mode(now);
                !may_be_beside(wanted, theirs)
                    && !may_be_beside(both(theirs, other.mode), held.mode(now))
            })
        })
    }

    fn busy(&self) -> Answer {
        if self.held.is_empty() {
            Answer::Delayed
        } else {
            Answer::Held
        }
    }
}

impl Held {
    fn lasting(&self, now: u64) -> impl Iterator<Item = (&u64, &Entry)> {
        self.entries
            .iter()
            .filter(move |(_, entry)| entry.deadline > now)
    }

    /// The weakest mode that covers those of all entries that last. If an exclusive lease has left permits and
    /// others, it stays exclusive.
    pub(crate) fn mode(&self, now: u64) -> Mode {
        let is_permit = |entry: &Entry| matches!(entry.mode, Mode::Permit { .. });
        // Of several permits, the one that lasts longest counts.
        let permits = self.lasting(now).filter(|(_, entry)| is_permit(entry));
        let permit = permits.max_by_key(|&(number, entry)| (entry.deadline, *number));
        let others = self.lasting(now).filter(|(_, entry)| !is_permit(entry));
        let modes = others.chain(permit).map(|(_, entry)| entry.mode);
        modes.reduce(both).unwrap_or_default()
    }

    /// The entry that lasts longest.
    fn longest(&self) -> &Entry {
        let last = |it: &(&u64, &Entry)| (it.1.deadline, *it.0);
        let longest = self.entries.iter().max_by_key(last);
        longest.expect("it has an entry").1
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.longest().deadline
    }

    /// The manager renews what it lasts by.
    pub(crate) fn kept(&self) -> bool {
        self.entries.values().any(|entry| entry.kept)
    }

    pub(crate) fn count(&self, now: u64) -> u32 {
        u32::try_from(self.lasting(now).count()).expect("a few")
    }

    /// Whether an entry has not lapsed.
    pub(crate) fn lasts(&self, entry: u64, now: u64) -> bool {
        let entry = self.entries.get(&entry);
        entry.is_some_and(|entry| entry.deadline > now)
    }

    /// Whether the guard of an entry is good: it lasts, or others hold for it all that it had.
    pub(crate) fn is_good(&self, entry: u64, now: u64) -> bool {
        let covers = |entry: &Entry| entry.deadline > now || covers(self.mode(now), entry.mode);
        self.entries.get(&entry).is_some_and(covers)
    }

    /// An upgrade is a new grant, which an entry past its `max_hold` does not get.
    fn may_upgrade(&self, entry: u64, now: u64) -> bool {
        self.is_good(entry, now) && self.entries[&entry].cap > now
    }

    /// The entry that a release by the present token, or by a former one, gives back.
    fn by_token(&self, former: Option<u64>, now: u64) -> Option<u64> {
        let named = self
            .lasting(now)
            .filter(|(_, entry)| former.is_none() || entry.former == former);
        let first =
            named.max_by_key(|&(number, entry)| (entry.former == former, entry.unguarded, number));
        first.map(|it| *it.0)
    }
}

fn extend(entry: &mut Entry, deadline: u64) {
    entry.deadline = entry.deadline.max(deadline.min(entry.cap));
}

impl Spec {
    pub(crate) fn key(&mut self, number: u64) -> &mut KeySpec {
        self.keys.entry(number).or_default()
    }

    /// The entry that a wish asks for now.
    fn entry(&mut self, wish: &Wish) -> (u64, Entry) {
        self.entries += 1;
        let after = |length: u64| self.now + 1 + length;
        let cap = wish.max_hold.map(after);
        let plain =
            cap.is_none() && wish.session.is_none() && (wish.lock_delay, wish.min_hold) == (0, 0);
        let entry = Entry {
            mode: wish.mode,
            deadline: cap.unwrap_or(match wish.session {
                Some(_) => u64::MAX,
                None => self.now + wish.ttl,
            }),
            cap: cap.unwrap_or(u64::MAX),
            kept: cap.is_some(),
            lock_delay: wish.lock_delay,
            min_until: match wish.min_hold {
                0 => 0,
                hold => after(hold),
            },
            unguarded: plain,
            offered: false,
            former: None,
        };
        (self.entries, entry)
    }

    fn grant(&mut self, wish: &Wish) -> (u64, u64) {
        self.grants += 1;
        let (number, entry) = self.entry(wish);
        let held = Held {
            owner: wish.owner,
            session: wish.session,
            entries: BTreeMap::from([(number, entry)]),
            left_until: 0,
        };
        let grant = self.grants;
        self.key(wish.key).held.insert(grant, held);
        (grant, number)
    }

    /// Enters a lease that the owner holds.
    fn enter(&mut self, wish: &Wish) -> Option<(u64, u64)> {
        let now = self.now;
        let enters = |held: &Held| {
            held.owner == wish.owner
                && held.session == wish.session
                && covers(held.mode(now), wish.mode)
        };
        let held = &self.key(wish.key).held;
        let (&grant, _) = held.iter().find(|(_, held)| enters(held))?;
        let (number, mut entry) = self.entry(wish);
        entry.unguarded = false;
        let held = self.key(wish.key).get_mut(grant)?;
        held.entries.insert(number, entry);
        Some((grant, number))
    }

    /// What a waiter is told. It lasts for its TTL, until the waiter takes notice.
    fn offer(&mut self, waiter: u64, wish: &Wish, grant: u64, entry: u64) {
        let now = self.now;
        self.answers.insert(waiter, Told::Granted(grant, entry));
        let held = self.key(wish.key).get_mut(grant);
        let held = held.and_then(|held| held.entries.get_mut(&entry));
        let offered = held.expect("it was granted");
        offered.offered = true;
        if offered.kept && wish.session.is_none() {
            offered.deadline = (now + wish.ttl.max(3)).min(offered.cap);
        }
    }

    /// A waiter has taken notice of its lease.
    pub(crate) fn take(&mut self, grant: u64, entry: u64) {
        let found = self.find(grant);
        let held = found.and_then(|(number, _)| self.key(number).get_mut(grant));
        if let Some(taken) = held.and_then(|held| held.entries.get_mut(&entry)) {
            taken.offered = false;
            if taken.kept {
                taken.deadline = taken.cap;
            }
        }
    }

    pub(crate) fn acquire(&mut self, wish: &Wish) -> Answer {
        if wish
            .session
            .is_some_and(|slot| self.sessions[slot].is_none())
        {
            return Answer::SessionOver;
        }
        if wish.reentrant
            && let Some((grant, entry)) = self.enter(wish)
        {
            return Answer::Granted(grant, entry);
        }
        let now = self.now;
        let key = self.key(wish.key);
        let first = key.queue.is_empty() && key.upgraders.is_empty();
        if !first || !key.admits(wish.mode, now) || key.kept_until > now {
            return key.busy();
        }
        let (grant, entry) = self.grant(wish);
        Answer::Granted(grant, entry)
    }

    pub(crate) fn upgrade(&mut self, (grant, entry): (u64, u64), mode: Mode, ttl: u64) -> Answer {
        let now = self.now;
        let Some((number, held)) = self.find(grant) else {
            return Answer::Lapsed;
        };
        if !held.is_good(entry, now) {
            return Answer::Lapsed;
        }
        if covers(held.mode(now), mode) {
            let grant = self.key(number).current(grant);
            let held = self.key(number).get_mut(grant);
            let entries = &mut held.expect("it was found").entries;
            let own = entries.get_mut(&entry).expect("it is good");
            own.mode = both(own.mode, mode);
            own.former = None;
            return Answer::Granted(grant, entry);
        }
        let wanted = both(held.mode(now), mode);
        if self.key(number).is_deadlocked(&held, wanted, now) {
            return Answer::Deadlock;
        }
        if !held.may_upgrade(entry, now) {
            return Answer::Lapsed;
        }
        let upgraded = self.try_upgrade(number, (grant, entry), mode, ttl);
        upgraded.map_or(Answer::Held, |new| Answer::Granted(new, entry))
    }

    fn try_upgrade(
        &mut self,
        number: u64,
        (grant, entry): (u64, u64),
        mode: Mode,
        ttl: u64,
    ) -> Option<u64> {
        let now = self.now;
        let key = self.key(number);
        let grant = key.current(grant);
        let mode = both(key.get(grant)?.mode(now), mode);
        let mut others = key.held.iter().filter(|it| *it.0 != grant);
        if others.any(|(_, held)| !may_be_beside(mode, held.mode(now))) || key.kept_until > now {
            return None;
        }
        let mut held = key.held.remove(&grant)?;
        let before = held.clone();
        held.entries.retain(|&number, it| {
            it.former = (number != entry).then(|| it.former.unwrap_or(grant));
            let stays = before.is_good(number, now);
            if !stays && !it.offered {
                let until = it.min_until.max(it.deadline + it.lock_delay);
                held.left_until = held.left_until.max(until);
            }
            stays
        });
        let own = held.entries.get_mut(&entry).expect("it is good");
        own.mode = mode;
        extend(own, now + ttl);
        self.grants += 1;
        let new = self.grants;
        self.became
            .insert(grant, (new, (held.entries.len() == 1).then_some(entry)));
        let owner = held.owner;
        self.key(number).held.insert(new, held);
        self.let_enter(number, owner);
        Some(new)
    }

    /// Ends a lease, cleanly or since then.
    pub(crate) fn end(&mut self, number: u64, grant: u64, loss: Loss, unclean: Option<u64>) {
        let now = self.now;
        let key = self.key(number);
        if let Some(held) = key.held.remove(&grant) {
            let by_entry = |entry: &Entry| {
                let lapsed = (entry.deadline <= now).then_some(entry.deadline);
                let delayed = lapsed.or(unclean).filter(|_| entry.lock_delay > 0);
                let delayed = delayed.map_or(0, |end| end + entry.lock_delay);
                delayed.max(entry.min_until)
            };
            let taken = held.entries.values().filter(|entry| !entry.offered);
            let until = taken.map(by_entry).max();
            let until = until.unwrap_or(0).max(held.left_until);
            if until > now {
                key.kept_until = key.kept_until.max(until);
            }
            self.losses.insert(grant, loss);
        }
    }

    /// Gives back one of its entries, by its guard if that is good, or by token. Returns whether the entry was
    /// there. A `cancelled` entry, which no caller has had, leaves nothing behind.
    pub(crate) fn leave(&mut self, grant: u64, entry: Option<u64>, cancelled: bool) -> bool {
        let now = self.now;
        let Some((number, found)) = self.find(grant) else {
            return false;
        };
        let (named, grant) = (grant, self.key(number).current(grant));
        let entry = entry.or_else(|| found.by_token((named != grant).then_some(named), now));
        let Some(entry) = entry.filter(|&entry| found.is_good(entry, now)) else {
            return false;
        };
        let held = self.key(number).get_mut(grant);
        let held = held.expect("it was found");
        let left = held.entries.remove(&entry).expect("it is good");
        if !cancelled {
            held.left_until = held.left_until.max(left.min_until);
        }
        if held.lasting(now).count() == 0 {
            self.end(number, grant, Loss::Released, None);
        }
        true
    }

    /// Prolongs the entry of a guard, or by token all that last; says whether there is one.
    pub(crate) fn renew(&mut self, grant: u64, entry: Option<u64>, ttl: u64) -> bool {
        let now = self.now;
        match self.find(grant) {
            Some((number, found))
                if found.session.is_none() && entry.is_none_or(|it| found.is_good(it, now)) =>
            {
                let held = self.key(number).get_mut(grant);
                for (&number, it) in &mut held.expect("it was found").entries {
                    if entry.map_or(it.deadline > now, |entry| entry == number) {
                        extend(it, now + ttl);
                    }
                }
                true
            }
            _ => false,
        }
    }

    /// Those of the owner's that wait and would enter what it holds, do.
    fn let_enter(&mut self, number: u64, owner: u64) {
        for (waiter, wish) in std::mem::take(&mut self.key(number).queue) {
            let own = wish.reentrant && wish.owner == owner;
            if let Some((grant, entry)) = own.then(|| self.enter(&wish)).flatten() {
                self.offer(waiter, &wish, grant, entry);
            } else {
                self.key(number).queue.push_back((waiter, wish));
            }
        }
    }

    pub(crate) fn serve(&mut self) {
        for number in 0..KEYS {
            while self.serve_one(number) || self.tell_barred(number) {}
        }
    }

    /// Refuses a waiter that waits for a lease of its own owner. Returns whether there was one.
    fn tell_barred(&mut self, number: u64) -> bool {
        let now = self.now;
        let key = self.key(number);
        let barred = |(_, wish): &(u64, Wish)| key.bars_its_own(wish, now);
        let Some(at) = key.queue.iter().position(barred) else {
            return false;
        };
        let told = key.queue.remove(at).map(|(waiter, _)| waiter);
        self.answers.extend(told.map(|it| (it, Told::Deadlock)));
        true
    }

    /// Answers the first waiter if that is possible. Returns whether it was.
    fn serve_one(&mut self, number: u64) -> bool {
        let now = self.now;
        let key = self.key(number);
        for (at, upgrader) in key.upgraders.clone().into_iter().enumerate() {
            let Upgrader {
                waiter,
                grant,
                entry,
                mode,
                ttl,
            } = upgrader;
            let good = |held: &Held| held.may_upgrade(entry, now);
            let told = if self.key(number).get(grant).is_some_and(good) {
                let upgraded = self.try_upgrade(number, (grant, entry), mode, ttl);
                upgraded.map(|new| Told::Granted(new, entry))
            } else {
                Some(Told::Lapsed)
            };
            if let Some(told) = told {
                self.answers.insert(waiter, told);
                self.key(number).upgraders.remove(at);
                return true;
            }
        }
        let key = self.key(number);
        if !key.upgraders.is_empty() {
            return false;
        }
        let Some(&(waiter, wish)) = key.queue.front() else {
            return false;
        };
        if !key.admits(wish.mode, now) || key.kept_until > now {
            return false;
        }
        key.queue.pop_front();
        let (grant, entry) = self.grant(&wish);
        self.offer(waiter, &wish, grant, entry);
        self.let_enter(number, wish.owner);
        true
    }

    /// Ends a session, which was closed or is over since then. The waiters are still to be served: other
    /// sessions may be over as well.
    pub(crate) fn end_session(&mut self, slot: usize, unclean: Option<u64>) {
        self.sessions[slot] = None;
        for number in 0..KEYS {
            let key = self.key(number);
            let (gone, stay): (VecDeque<_>, _) =
                (key.queue.drain(..)).partition(|(_, wish)| wish.session == Some(slot));
            key.queue = stay;
            let in_it =
                |(&grant, held): (&u64, &Held)| (held.session == Some(slot)).then_some(grant);
            let held: Vec<u64> = key.held.iter().filter_map(in_it).collect();
            for (waiter, _) in gone {
                self.answers.insert(waiter, Told::SessionOver);
            }
            for grant in held {
                self.end(number, grant, Loss::SessionOver, unclean);
            }
        }
    }

    /// Time passes, and then the wheel turns.
    pub(crate) fn pass(&mut self, ticks: u64) {
        self.now += ticks;
        let now = self.now;
        for number in 0..KEYS {
            let over = |(&grant, held): (&u64, &Held)| {
                let longest = held.longest();
                let loss = if longest.deadline >= longest.cap {
                    Loss::MaxHold
                } else {
                    Loss::Expired
                };
                (longest.deadline <= now).then_some((grant, loss, longest.deadline))
            };
            let over: Vec<_> = self.key(number).held.iter().filter_map(over).collect();
            for (grant, loss, deadline) in over {
                let session = self.find(grant).and_then(|(_, held)| held.session);
                let ends = session.and_then(|slot| self.sessions[slot]);
                // Its session may have been over before.
                match ends {
                    Some((_, ends)) if ends < deadline => {}
                    _ => self.end(number, grant, loss, Some(deadline)),
                }
            }
        }
        for slot in 0..SESSIONS {
            if let Some((_, deadline)) = self.sessions[slot]
                && deadline <= now
            {
                self.end_session(slot, Some(deadline));
            }
        }
        self.serve();
    }

    pub(crate) fn find(&self, grant: u64) -> Option<(u64, Held)> {
        let mut keys = self.keys.iter();
        keys.find_map(|(&number, key)| Some((number, key.get(grant)?.clone())))
    }

    /// The deadline of a lease: its own, or its session's if that is earlier.
    pub(crate) fn until(&self, held: &Held) -> u64 {
        let session = held.session.and_then(|slot| self.sessions[slot]);
        session.map_or(held.deadline(), |(_, ends)| held.deadline().min(ends))
    }

    /// Whether the manager renews a lease, so that its wheel must not be late.
    pub(crate) fn keeps(&self) -> bool {
        let mut held = self.keys.values().flat_map(|key| key.held.values());
        held.any(|held| held.kept() && held.session.is_none())
    }
}
