//! The end of an epoch's tokens, which no test can reach by grants.

use std::time::Duration;

use crate::error::AcquireError;
use crate::node::{Node, Routing};
use crate::types::{Timestamp, Token};

/// I2.
#[test]
fn an_epoch_that_is_used_up_refuses_until_it_is_raised() {
    let node = Node::new("test", Routing::Hashed { slots: 1 }).unwrap();
    let (engine, ttl) = (node.engine(), Duration::from_secs(30));
    let raise = |counter| {
        let hash = engine.table.hash(node.key(1));
        engine.with(Timestamp::ZERO, |thread| {
            engine.table.raise(thread, hash, counter, u64::MAX).unwrap();
            while engine.table.help_resize(thread, usize::MAX) {}
        });
    };
    let token = || node.try_acquire(1, 1, ttl).map(|lease| lease.token().get());
    node.open(0, 1).unwrap();
    raise(Token((1 << 43) - (1 << 32)));
    assert_eq!(node.shards()[0].tokens_left, 0);
    assert_eq!(token().map(|token| token >> 43), Ok(1));
    raise(Token((1 << 43) - 1));
    assert_eq!(token(), Err(AcquireError::EpochExhausted { epoch: 1 }));

    node.raise_epoch(0, 2).unwrap();
    assert!(node.shards()[0].tokens_left > (1 << 42) - (1 << 34));
    let lease = node.try_acquire(1, 1, ttl).unwrap();
    assert_eq!(lease.token().get() >> 43, 2);
    assert_eq!((lease.release(), node.len()), (Ok(()), 0));
}
