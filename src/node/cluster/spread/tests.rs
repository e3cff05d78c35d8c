use super::*;

#[test]
fn any_number_of_offers_is_accepted_in_16_batches() {
    let [owner, target] = [1, 2].map(|it| SessionId::new(it).unwrap());
    let offer = |slot: u32| Record {
        span: slot.into(),
        owner,
        epoch: 1,
        phase: Phase::Offered(target),
        pin: None,
    };
    let mut map = Map {
        shards: (0..32_000).map(offer).collect(),
        ..Map::default()
    };
    // The second call finds the batch full.
    for _ in 0..2 {
        accept_offers(&mut map, target);
        let is_accepted = |it: &&Record| it.phase == Phase::Departing(target);
        assert_eq!(map.shards.iter().filter(is_accepted).count(), 2_000);
    }
}
