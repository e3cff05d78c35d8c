//! The holders that the data has since d0c58f8f. `add_holders` in `d0c58f8f/write.rs` has what they
//! did before.

use tenure::{AcquireError, Mode, OwnerId};

use super::{Holders, V0_3, id};

/// The locks of a coordinator that has crashed, with the seconds until each key is free.
pub(super) const ENDS: [(&str, u32); 6] = [
    ("remote/lease", 60),
    ("remote/delayed", 90),
    ("remote/entries", 60),
    ("remote/guarded", 60),
    ("remote/session", 60),
    ("remote/row", 60),
];

/// A node may list such a range whole or in pieces.
pub(super) fn has_divided_range(owner: OwnerId) -> bool {
    matches!(owner.0, 70 | 71)
}

impl Holders<'_> {
    pub(super) fn assert_those_of_0_3_go_on(&self) {
        self.assert_a_lock_stays_with_its_successor();
        for name in ["lost at commit", "brief"] {
            self.assert_free(name);
        }
        assert!(self.listed(54)[0].is_prepared);
        self.finish(54, &["quick"]);
        self.assert_divided_ranges_are_held();
        self.assert_a_coordinators_entries_are_counted();
    }

    /// 51 has taken the lock of 50 over.
    fn assert_a_lock_stays_with_its_successor(&self) {
        self.end(id(50));
        self.assert_valid("passed on", "passed on", 51, Mode::Exclusive);
        self.finish(51, &["passed on"]);
    }

    /// The letters around "k".."p" that a space has locked.
    pub(super) fn held_letters(&self, space: &str) -> String {
        let space = self.shard.space(space);
        let is_held = |letter: &char| {
            let mut rival = self.shard.transaction(99, self.ttl);
            match rival.try_lock_bytes(&space, letter.to_string(), Mode::Shared) {
                Ok(_) => false,
                Err(AcquireError::Held { .. }) => true,
                Err(other) => panic!("{other}"),
            }
        };
        ('j'..='p').filter(is_held).collect()
    }

    /// Under `Ranges`, a border at "m" has divided them.
    fn assert_divided_ranges_are_held(&self) {
        assert_eq!(self.held_letters("remote"), "klmno", "I1");
        assert_eq!(self.held_letters("divided"), "klmno", "I1");
        let key = self.shard.space("divided").byte_key("k".."p");
        let mut work = self.shard.transaction(70, self.ttl);
        work.resume([(key, self.told.token("divided"))]).unwrap();
        work.commit().unwrap();
        assert_eq!(self.held_letters("divided"), "");
    }

    /// Of three detached entries, one was released. Another lease has a guard and a detached entry.
    /// In the data of 0.3.0 they have a tally, and only the coordinator knew all their holds.
    fn assert_a_coordinators_entries_are_counted(&self) {
        let has_tallies = self.told.is_of(V0_3);
        for (name, entries) in [
            ("remote/lease", 1),
            ("remote/entries", 2),
            ("remote/guarded", if has_tallies { 3 } else { 1 }),
        ] {
            let token = self.told.token(name);
            self.shard.renew(name, token, self.ttl).expect(name);
            for _ in 0..entries {
                self.assert_held(name);
                self.shard.release(name, token).expect(name);
            }
        }
        self.assert_free("remote/lease");
        self.assert_held("remote/guarded");
        if has_tallies {
            self.assert_held("remote/entries");
        } else {
            self.assert_free("remote/entries");
        }
    }
}
