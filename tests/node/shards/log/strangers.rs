//! Calls without a span for an unknown transaction, on a node that leads only some keys.

use tenure::{AcquireError, Confirmation, HolderId, Mode, TransactionError, TransactionPart};

use super::*;

fn part(node: &Node) -> TransactionPart<'_> {
    node.transaction_by_id(HolderId::new(1, 1), HOUR)
}

/// Makes the call on the leader of [`KEY`]. Returns the answer of the next one to a late request.
fn late_request_after(call: fn(&Node) -> Confirmation) -> Result<FencingToken, AcquireError> {
    let mut logs = Logs::new();
    logs.outcome(0, |log| log.split(left(), right())).unwrap();
    logs.outcome(0, |log| log.move_to(left(), 1)).unwrap();
    let node = logs.node(0);
    call(&node).wait().unwrap();
    logs.settle();
    // The locks of the transaction may be in the other log.
    let retry = call(&node).durable().now();
    assert!(matches!(
        retry,
        Some(Err(TransactionError::NotServed { .. }))
    ));
    logs.elect(1);
    part(&logs.node(1)).at_step(1).try_lock(KEY, Mode::Shared)
}

#[test]
fn the_next_leader_refuses_a_request_that_a_rollback_has_overtaken() {
    let answer = late_request_after(|node| part(node).rollback(1..2));
    assert!(matches!(answer, Err(AcquireError::Aborted { by: None })));
}

#[test]
fn the_next_leader_refuses_a_request_that_an_abort_has_overtaken() {
    let answer = late_request_after(|node| part(node).abort());
    assert!(matches!(answer, Err(AcquireError::Aborted { by: None })));
}
