//! The judges are given bad histories of each kind.

use tenure::{Key, LockManager, Mode, OwnerId};
use tenure_simulator::load::{History, Lock, RequestId, Target};

/// Three owners. Each holds the key with its number.
struct Ring {
    history: History,
    keys: [Key; 3],
    held: Vec<RequestId>,
}

impl Ring {
    fn new() -> Self {
        let locks = LockManager::builder().driver(false).build().unwrap();
        let mut ring = Self {
            history: History::default(),
            keys: ["a", "b", "c"].map(|name| locks.key(name)),
            held: vec![],
        };
        for key in 0..3 {
            let owner = ring.history.new_owner();
            let request = ring.ask(owner, key);
            ring.history.grant(request);
            ring.held.push(request);
        }
        ring
    }

    fn ask(&mut self, owner: OwnerId, key: usize) -> RequestId {
        self.history.now += 1;
        let lock = Lock {
            target: Target::Key(key),
            mode: Mode::Exclusive,
            key: Some(self.keys[key]),
        };
        self.history.ask(owner, vec![lock])
    }

    /// A member asks for the key of the next one.
    fn wait(&mut self, member: usize) -> RequestId {
        self.ask(self.held[member].0, (member + 1) % 3)
    }

    fn fail(&mut self, victim: RequestId, members: &[usize]) {
        let wait = |&member: &usize| (self.held[member].0, self.keys[(member + 1) % 3]);
        let cycle: Vec<_> = members.iter().map(wait).collect();
        self.history.deadlock(victim, &cycle);
        self.history.end(victim);
    }

    fn assert_finds(&self, fault: &str) {
        let findings = self.history.findings();
        assert!(
            matches!(findings, [one] if one.contains(fault)),
            "{findings:?}"
        );
    }
}

#[test]
fn a_cycle_needs_just_one_victim() {
    let mut ring = Ring::new();
    let waits = [0, 1, 2].map(|member| ring.wait(member));
    assert_eq!(ring.history.deadlocked_since(ring.history.now).len(), 3);
    ring.fail(waits[0], &[0, 1, 2]);
    assert_eq!(ring.history.deadlocked_since(ring.history.now), []);
    ring.fail(waits[1], &[1, 2, 0]);
    ring.assert_finds("the second");
}

#[test]
fn a_part_of_a_cycle_is_rejected() {
    for (members, fault) in [(&[0][..], "no whole"), (&[0, 1], "not existed")] {
        let mut ring = Ring::new();
        let waits = [0, 1, 2].map(|member| ring.wait(member));
        ring.fail(waits[0], members);
        ring.assert_finds(fault);
    }
}

#[test]
fn waits_at_different_times_are_no_cycle() {
    let mut ring = Ring::new();
    let [_, given_up] = [2, 1].map(|member| ring.wait(member));
    ring.history.end(given_up);
    let last = ring.wait(0);
    ring.fail(last, &[0, 1, 2]);
    ring.assert_finds("not existed");
}

#[test]
fn two_holders_are_found() {
    let mut ring = Ring::new();
    let second = ring.wait(0);
    ring.history.grant(second);
    for request in [ring.held[1], second] {
        ring.history.now += 1;
        ring.history.end(request);
        ring.history.commit(vec![request]);
    }
    ring.assert_finds("two holders");
}
