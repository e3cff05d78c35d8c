//! A log whose shards run out of epochs.

use tenure::node::{NodeBuilder, ShardError};

use super::*;

/// Its last epoch is 253.
fn short() -> NodeBuilder {
    Node::builder("test", Routing::Ranges).epoch_bits(8)
}

impl Logs {
    /// Restarts a host of log 0 as such a node, and lets it take over.
    fn fail_over(&mut self, at: usize, builder: NodeBuilder) {
        let node = builder
            .locks(on(&self.clock))
            .grant_before_durable()
            .build()
            .unwrap();
        let replica = LogReplica::builder(&node, 0).shards([all()]);
        self.hosts[at].replica = replica.above_epoch(180).build().unwrap();
        self.hosts[at].node = node;
        self.elect(at);
    }
}

#[test]
fn the_check_warns_long_before_the_epochs_run_out() {
    let mut logs = Logs::without_leaders();
    logs.hosts[1].is_cut_off = true;
    logs.fail_over(0, short());
    while logs.replica(0).check().is_ok() {
        logs.fail_over(0, short());
    }
    assert_eq!(logs.servers(KEY), [0]);
    assert_eq!(logs.node(0).shards()[0].epoch, 191);
    let warning = logs.replica(0).check().unwrap_err().to_string();
    assert!(warning.contains("62 epochs left") && warning.contains("spare_epochs"));
}

#[test]
fn spare_epochs_revive_a_shard_with_its_locks_and_higher_tokens() {
    let mut logs = Logs::without_leaders();
    logs.hosts[1].is_cut_off = true;
    for _ in 181..=253 {
        logs.fail_over(0, short());
    }
    let mut token = logs.hold_durably(0);
    logs.fail_over(0, short());
    assert!(logs.servers(KEY).is_empty());
    let error = logs.replica(0).check().unwrap_err();
    assert!(error.to_string().contains("spare_epochs"));

    // Host 0 follows without the option.
    logs.replica(0).deposed();
    logs.hosts[1].is_cut_off = false;
    for _ in 0..3 {
        logs.fail_over(1, short().spare_epochs());
        assert_eq!(logs.replica(1).check(), Ok(()));
        logs.assert_kept(1, token);
        token = logs.hold_durably(1);
    }
    let split = logs.replica(1).split(left(), right());
    logs.pass(30 * SECOND);
    assert_eq!(split.now(), Some(Ok(())));
    assert_eq!(logs.node(1).shards()[0].epoch, 258, "it has enough tokens");
    logs.assert_kept(1, token);
}

#[test]
fn tokens_rise_up_to_the_last_spare_epoch() {
    for bits in [8, 20, 24] {
        let builder = short().epoch_bits(bits).spare_epochs();
        let node = builder.locks(on(&ManualClock::new())).build().unwrap();
        let last = node.max_epoch();
        node.open(all(), 1).unwrap();
        let mut lease = node.try_acquire(KEY, 1, HOUR).unwrap();
        for left in [65_537, 65_536, 65_535, 65_534, 32_768, 32_767, 1, 0] {
            node.raise_epoch(all(), last - left).unwrap();
            assert_eq!(node.shards()[0].epoch, last - left);
            assert_eq!(node.check_epochs().is_ok(), left >= 32_768);
            let before = lease.token();
            lease.release().unwrap();
            lease = node.try_acquire(KEY, 1, HOUR).unwrap();
            assert!(lease.token() > before, "I2");
        }
        let refused = node.raise_epoch(all(), last + 1);
        assert!(matches!(refused, Err(ShardError::BadEpoch { .. })));
    }
}
