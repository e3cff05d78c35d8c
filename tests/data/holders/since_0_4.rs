//! The holders that only the data of 62ec134f has: those of two coordinators that have crashed.
//! `add_holders` in `62ec134f/write.rs` has what they did before.

use tenure::{AcquireError, Mode};

use super::Holders;

/// Some of their keys, with the seconds until each is free.
pub(super) const ENDS: [(&str, u32); 12] = [
    ("crowd", 60),
    ("nested", 60),
    ("both", 60),
    ("handed on", 60),
    ("longer", 90),
    ("paused", 30),
    ("a/set", 60),
    ("s/set", 60),
    ("a/session", 60),
    ("s/entered", 60),
    ("a/prepared", 60),
    ("a/active", 60),
];

impl Holders<'_> {
    pub(super) fn assert_those_of_0_4_go_on(&self) {
        self.assert_remote_leases_go_on();
        self.assert_each_hold_is_kept();
        self.assert_a_set_is_whole();
        self.assert_a_session_is_whole();
        self.assert_remote_transactions_go_on();
        for name in [
            "revoked",
            "a/released",
            "s/released",
            "a/closed",
            "a/unlocked",
            "s/undone",
            "a/committed",
            "s/committed",
        ] {
            self.assert_free(name);
        }
        let refused = self.shard.try_acquire("paused", 99, self.ttl);
        assert!(matches!(refused, Err(AcquireError::Delayed { .. })));
    }

    fn assert_remote_leases_go_on(&self) {
        let third = self.shard.acquire("pool", 99, self.ttl).permit(2).try_now();
        assert!(matches!(third, Err(AcquireError::Held { .. })), "I1");
        let leases = [
            ("crowd", "crowd 101", 101, Mode::Shared),
            ("crowd", "crowd 102", 102, Mode::Shared),
            ("pool", "pool 104", 104, Mode::Permit { of: 2 }),
            ("pool", "pool 105", 105, Mode::Permit { of: 2 }),
            ("handed on", "handed on", 109, Mode::Exclusive),
            ("replaced", "replaced", 111, Mode::Exclusive),
            ("downgraded", "downgraded", 113, Mode::Shared),
            ("raised", "raised", 114, Mode::Exclusive),
            ("longer", "longer", 115, Mode::Exclusive),
        ];
        for (name, label, owner, mode) in leases {
            self.assert_valid(name, label, owner, mode);
            let token = self.told.token(label);
            self.shard.renew(name, token, self.ttl).expect(label);
            self.shard.release(name, token).expect(label);
        }
        for (name, label, ..) in leases {
            self.assert_passed_on(name, label);
        }
    }

    /// Two guards hold each lease: those of one coordinator, or one of each. So a release must not
    /// free it.
    fn assert_each_hold_is_kept(&self) {
        for (name, owner) in [("nested", 106), ("both", 107)] {
            let token = self.told.token(name);
            self.shard.renew(name, token, self.ttl).expect(name);
            self.shard.release(name, token).expect(name);
            self.assert_valid(name, name, owner, Mode::Exclusive);
        }
    }

    fn assert_a_set_is_whole(&self) {
        let locks = ["a/set", "b/set", "s/set"].map(|name| (name, Mode::Exclusive));
        self.assert_end_together(120, &locks);
    }

    fn assert_a_session_is_whole(&self) {
        let listed = self.listed(122);
        assert!(listed.iter().all(|lock| lock.in_session), "{listed:#?}");
        let locks = [
            ("a/session", Mode::Exclusive),
            ("s/session", Mode::Shared),
            ("s/entered", Mode::Exclusive),
        ];
        self.assert_end_together(122, &locks);
    }

    /// 130 is prepared, with two keys and a range. 131 is not.
    fn assert_remote_transactions_go_on(&self) {
        let names = ["a/prepared", "s/prepared"];
        for name in names {
            self.assert_valid(name, name, 130, Mode::Exclusive);
        }
        assert_eq!(self.held_letters("prepared"), "kl", "I1");
        let are_prepared = |owner| self.listed(owner).into_iter().map(|it| it.is_prepared);
        assert_eq!(are_prepared(130).collect::<Vec<_>>(), [true; 3]);
        assert_eq!(are_prepared(131).collect::<Vec<_>>(), [false]);

        let range = self.shard.space("prepared").byte_key("k".."m");
        let keys = names.map(|name| (self.shard.key(name), self.told.token(name)));
        let mut resumed = self.shard.transaction(130, self.ttl);
        resumed.resume(keys).unwrap();
        resumed.resume([(range, self.told.token("k..m"))]).unwrap();
        resumed.commit().unwrap();
        assert_eq!(self.held_letters("prepared"), "");
        for name in names {
            self.assert_passed_on(name, name);
        }
        self.assert_end_together(131, &[("a/active", Mode::Shared)]);
    }
}
