//! A log that release 0.3.0 may read gets no bytes of a later format.

use super::*;

fn has_format_3(bytes: &[u8]) -> bool {
    let magic = b"tenureJD\x03\0\0\0";
    bytes.windows(magic.len()).any(|part| part == magic)
}

impl Logs {
    /// That host leads its log in format 2, like one of release 0.3.0.
    fn with_old_leader(at: usize) -> Self {
        let mut logs = Self::without_leaders();
        logs.replica(at).set_format(2).unwrap();
        logs.elect(0);
        logs.elect(2);
        logs
    }

    fn formats(&self) -> [u32; 4] {
        [0, 1, 2, 3].map(|at| self.replica(at).format())
    }

    fn move_key(&mut self, from: usize, log: u64) {
        let change = self.replica(from).move_to(right(), log);
        self.settle();
        assert_eq!(change.now(), Some(Ok(())));
    }
}

#[test]
fn a_log_keeps_format_2_until_it_is_raised() {
    let mut logs = Logs::with_old_leader(0);
    logs.restart_from_snapshot(1);
    logs.elect(1);
    let token = logs.hold_durably(1);
    assert!(!has_format_3(&logs.entries[0].concat()));
    assert!(!has_format_3(&logs.replica(1).snapshot().unwrap()));

    assert!(logs.replica(1).set_format(4).is_err());
    logs.replica(1).set_format(3).unwrap();
    hold(&logs.node(1), "a", 1, HOUR);
    logs.settle();
    assert!(has_format_3(&logs.entries[0].concat()));
    logs.restart(0);
    logs.elect(0);
    assert_eq!(logs.formats(), [3; 4]);
    logs.assert_kept(0, token);
}

#[test]
fn a_move_changes_the_format_of_neither_log() {
    let mut logs = Logs::with_old_leader(2);
    let token = logs.hold_durably(0);
    assert!(!has_format_3(&logs.replica(3).snapshot().unwrap()));
    for (from, log) in [(0, 1), (2, 0), (0, 1)] {
        logs.move_key(from, log);
        assert_eq!(logs.formats(), [3, 3, 2, 2]);
    }
    assert!(!has_format_3(&logs.entries[1].concat()));
    logs.assert_kept(2, token);
}

#[test]
fn an_empty_log_gets_the_format_of_its_first_shard() {
    for (mut logs, format) in [(Logs::with_old_leader(0), 2), (Logs::new(), 3)] {
        logs.restart_from_snapshot(3);
        logs.move_key(0, 1);
        assert_eq!(logs.formats(), [format; 4]);
    }
}

#[test]
fn a_new_log_beside_an_old_one_gets_format_2() {
    let mut logs = Logs::with_old_leader(0);
    let new = LogReplica::builder(&logs.node(1), 7).build().unwrap();
    assert_eq!(new.format(), 2);
    logs.replica(0).set_format(3).unwrap();
    logs.hold_durably(0);
    assert_eq!(new.format(), 3);
}
