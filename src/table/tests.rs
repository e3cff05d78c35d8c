//! The table with narrow words, where every wrap is near; one thread, the clock set by hand.

mod cells;
mod deferred;
mod hints;
mod locals;
mod resizes;
mod sharing;
mod short_paths;
mod token_limit;
mod walks;
mod words;

use super::*;
use crate::types::{HashSeed, OwnerId, Tick, Token};

type Small = Table<Narrow>;

struct Bench {
    table: Small,
    local: TableLocal,
}

impl Bench {
    fn new(buckets: usize) -> Self {
        Self::of(Table::new(buckets, BucketHasher::new(&HashSeed::new(1))).expect("memory"))
    }

    fn of(table: Small) -> Self {
        let local = table.local(Arc::new(ThreadCounters::default()));
        Self { table, local }
    }

    fn name(&self, key: u128, token: Token) -> GrantId {
        let key = crate::Key::from_raw(key);
        GrantId {
            key,
            hash: self.table.hash(key),
            token,
            hold: crate::table::BY_TOKEN,
        }
    }

    /// A request for an exclusive lease, from outside the key's queue.
    fn ask(&self, key: u128, ttl: u64, at_least: Token) -> GrantAsk {
        let GrantId { key, hash, .. } = self.name(key, Token::NONE);
        GrantAsk {
            key,
            hash,
            owner: OwnerId(1),
            deadline: self.local.tick + ttl,
            at_least,
            admitted: false,
            mode: Mode::Exclusive,
            permits_held: 0,
            permit_limit: u32::MAX,
        }
    }

    /// The same from the head of the queue.
    fn ask_as_head(&self, key: u128, at_least: Token) -> GrantAsk {
        let mut ask = self.ask(key, 10, at_least);
        ask.admitted = true;
        ask
    }

    fn grant_at_least(
        &mut self,
        key: u128,
        ttl: u64,
        at_least: Token,
    ) -> Result<TableGrant, GrantRefusal> {
        let ask = self.ask(key, ttl, at_least);
        self.table.grant(&mut self.local, &ask)
    }

    /// The fast path that walks a short chain.
    fn grant_chain(&mut self, ask: &GrantAsk, is_live: fn(Tick) -> bool) -> ChainGrant<'_> {
        let (Self { table, local }, stamp) = (self, DeadlineStamp::new::<Narrow>(ask.deadline));
        table.grant_chain(local, ask, Given::Pinned, |_| stamp, is_live)
    }

    /// Whether a request for the key is refused because of a lease.
    fn is_held(&mut self, key: u128) -> bool {
        matches!(
            self.grant_at_least(key, 10, Token::NONE),
            Err(GrantRefusal::Held { .. })
        )
    }

    fn grant(&mut self, key: u128, ttl: u64) -> TableGrant {
        self.grant_at_least(key, ttl, Token::NONE).expect("free")
    }

    fn release(&mut self, key: u128, granted: TableGrant) -> Result<(), LeaseMiss> {
        let name = self.name(key, granted.token);
        self.table.release(&mut self.local, granted.handle, &name)
    }

    /// Releases the leases of the keys from 0 on.
    fn release_all(&mut self, held: impl IntoIterator<Item = TableGrant>) {
        for (key, granted) in (0..).zip(held) {
            assert_eq!(self.release(key, granted), Ok(()));
        }
    }

    fn release_fast(&mut self, granted: TableGrant) -> bool {
        let TableGrant { handle, token, .. } = granted;
        self.table.release_fast(&mut self.local, handle, token)
    }

    fn release_by_key(&mut self, key: u128, token: Token) -> Result<(), LeaseMiss> {
        let name = self.name(key, token);
        self.table.release_by_key(&mut self.local, &name)
    }

    /// The deadline of the lease.
    fn validate(&mut self, key: u128, token: Token) -> Result<Tick, LeaseMiss> {
        let name = self.name(key, token);
        let found = self.table.validate(&mut self.local, &name)?;
        Ok(found.contents.deadline)
    }

    /// Puts the mark of a queue.
    fn mark(&mut self, key: u128) -> Marked {
        let GrantId { key, hash, .. } = self.name(key, Token::NONE);
        self.table.put_mark(&mut self.local, key, hash)
    }

    fn unmark(&mut self, key: u128) {
        let GrantId { key, hash, .. } = self.name(key, Token::NONE);
        self.table.take_mark(&mut self.local, key, hash);
    }

    /// The wheel's visit to the cell of a lease.
    fn visit(&mut self, granted: TableGrant) -> WheelVisit {
        self.table.visit(&mut self.local, granted.handle.cell())
    }

    /// The word of the first bucket.
    fn word(&self) -> BucketWord<Narrow> {
        self.local.array.at(0).load()
    }

    fn renew(
        &mut self,
        key: u128,
        granted: &mut TableGrant,
        ttl: u64,
    ) -> Result<Tick, RenewalFailure> {
        let name = self.name(key, granted.token);
        let deadline = self.local.tick + ttl;
        let (deadline, handle) =
            self.table
                .renew(&mut self.local, granted.handle, &name, deadline)?;
        granted.handle = handle;
        Ok(deadline)
    }

    fn leases(&self) -> i64 {
        self.local.counters.leases()
    }

    fn finish_resize(&mut self) {
        while let Some(due) = self.table.resize_due() {
            let now = self.local.tick;
            self.local.tick = now.max(due);
            self.table.keep_sized(&mut self.local);
            self.local.tick = now;
        }
    }
}

/// An exclusive lease of owner 1.
fn contents(key: u128, token: Token, deadline: Tick) -> CellContents {
    CellContents {
        mode: Mode::Exclusive.into(),
        key: crate::Key::from_raw(key),
        token,
        owner: OwnerId(1),
        deadline,
    }
}

#[test]
fn tokens_rise_across_many_version_wraps() {
    let mut bench = Bench::new(4);
    let mut last = [Token::NONE; 3];
    for round in 0..20_000 {
        let key = round % 3;
        let granted = bench.grant(key as u128, 10);
        assert!(granted.token > last[key], "I2: {granted:?} after {last:?}");
        last[key] = granted.token;
        assert_eq!(bench.release(key as u128, granted), Ok(()));
    }
    assert!(last[0] > Token(20_000 / 3));
    assert!(
        bench.table.base() > Token::NONE,
        "no version ever came near its end"
    );
}

#[test]
fn leases_and_their_handles_outlive_a_version_wrap() {
    let mut bench = Bench::new(1);
    let mut held = bench.grant(1, 400);
    for _ in 0..1_000 {
        let other = bench.grant(2, 10);
        assert!(bench.is_held(1));
        bench.release(2, other).expect("held");
    }
    assert_eq!(bench.renew(1, &mut held, 450), Ok(Tick(450)));
    assert_eq!(bench.release(1, held), Ok(()));
    assert_eq!(bench.leases(), 0);
}

#[test]
fn an_old_handle_is_refused_after_the_life_has_wrapped() {
    let mut bench = Bench::new(1);
    let mut old = bench.grant(1, 10);
    bench.release(1, old).expect("held");
    // A life later than any number of bits can tell apart: the same cell, the same life.
    let mut same = 0;
    for _ in 0..(1 << Narrow::LIFE_BITS) + 2 {
        let granted = bench.grant(1, 10);
        if granted.handle == old.handle {
            same += 1;
            assert_eq!(bench.release(1, old), Err(LeaseMiss::Expired), "I6");
            assert!(bench.renew(1, &mut old, 20).is_err());
        }
        assert_eq!(bench.release(1, granted), Ok(()));
    }
    assert!(same > 0, "the life never wrapped");
}

#[test]
fn a_lease_renewed_through_many_eras_keeps_its_deadline_and_token() {
    let mut bench = Bench::new(4);
    let mut held = bench.grant(1, Narrow::MAX_TTL);
    for step in 0..200 {
        bench.local.tick += 100 + step % 7;
        let expect = bench.local.tick + Narrow::MAX_TTL;
        assert_eq!(bench.renew(1, &mut held, Narrow::MAX_TTL), Ok(expect), "I5");
        assert_eq!(bench.validate(1, held.token), Ok(expect));
    }
    assert!(bench.local.tick > Tick(20 << Narrow::ERA_SHIFT));
    assert_eq!(bench.leases(), 1);
    bench.local.tick += Narrow::MAX_TTL;
    assert!(bench.renew(1, &mut held, 10).is_err(), "I4");
    assert_eq!(bench.leases(), 0);
}

#[test]
fn a_jump_of_tokens_is_granted_exactly_and_raises_every_later_one() {
    let mut bench = Bench::new(4);
    let mut floor = Token(1);
    for jump in [1, 5, 239, 240, 241, 256, 1 << 20, 1 << 40, (1 << 62) + 3] {
        floor += jump;
        let granted = bench.grant_at_least(1, 10, floor).expect("free");
        assert_eq!(granted.token, floor);
        bench.release(1, granted).expect("held");
        let next = bench.grant(1, 10);
        assert!(next.token > floor);
        floor = next.token;
        bench.release(1, next).expect("held");
    }
}

#[test]
fn the_last_token_is_granted_once_and_then_none() {
    let mut bench = Bench::new(2);
    let last = bench.grant_at_least(1, 10, MAX_TOKEN).expect("free");
    assert_eq!(last.token, MAX_TOKEN);
    bench.release(1, last).expect("held");
    let refused = bench.grant_at_least(1, 10, Token::NONE).err();
    let wanted = MAX_TOKEN + 1;
    assert_eq!(refused, Some(GrantRefusal::NoToken { wanted }));
    assert_eq!(bench.leases(), 0);
    let again = bench.grant_at_least(1, 10, MAX_TOKEN).err();
    assert!(matches!(again, Some(GrantRefusal::NoToken { .. })));
}

#[test]
fn dead_cells_behind_a_live_one_do_not_pile_up() {
    let mut bench = Bench::new(1);
    let mut held = bench.grant(1, 100);
    for round in 0..2_000u128 {
        // Always one lease on top when the other is released.
        let next = bench.grant(2 + round % 2, 100);
        let key = if round == 0 { 1 } else { 2 + (round + 1) % 2 };
        assert_eq!(bench.release(key, held), Ok(()));
        held = next;
    }
    let cells = bench.table.slab.used();
    assert!(cells < 200, "{cells} cells for two leases");
    assert_eq!(bench.leases(), 1);
}

#[test]
fn growing_and_shrinking_lose_no_lease_and_no_token() {
    let mut bench = Bench::new(2);
    let mut highest = vec![Token::NONE; 3_000];
    for round in 0..3 {
        let mut held = Vec::new();
        for key in 0..3_000u128 {
            let granted = bench.grant(key, 500);
            assert!(granted.token > highest[key as usize], "I2 in round {round}");
            highest[key as usize] = granted.token;
            held.push(granted);
        }
        assert!(bench.table.size().0 >= 3_000, "{:?}", bench.table.size());
        for (key, granted) in (0..).zip(&held) {
            let found = bench.validate(key, granted.token);
            assert!(found.is_ok() && bench.is_held(key), "I1: {key} is lost");
        }
        bench.release_all(held);
        bench.finish_resize();
        assert_eq!(bench.leases(), 0);
        assert!(bench.table.size().0 <= 2_048, "{:?}", bench.table.size());
    }
    let cells = bench.table.slab.used();
    assert!(cells < 8_000, "I9: {cells} cells");
}

#[test]
fn a_walk_over_all_leases_sees_each_once_while_the_table_changes_size() {
    let mut bench = Bench::new(2);
    for key in 0..500 {
        bench.grant(key, 500);
    }
    let bits = bench.table.size().0.ilog2();
    let mut seen = Vec::new();
    let mut found = Collected::default();
    for class in 0..1 << bits {
        let Bench { table, local } = &mut bench;
        table.collect(local, class, bits, &mut found);
        let keys = found.leases.iter().map(|lease| lease.key.as_raw());
        seen.extend(keys.filter(|&key| key < 500));
        // Grow, and start to move, in the middle of it.
        if class == 1 << (bits - 1) {
            for key in 500..1_500 {
                bench.grant(key, 500);
            }
        }
    }
    seen.sort_unstable();
    assert_eq!(seen, (0..500).collect::<Vec<u128>>());
}

#[test]
fn the_wheels_visit_ends_what_is_over_and_spares_the_rest() {
    let mut bench = Bench::new(1);
    let first = bench.grant(1, 10);
    let second = bench.grant(2, 20);
    assert_eq!(bench.visit(first), WheelVisit::At(Tick(10)));
    bench.local.tick = Tick(10);
    assert_eq!(bench.visit(first), WheelVisit::Nothing);
    assert_eq!(bench.visit(second), WheelVisit::At(Tick(20)));
    assert_eq!(bench.leases(), 1);
    // A cell that is filled in and not published is not ended, however old.
    let private = bench.local.free.pop().expect("a cell");
    let cell = bench.table.cell(private);
    cell.prepare::<Narrow>(&contents(3, Token(1), Tick(5)), ChainHead::EMPTY);
    assert_eq!(
        bench.table.visit(&mut bench.local, private),
        WheelVisit::At(Tick(11))
    );
    assert_eq!(bench.leases(), 1);
}

#[test]
fn a_table_without_cells_still_names_the_holder_of_a_key() {
    let mut bench = Bench::new(64);
    let mut keys = 0;
    let full = loop {
        match bench.grant_at_least(keys, 500, Token::NONE) {
            Ok(_) => keys += 1,
            Err(refused) => break refused,
        }
    };
    assert_eq!(full, GrantRefusal::NoCell);
    let (fitted, most) = (keys as usize, Narrow::MAX_LEASES);
    assert!(fitted <= most && fitted > most - 100, "{fitted} fitted");
    assert!(bench.is_held(0));
}

/// A release sees that others wait, wherever in the chain behind it their mark is (I7).
#[test]
fn a_release_notices_a_mark_however_deep_it_stands() {
    for between in 0..6 {
        let mut bench = Bench::new(1);
        let before = bench.grant(1, 10);
        assert_eq!(bench.mark(1), Marked::Yes);
        for key in 0..between {
            bench.grant(2 + key, 10);
        }
        assert_eq!(bench.release(1, before), Ok(()));
        assert!(!std::mem::take(&mut bench.local.lease_ends).is_empty());
        assert_eq!(
            bench.grant_at_least(1, 10, Token::NONE).err(),
            Some(GrantRefusal::Marked)
        );
        let head = bench.ask_as_head(1, Token::NONE);
        let head = bench.table.grant(&mut bench.local, &head);
        let head = head.expect("kept for it");
        assert!(!bench.release_fast(head));
        assert_eq!(bench.release(1, head), Ok(()));
        assert!(!bench.local.lease_ends.is_empty(), "{between} between");
    }
}

/// The word of a grant means something in its own array only; the long way finds the lease in any.
#[test]
fn a_release_by_the_word_of_the_grant_fails_in_every_other_array() {
    for buckets in [1, 2, 4] {
        let mut bench = Bench::new(2);
        let mut late = bench.table.local(Arc::new(ThreadCounters::default()));
        let (old, held) = (bench.grant(1, 10), bench.grant(2, 10));
        assert!(bench.table.resize(&bench.table.newest(), buckets));
        bench.table.help_resize(&mut bench.local, 64);
        bench.local.see(bench.table.newest());
        let new = bench.grant(3, 10);
        assert!(!bench.release_fast(old), "moved on, to {buckets}");
        let mut fast = |of: TableGrant| bench.table.release_fast(&mut late, of.handle, of.token);
        assert!(!fast(old), "its bucket is done");
        assert!(!fast(new), "granted after that array");
        assert!(bench.release_fast(new) || bench.release(3, new).is_ok());
        for (key, granted) in [(1, old), (2, held)] {
            assert_eq!(bench.release(key, granted), Ok(()), "to {buckets}");
        }
    }
}

/// Shrinking brings together leases of different keys with the same token; then a copy may be in
/// the cell that an old handle of the other key points to.
#[test]
fn a_late_release_spares_another_keys_lease_with_the_same_token() {
    let mut bench = Bench::new(2);
    let in_bucket = |bench: &Bench, bucket| {
        let is_there = |&key: &u128| bench.name(key, Token::NONE).hash & 1 == bucket;
        (0..1_000).find(is_there).expect("keys of both buckets")
    };
    let (a, b) = (in_bucket(&bench, 0), in_bucket(&bench, 1));
    let (late, other) = (bench.grant(a, 10), bench.grant(b, 400));
    assert_eq!(late.token, other.token);
    assert!(bench.table.resize(&bench.table.newest(), 1));
    bench.table.help_resize(&mut bench.local, 64);
    bench.local.tick = Tick(20);
    assert_eq!(bench.release_by_key(a, late.token), Err(LeaseMiss::Expired));
    // Other keys take the younger free cells, and the bucket is copied once more.
    while bench.local.free.peek() != Some(late.handle.cell()) {
        bench.local.free.pop().expect("the old cell is free");
    }
    bench.local.see(bench.table.newest());
    let name = bench.name(b, other.token);
    assert!(bench.table.rebuild_bucket(&mut bench.local, name.hash));
    let found = bench.table.validate(&mut bench.local, &name).expect("live");
    assert_eq!(found.cell, late.handle.cell(), "the cell is used again");
    assert!(!bench.release_fast(late), "I6");
    assert!(bench.validate(b, other.token).is_ok(), "I3");
}

#[test]
fn a_lease_that_was_reported_over_is_never_renewed() {
    let mut bench = Bench::new(2);
    let mut held = bench.grant(1, 10);
    // A renewal has read the clock at 5, and its thread sleeps until 20 has been seen.
    bench.local.tick = Tick(20);
    assert_eq!(bench.validate(1, held.token), Err(LeaseMiss::Expired));
    bench.local.tick = Tick(5);
    assert!(bench.renew(1, &mut held, 100).is_err(), "I4");
}

#[test]
fn a_full_table_can_still_be_moved() {
    let mut bench = Bench::new(2);
    let full = (0..1 << 17).find(|&key| bench.grant_at_least(key, 400, Token::NONE).is_err());
    let full = full.expect("the table is full at some point");
    bench.finish_resize();
    // A jump of tokens copies every lease.
    let name = bench.name(1, Token::NONE);
    let found = bench.table.find(&mut bench.local, name.key, name.hash);
    let token = found.expect("held").contents.token;
    assert_eq!(bench.release_by_key(1, token), Ok(()));
    let far = bench.table.newest().base + 100_000;
    assert_eq!(bench.grant_at_least(1, 400, far).expect("free").token, far);
    bench.finish_resize();
    assert_eq!(bench.leases(), i64::try_from(full).expect("small"));
}

/// A bucket that grows is frozen as a whole, and moved one child at a time.
#[test]
fn a_lease_is_still_watched_before_its_bucket_has_moved() {
    let mut bench = Bench::new(1);
    let child = |bench: &Bench, key| bench.name(key, Token::NONE).hash & 1;
    let key_of = |bench: &Bench, wanted| (0..1_000).find(|&key| child(bench, key) == wanted);
    let moved = key_of(&bench, 0).expect("keys of both children");
    let left = key_of(&bench, 1).expect("keys of both children");
    let granted = bench.grant(left, 10);
    assert!(bench.table.resize(&bench.table.newest(), 2));
    bench.local.see(bench.table.newest());
    bench.grant(moved, 100);
    bench.local.tick = Tick(10);
    assert_eq!(bench.visit(granted), WheelVisit::Nothing);
    let copies = std::mem::take(&mut bench.local.moved);
    assert_eq!(copies.len(), 1, "the copy has to be watched");
    let visited = bench.table.visit(&mut bench.local, copies[0].cell);
    assert_eq!(visited, WheelVisit::Nothing);
    assert_eq!(bench.leases(), 1, "I8");
}
