//! A local guard against the move of its shard (`node/moves.rs`).

use super::*;
use crate::types::Epoch;

impl World {
    pub(super) fn without_shards() -> Arc<Self> {
        Self::closed(
            NodeRoutes::new(Routing::Hashed { slots: 1 }, 20, None),
            false,
        )
    }

    pub(super) fn move_shard(&self, span: &Span, to: &Self, epoch: u64) {
        let (shards, span) = (self.shards(), [span.clone()]);
        assert_eq!(shards.freeze(&span), Ok(()));
        let export = shards.export(&span[0], Epoch(epoch)).expect("frozen");
        assert_eq!(to.shards().import(&export), Ok(()));
        assert_eq!(shards.close(&span), Ok(()));
    }
}

/// I5: the renewal of a guard is refused, or the next node has it.
#[test]
fn shuttle_a_renewal_is_refused_or_moves_with_its_lease() {
    check(|| {
        let (a, b) = (World::node(), World::without_shards());
        let lease = a.hold(TICK).0;
        let holder = thread::spawn(move || (lease.renew(LONG).is_ok(), lease.detach()));
        a.move_shard(&Span::from(0), &b, 2);
        let (is_renewed, token) = join(holder);
        let moved = b.locks.validate(KEY, token).expect("it has moved");
        assert!(!is_renewed || moved.remaining == LONG);
    });
}
