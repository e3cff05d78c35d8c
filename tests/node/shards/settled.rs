//! Refusals and renewals by token skip the gate while no shard is frozen or moves. A thread that
//! has learned to skip it still notices each change.

use tenure::FencingToken;

use super::*;

/// A node with two open shards, and a lease in each.
struct Halves {
    node: Node,
    spans: [Span; 2],
    leases: [(String, FencingToken); 2],
}

impl Halves {
    fn under_each_routing(configure: fn(NodeBuilder) -> NodeBuilder) -> [Self; 2] {
        let slots = [Span::from(0), Span::from(1)];
        let ranges = [Span::keys("", "m"), Span::keys("m", "")];
        let routings = [
            (Routing::Hashed { slots: 2 }, slots),
            (Routing::Ranges, ranges),
        ];
        routings.map(|(routing, spans)| {
            let node = configure(builder(routing, &ManualClock::new()))
                .build()
                .unwrap();
            let leases = spans.clone().map(|span| {
                node.open(&span, 1).unwrap();
                let shard = node.shard(&span);
                let mut names = ('a'..='z').map(|first| format!("{first}/{LONG_NAME}"));
                let lease = names.find_map(|name| {
                    let token = shard.try_acquire(&name, 1, TTL).ok()?.detach();
                    Some((name, token))
                });
                lease.expect("a name in the shard")
            });
            Self {
                node,
                spans,
                leases,
            }
        })
    }

    /// Asks several times: the first answer may change how the next one is found.
    #[track_caller]
    fn assert_states(&self, expected: [ShardState; 2]) {
        for _ in 0..3 {
            for ((name, token), expected) in self.leases.iter().zip(expected) {
                let refused = match self.node.try_acquire(name, 2, TTL) {
                    Err(AcquireError::Held { .. }) => ShardState::Open,
                    Err(AcquireError::NotServed { state, .. }) => state,
                    other => panic!("{other:?}"),
                };
                let renewed = match self.node.renew(name, *token, TTL) {
                    Ok(_) => ShardState::Open,
                    Err(RenewError::NotServed { state, .. }) => state,
                    other => panic!("{other:?}"),
                };
                assert_eq!((refused, renewed), (expected, expected), "{name}");
            }
        }
    }
}

#[test]
fn a_frozen_or_moved_lease_neither_refuses_nor_renews() {
    use ShardState::{Closed, Frozen, Open};

    let plain = Halves::under_each_routing(|builder| builder);
    let indexed = Halves::under_each_routing(NodeBuilder::index_shards);
    for halves in plain.iter().chain(&indexed) {
        let (node, [first, second]) = (&halves.node, &halves.spans);
        halves.assert_states([Open, Open]);
        node.freeze(first).unwrap();
        halves.assert_states([Frozen, Open]);
        // The end of another change does not thaw it.
        node.raise_epoch(second, 2).unwrap();
        halves.assert_states([Frozen, Open]);
        node.thaw(first, 1).unwrap();
        halves.assert_states([Open, Open]);
        node.freeze(first).unwrap();
        let export = node.export(first, 2).unwrap();
        halves.assert_states([Frozen, Open]);
        node.close(first).unwrap();
        halves.assert_states([Closed, Open]);
        node.import(&export, 2).unwrap();
        halves.assert_states([Open, Open]);
    }
}

#[test]
fn a_lease_whose_shard_has_lost_its_term_neither_refuses_nor_renews() {
    let clock = ManualClock::new();
    let node = builder(Routing::Hashed { slots: 1 }, &clock).with_shard_terms();
    let node = node.build().unwrap();
    node.open(0, 1).unwrap();
    let until = node.now().saturating_add(SECOND);
    node.extend_shard_term(0, until).unwrap();
    let token = node.try_acquire(7, 1, TTL).unwrap().detach();
    clock.advance(2 * SECOND);
    node.advance();
    // A change of shards that ends after the lapse.
    node.raise_epoch(0, 2).unwrap();
    for _ in 0..3 {
        let refusal = node.try_acquire(7, 2, TTL).unwrap_err();
        assert_eq!(refusal, AcquireError::AuthorityLost);
        assert_eq!(node.renew(7, token, TTL), Err(RenewError::AuthorityLost));
    }
}
