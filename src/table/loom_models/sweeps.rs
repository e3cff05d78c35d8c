//! Rule `gates`: a sweep stops the grants of a shard whose gate is closed.

use super::*;
use crate::routing::{Gate, RoutedShard, Routing, ShardState, Span};
use crate::types::{Epoch, Tick, Token};

/// With one shard, which is open.
fn node_table() -> Arc<Small> {
    table_of(NodeRoutes::new(Routing::Hashed { slots: 1 }, 20, None))
}

pub(super) fn table_of(routes: Option<NodeRoutes>) -> Arc<Small> {
    let table = Table::new(1, BucketHasher::new(&HashSeed::new(7)));
    let table = table.expect("memory").with_routes(routes);
    set_gate(&table, Epoch(1), ShardState::Open);
    Arc::new(table)
}

pub(super) fn set_gate(table: &Small, epoch: Epoch, state: ShardState) {
    let (routes, span) = (table.routes.as_ref().expect("a node"), Span::from(0));
    let gate = Gate::open(epoch, Token::NONE, routes.counter_bits).with_state(state);
    routes.change(&span, |map| {
        map.take(&span);
        map.insert(RoutedShard::new(span.clone(), gate));
    });
}

impl Worker {
    /// The lease, if the key is granted.
    pub(super) fn grant_on_node(&mut self, raw: u128) -> Option<Lease> {
        let (ask, stamp) = (
            self.ask(raw, Tick(10), false),
            DeadlineStamp::new::<Wide>(Tick(10)),
        );
        let Self { table, local, path } = self;
        let short = match path {
            Path::Fast => {
                let gate = table.routes.as_ref()?.fast_gate(ask.key);
                table.grant_fast(local, &ask, GateChecks::Gate(gate), |_| stamp, |_, _| true)
            }
            Path::ByKey => table.grant_chain(local, &ask, Given::Pinned, |_| stamp, |_| true),
            Path::Slow => ChainGrant::Neither,
        };
        let granted = short.granted().or_else(|| table.grant(local, &ask).ok())?;
        Some(Lease::new(raw, granted, Tick(10)))
    }

    /// Closes the gate, and says whether the scan has found the key 1.
    fn freeze(&mut self) -> bool {
        set_gate(&self.table, Epoch(1), ShardState::Frozen);
        let sweep = || self.table.sweep(&mut self.local, 0..1, 0);
        let keys = self.table.scan_keys(sweep, |key, _| key.as_raw() == 1);
        !keys.expect("versions are left").is_empty()
    }
}

/// Two workers. If the table `resizes`, the first one knows the new array.
pub(super) fn node_workers(table: &Arc<Small>, path: Path, resizes: bool) -> [Worker; 2] {
    let [mut a, b] = workers(table, path, [1, 1]);
    if resizes {
        start_resize(table, 2);
        table.catch_up(&mut a.local);
    }
    [a, b]
}

/// A freeze against a grant, with and without a resize. `freeze` says whether it has found the key.
pub(super) fn a_grant_is_refused_or_found(
    preemptions: usize,
    table: fn() -> Arc<Small>,
    freeze: fn(&mut Worker) -> bool,
) {
    for (resizes, preemptions) in [(false, preemptions), (true, 2)] {
        on_each_path(preemptions, move |path| {
            let [mut a, b] = node_workers(&table(), path, resizes);
            let granter = spawn(b, |b| b.grant_on_node(1).is_some());
            let found = freeze(&mut a);
            let (granted, mut b) = granter.join().unwrap();
            assert!(found || !granted, "the lease is in no export");
            assert_eq!(settle(&mut [&mut a, &mut b]), totals(granted.into(), 0, 0));
        });
    }
}

/// Sweep against a grant, with and without a resize: a grant that succeeds is found.
///
/// Fails if the sweep only reads the bucket.
#[test]
fn a_grant_is_refused_or_found_by_the_sweep() {
    a_grant_is_refused_or_found(5, node_table, Worker::freeze);
}

/// Scan against a rebuild that copies the lease to a cell which the scan has passed.
///
/// Fails if copies are not noted.
#[test]
fn a_lease_that_is_copied_during_the_scan_is_found() {
    explore(3, "", || {
        let [b, mut a] = workers(&node_table(), Path::Slow, [1, 1]);
        a.grant_on_node(1).expect("the key is free");
        let scanner = spawn(a, Worker::freeze);
        let copier = spawn(b, |b| b.rebuild(1));
        let ((found, mut a), ((), mut b)) = (scanner.join().unwrap(), copier.join().unwrap());
        assert!(found, "the lease is in no export");
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(1, 0, 0));
    });
}

/// A new epoch against a grant that has read the old one: tokens rise without a sweep (I2).
#[test]
fn no_token_of_an_old_epoch_follows_one_of_the_new() {
    on_each_path(5, |path| {
        let [mut a, b] = workers(&node_table(), path, [1, 1]);
        let granter = spawn(b, |b| b.grant_on_node(1));
        set_gate(&a.table, Epoch(2), ShardState::Open);
        let first = a.grant_on_node(1);
        if let Some(lease) = &first {
            assert_eq!(a.release(lease), Ok(()));
        }
        let (other, mut b) = granter.join().unwrap();
        if let (Some(first), Some(other)) = (first, other) {
            assert!(other.token > first.token, "{other:?} after {first:?}");
        }
        let held = i64::from(other.is_some());
        assert_eq!(settle(&mut [&mut a, &mut b]), totals(held, 0, 0));
    });
}
