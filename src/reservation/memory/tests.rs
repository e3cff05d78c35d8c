use super::super::conformance::{self, Failure, Options};
use super::*;

#[test]
fn the_counter_in_memory_keeps_the_promises_of_a_reservation() -> Result<(), Failure> {
    let shard = Memory::new();
    conformance::run(&Options::shared(), || Ok(shard.clone()))
}

#[test]
fn a_counter_of_its_own_begins_at_1() {
    let tokens = NonZeroU64::MIN;
    let of_its_own = || Memory::new().reserve(tokens).map(Block::first);
    assert_eq!(of_its_own(), of_its_own());
}
