use std::sync::Arc;
use std::time::Duration;

use crate::node::{Node, Routing};
use crate::{LockManager, ManualClock};

#[test]
fn a_clean_up_that_panics_has_ended_and_holds_up_no_shutdown() {
    let clock = ManualClock::new();
    let node = Node::builder("test", Routing::Hashed { slots: 1 })
        .locks(LockManager::builder().clock(clock.clone()))
        .build()
        .unwrap();
    let coordinator = node.engine().node_state().coordinator.get().unwrap();
    let own = Arc::clone(coordinator);
    let due = coordinator.now().saturating_add(Duration::from_secs(1));
    let answer = coordinator.spawn_clean_up("closed", move || async move {
        own.sleep_until(due).await;
        panic!("a fault in a task");
    });
    assert!(node.has_clean_ups_begun_by(crate::Timestamp::MAX));

    clock.advance(Duration::from_secs(2));
    node.advance();
    assert_eq!(answer.now(), Some("closed"));
    assert!(!node.has_clean_ups_begun_by(crate::Timestamp::MAX));
    assert!(coordinator.tasks.lock().is_empty());
}
