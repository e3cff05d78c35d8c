//! Messages that are damaged, or are for another node.

use std::sync::mpsc;

use tenure::node::inspect::Query;
use tenure::node::{Node, ShardError};

use crate::exchange::{self, reseal};
use crate::world::{CALL_TIMEOUT, HASHED, poll};

#[test]
fn a_changed_message_is_taken_or_refused() {
    for has_ranges in [false, true] {
        assert_eq!(exchange::run(has_ranges, |_| ()), 0);
        let mut refused = 0;
        // Behind the head, one byte of every third message.
        for round in 0..120_usize {
            let mut count = round;
            refused += exchange::run(has_ranges, |message| {
                count += 1;
                if count.is_multiple_of(3) {
                    let at = 28 + (round / 3 + count * 7) % (message.len() - 36);
                    message[at] = [0, 1, 0x7f, 0xff][round % 4];
                    reseal(message);
                }
            });
        }
        assert!(refused > 120, "{refused}");
    }
}

#[test]
fn a_request_is_refused_if_it_is_cut_off_foreign_or_passed_as_an_answer() {
    let [operator, server] = [(); 2].map(|()| Node::new("bank", HASHED).unwrap());
    let (sender, calls) = mpsc::channel();
    operator.forward_with(CALL_TIMEOUT, move |call| _ = sender.send(call));
    let _ = poll(Box::pin(operator.inspect().locks(Query::new())).as_mut());
    let call = calls.recv().unwrap();
    let is_refused = |result| {
        matches!(
            result,
            Err(ShardError::BadMessage { .. } | ShardError::OtherProtocol)
        )
    };
    assert!(server.receive(call.bytes()).unwrap().is_some());
    for length in 0..call.bytes().len() {
        let mut cut = call.bytes()[..length].to_vec();
        assert!(is_refused(server.receive(&cut).map(drop)));
        reseal(&mut cut);
        assert!(is_refused(server.receive(&cut).map(drop)));
    }
    let foreign = Node::new("shop", HASHED).unwrap();
    assert!(is_refused(foreign.receive(call.bytes()).map(drop)));
    assert!(is_refused(call.answer(call.bytes())));
}
