//! Many leases of one owner. A step that is quadratic in their number would take minutes here.

use tenure::node::inspect::Query;

use crate::world::{HASHED, TTL, WITH_NAMES, World, poll};

#[test]
fn many_leases_of_one_owner_are_listed_after_a_move_and_ended() {
    let count = 20_000_u64;
    let world = World::with(HASHED, vec![((0..48).into(), 0)], WITH_NAMES);
    let client = world.client("worker");
    for first in (0..count).step_by(100) {
        let keys = first..first + 100;
        let mut batch: Vec<_> = keys
            .map(|key| Box::pin(client.acquire(key, 1, TTL).into_future()))
            .collect();
        for request in &mut batch {
            assert!(poll(request.as_mut()).is_pending());
        }
        for request in batch {
            world.run(request).unwrap().detach();
        }
    }
    // The leases that arrive are published, each as a transaction of that owner.
    world.move_shard(0);
    let page = world.run(world.inspect().locks(Query::new().limit(1000)));
    assert_eq!(page.items.len(), 1000);
    let id = page.items[999].holder.unwrap();
    assert_eq!(world.list(Query::new().holder(id)).len(), 1);
    assert_eq!(world.run(world.inspect().end(id)).locks, 1);

    let result = world.run(world.inspect().end_client("worker"));
    assert_eq!(
        (result.ended.locks, result.is_complete()),
        (count - 1, true)
    );
    assert!(world.servers[1].is_empty());
}
