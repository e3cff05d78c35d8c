//! The specification: which locks exist, and until when. It is the same for all subjects, and never
//! calls one.
//!
//! It has one table for the whole cluster. Of shards it knows only where each unit is, and whether
//! it is served.

use std::collections::BTreeMap;

use tenure::Mode;

use super::layout::{KEYS, POSITIONS, Target, UNITS};
use super::script::{LONG, Options, Setting};
use super::waits::Request;
use tenure_test_support::lock_modes::{both, covers};

/// What one acquisition asks of the lock that it has entered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) id: u64,
    pub(crate) mode: Mode,
    pub(crate) deadline: u64,
    /// No renewal goes beyond it.
    pub(crate) cap: u64,
    pub(crate) lock_delay: u64,
    pub(crate) held_until: u64,
    /// The deadline when its shard was exported.
    pub(crate) exported: u64,
}

/// What unconfirmed calls may still do to a lock. The specification follows the subject within
/// these bounds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Doubt {
    pub(crate) may_end: bool,
    pub(crate) may_become: Option<Mode>,
    /// A renewal by so many ticks may arrive at any time.
    pub(crate) renewal: u64,
}

/// A lock, or the piece of a range that lies in one unit. All pieces have the same id.
#[derive(Clone, Debug)]
pub(crate) struct Lock {
    pub(crate) id: u64,
    pub(crate) target: Target,
    pub(crate) unit: usize,
    pub(crate) cover: u16,
    pub(crate) owner: u64,
    pub(crate) group: Option<u64>,
    pub(crate) token: u64,
    pub(crate) holds: Vec<Hold>,
    /// Holds that have expired before the lock. The upgrade of one may still be granted.
    pub(crate) lapsed: Vec<Hold>,
    /// Holds that have gone delay the next grant until then.
    pub(crate) delayed_until: u64,
    /// A node renews it, so the deadline that it reports is below the real end.
    pub(crate) is_automatic: bool,
    pub(crate) has_moved: bool,
    /// The guard of its group has given it up on that node, after it had left.
    pub(crate) given_up_on: Option<usize>,
    /// From then on only the time of a move keeps this range, and its old node may have forgotten
    /// it.
    pub(crate) known_until: u64,
    pub(crate) doubt: Doubt,
    /// The subject did not list it when it was last asked.
    pub(crate) is_missing: bool,
    /// The ticks that its moves and takeovers may have added, beyond its deadline here.
    pub(crate) may_outlast: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    Transaction,
    Session,
    Set,
}

/// A lock as its group remembers it, also after its loss.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) target: Target,
    pub(crate) mode: Mode,
    pub(crate) is_lost: bool,
}

/// A transaction, a session, or the result of `acquire_all`.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Group {
    pub(crate) kind: Kind,
    pub(crate) owner: u64,
    pub(crate) ttl: u64,
    pub(crate) age: Option<u64>,
    /// The deadline of a session or a set on its own node, or the end of a transaction's automatic
    /// renewal.
    pub(crate) until: u64,
    /// The doubt that each of its locks has; see [`Doubt::renewal`].
    pub(crate) renewal: u64,
    pub(crate) members: Vec<Member>,
    pub(crate) is_prepared: bool,
    pub(crate) is_aborted: bool,
    /// Its caller has gone. Some of its locks may be left.
    pub(crate) has_ended: bool,
    /// Its caller has left all of them in place.
    pub(crate) is_detached: bool,
    /// A lock that it has given up may have cost it its life: see "What a fault excuses".
    pub(crate) may_be_over: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum State {
    #[default]
    Served,
    Lapsed,
    Frozen,
    /// Since that tick.
    Exported(u64),
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unit {
    pub(crate) state: State,
    pub(crate) node: usize,
    /// The first unit of its shard.
    pub(crate) shard: usize,
    pub(crate) epoch: u64,
    /// The old node, until it has closed the shard.
    pub(crate) former: Option<usize>,
}

/// The end of a key's lock-delay or minimum hold.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delay {
    pub(crate) earliest: u64,
    pub(crate) latest: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Spec {
    pub(crate) setting: Setting,
    /// A replica heeds only a request's own limit of permits.
    pub(crate) is_of_replica: bool,
    pub(crate) now: u64,
    serial: u64,
    pub(crate) units: [Unit; UNITS],
    pub(crate) locks: Vec<Lock>,
    pub(crate) groups: BTreeMap<u64, Group>,
    /// In the order of arrival.
    pub(crate) requests: Vec<Request>,
    /// They wait on a node that has yet to close their shard, and may close a cycle there.
    pub(crate) stranded: Vec<Request>,
    pub(crate) delays: [Delay; KEYS],
    /// The locks that the present call has ended. A waiter may meet the limit before all of them
    /// have gone.
    pub(crate) ended: usize,
    /// The points at which the present call may have ended a lock or a delay.
    pub(crate) vacated: u16,
    /// Requests wait in a line for slots. At the limit of a shard they fail instead.
    pub(crate) has_line: bool,
    /// The highest token of each key and position.
    pub(crate) highest: [u64; KEYS + POSITIONS],
}

impl Hold {
    /// Until when it delays the next grant, if it ends cleanly or uncleanly at that tick.
    fn delays_until(&self, unclean: Option<u64>) -> u64 {
        let unclean = unclean.filter(|_| self.lock_delay > 0);
        unclean
            .map_or(0, |end| end + self.lock_delay)
            .max(self.held_until)
    }

    pub(crate) fn extend(&mut self, deadline: u64) {
        self.deadline = self.deadline.max(deadline.min(self.cap));
    }
}

impl Unit {
    /// Whether its node serves the holders of its locks. A frozen shard does until its export.
    pub(crate) fn serves_holders(&self) -> bool {
        matches!(self.state, State::Served | State::Frozen)
    }

    /// Whether that node has the unit's locks, and does not serve their holders.
    pub(crate) fn is_kept_by(&self, node: usize) -> bool {
        self.former == Some(node) || self.node == node && !self.serves_holders()
    }
}

impl Lock {
    pub(crate) fn deadline(&self) -> u64 {
        self.holds
            .iter()
            .map(|hold| hold.deadline)
            .max()
            .unwrap_or(0)
    }

    pub(crate) fn mode(&self) -> Mode {
        self.holds
            .iter()
            .map(|hold| hold.mode)
            .reduce(both)
            .unwrap_or_default()
    }

    /// Until when the holds that were left or have expired delay the next grant.
    fn delay_of_former_holds(&self) -> u64 {
        let lapsed = self.lapsed.iter();
        let delays = lapsed.map(|hold| hold.delays_until(Some(hold.deadline)));
        delays.fold(self.delayed_until, u64::max)
    }

    /// Takes back a hold that has expired, if the others cover its mode and its `max_hold` is not
    /// over.
    pub(crate) fn revive(&mut self, id: u64, now: u64) {
        let mode = self.mode();
        let is_good = |hold: &mut Hold| hold.id == id && hold.cap > now && covers(mode, hold.mode);
        self.holds.extend(self.lapsed.extract_if(.., is_good));
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        self.doubt != Doubt::default()
    }
}

impl Spec {
    /// Whether one token fits all of the target.
    pub(crate) fn is_in_one_epoch(&self, target: Target) -> bool {
        let mut pairs = self.units_of(target).windows(2);
        pairs.all(|pair| (pair[0].node, pair[0].epoch) == (pair[1].node, pair[1].epoch))
    }

    pub(crate) fn new(setting: Setting) -> Self {
        Self {
            setting,
            is_of_replica: false,
            now: 0,
            serial: 0,
            units: Default::default(),
            locks: vec![],
            groups: BTreeMap::new(),
            requests: vec![],
            stranded: vec![],
            delays: Default::default(),
            ended: 0,
            vacated: 0,
            has_line: false,
            highest: Default::default(),
        }
    }

    pub(crate) fn next_id(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(crate) fn lock(&self, id: u64) -> Option<&Lock> {
        self.locks.iter().find(|lock| lock.id == id)
    }

    /// The ticks until a lock ends, unless it outlasts the run.
    pub(crate) fn time_left(&self, id: u64) -> Option<u64> {
        self.lock(id)?
            .deadline()
            .checked_sub(self.now)
            .filter(|&left| left < LONG / 2)
    }

    pub(crate) fn pieces(&mut self, id: u64) -> impl Iterator<Item = &mut Lock> {
        self.locks.iter_mut().filter(move |lock| lock.id == id)
    }

    pub(crate) fn locks_of(&mut self, group: u64) -> impl Iterator<Item = &mut Lock> {
        self.locks
            .iter_mut()
            .filter(move |lock| lock.group == Some(group))
    }

    pub(crate) fn group(&mut self, id: u64) -> &mut Group {
        self.groups
            .get_mut(&id)
            .expect("a group stays while it has a caller or a lock")
    }

    pub(crate) fn units_of(&self, target: Target) -> &[Unit] {
        &self.units[target.units(self.setting.routing)]
    }

    pub(crate) fn is_served(&self, target: Target) -> bool {
        self.units_of(target)
            .iter()
            .all(|unit| unit.state == State::Served)
    }

    /// Whether its holder may get a confirmation.
    pub(crate) fn may_confirm(&self, target: Target) -> bool {
        self.units_of(target).iter().all(Unit::serves_holders)
    }

    /// Whether its holder has to get a confirmation. A divided range may have to wait for the close
    /// of the old shard.
    pub(crate) fn must_confirm(&self, target: Target) -> bool {
        let units = self.units_of(target);
        self.may_confirm(target)
            && (units.len() == 1 || units.iter().all(|unit| unit.former.is_none()))
    }

    /// Whether the node of this lock tells its state. Calls for a range wait while another piece of
    /// it is not served.
    pub(crate) fn is_listed(&self, lock: &Lock) -> bool {
        !self
            .units_of(lock.target)
            .iter()
            .any(|unit| unit.is_kept_by(self.units[lock.unit].node))
    }

    /// Whether no guard on that node can reach the lock.
    pub(crate) fn has_left(&self, lock: &Lock, node: usize) -> bool {
        (self.units_of(lock.target).iter()).all(|unit| unit.node != node)
    }

    /// Whether a session is over, or another group has lost a lock.
    pub(crate) fn is_over(&self, group: u64) -> bool {
        let group = &self.groups[&group];
        match group.kind {
            Kind::Session => group.until <= self.now,
            _ => group.is_aborted || group.members.iter().any(|member| member.is_lost),
        }
    }

    /// The hold of an acquisition that is granted now.
    pub(crate) fn hold(&self, request: &Request) -> Hold {
        let Options {
            lock_delay,
            min_hold,
            max_hold,
            ..
        } = request.options;
        // These lengths count from the end of the present tick.
        let after = |length| (length > 0).then_some(self.now + 1 + length);
        let cap = after(max_hold).unwrap_or(u64::MAX);
        let deadline = match request.group.map(|group| &self.groups[&group]) {
            Some(session) if session.kind == Kind::Session => session.until.min(cap),
            Some(group) => group.until.max(self.now + request.ttl),
            None => after(max_hold).unwrap_or(self.now + request.ttl),
        };
        let held_until = after(min_hold).unwrap_or(0);
        Hold {
            id: request.id,
            mode: request.mode,
            deadline,
            cap,
            lock_delay,
            held_until,
            exported: 0,
        }
    }

    /// Ends these locks, cleanly or uncleanly at that tick.
    pub(crate) fn end(&mut self, unclean: Option<u64>, which: impl Fn(&Lock) -> bool) {
        for lock in self.locks.extract_if(.., |lock| which(lock)) {
            self.vacated |= lock.cover;
            self.ended += usize::from(!self.requests.is_empty());
            if let Target::Key(key) = lock.target {
                let until = |end: &dyn Fn(&Hold) -> Option<u64>| {
                    let holds = lock.holds.iter().map(|hold| hold.delays_until(end(hold)));
                    holds.fold(lock.delay_of_former_holds(), u64::max)
                };
                let earliest = until(&|hold| unclean.map(|end| end.min(hold.deadline)));
                let latest = if lock.is_in_doubt() {
                    until(&|_| Some(self.now + 1))
                } else {
                    earliest
                };
                let delay = &mut self.delays[key];
                (delay.earliest, delay.latest) =
                    (delay.earliest.max(earliest), delay.latest.max(latest));
            }
            let members = self
                .groups
                .values_mut()
                .flat_map(|group| &mut group.members);
            members
                .filter(|member| member.id == lock.id)
                .for_each(|member| member.is_lost = true);
        }
    }

    /// Releases one hold of a lock, and the lock with its last one.
    pub(crate) fn leave(&mut self, id: u64, hold: u64) {
        for lock in self.pieces(id) {
            for left in lock.holds.extract_if(.., |other| other.id == hold) {
                lock.delayed_until = lock.delayed_until.max(left.held_until);
            }
        }
        self.end(None, |lock| lock.holds.is_empty());
    }

    pub(crate) fn revoke(&mut self, key: usize) {
        self.end(Some(self.now + 1), |lock| lock.target == Target::Key(key));
    }

    /// Ends all that is past its deadline (I4). A lock in doubt stays until its shard is served and
    /// can tell.
    pub(crate) fn expire(&mut self) {
        let (now, units) = (self.now, self.units);
        let is_running = |lock: &Lock| match units[lock.unit].state {
            State::Served | State::Frozen => true,
            State::Exported(_) => false,
            State::Lapsed => !lock.is_in_doubt(),
        };
        for lock in self
            .locks
            .iter_mut()
            .filter(|lock| is_running(lock) && lock.deadline() > now)
        {
            let over = lock.holds.extract_if(.., |hold| hold.deadline <= now);
            lock.lapsed.extend(over);
        }
        self.end(Some(now), |lock| {
            is_running(lock) && lock.deadline() <= now && !lock.doubt.may_end
        });
        self.end(None, |lock| is_running(lock) && lock.deadline() <= now);
        let users = self
            .locks
            .iter()
            .map(|lock| lock.group)
            .chain(self.requests.iter().map(|request| request.group));
        self.groups
            .retain(|&id, group| !group.has_ended || users.clone().any(|user| user == Some(id)));
    }

    pub(crate) fn export(&mut self, unit: usize) {
        let locks = self.locks.iter_mut().filter(|lock| lock.unit == unit);
        locks
            .flat_map(|lock| &mut lock.holds)
            .for_each(|hold| hold.exported = hold.deadline);
    }

    /// Adds the time since the export to all that the unit has.
    pub(crate) fn import(&mut self, unit: usize, exported_at: u64) {
        let transit = self.now - exported_at;
        let shift = |tick: u64| {
            if tick > exported_at {
                tick.saturating_add(transit)
            } else {
                tick
            }
        };
        for lock in self.locks.iter_mut().filter(|lock| lock.unit == unit) {
            (lock.has_moved, lock.delayed_until) = (true, shift(lock.delay_of_former_holds()));
            lock.lapsed.clear();
            if transit > 0 && !lock.target.is_key() {
                lock.known_until = lock.known_until.min(lock.holds[0].exported);
            }
            // The renewal of a transaction that is on the new node already ends when it was to end.
            let is_transaction = |group| self.groups[&group].kind == Kind::Transaction;
            let stays = lock.is_automatic && lock.group.is_some_and(is_transaction);
            lock.may_outlast += if stays { transit } else { 0 };
            let shift = |tick| if stays { tick } else { shift(tick) };
            for hold in &mut lock.holds {
                (hold.deadline, hold.cap, hold.held_until) = (
                    shift(hold.exported),
                    shift(hold.cap),
                    shift(hold.held_until),
                );
            }
        }
        for delay in &mut self.delays[2 * unit..2 * unit + 2] {
            (delay.earliest, delay.latest) = (shift(delay.earliest), shift(delay.latest));
        }
        self.allow_passing_in_cycles();
    }

    /// Forgets all that the unit has, after a crash or a takeover.
    pub(crate) fn wipe(&mut self, unit: usize) {
        // A range is lost as a whole. A node that finds that out stops renewing its other pieces.
        let routing = self.setting.routing;
        for lock in self.locks.iter_mut().filter(|lock| lock.is_automatic) {
            lock.doubt.may_end |= lock.target.units(routing).contains(&unit);
        }
        self.end(None, |lock| lock.unit == unit);
        self.delays[2 * unit..2 * unit + 2].fill(Delay::default());
    }
}
