use super::*;

#[test]
fn the_kinds_are_listed_in_their_order() {
    for (at, (kind, name)) in KINDS.into_iter().enumerate() {
        assert_eq!(kind as usize, at, "{name}");
    }
}

#[test]
fn a_record_is_taken_once() {
    let latencies = Latencies::new();
    for micros in 1..=1000 {
        latencies.record(Kind::Renew, Duration::from_micros(micros));
    }
    let (mut taken, renew) = (histogram(), Kind::Renew as usize);
    assert!(Quantiles::of(&taken).is_none());
    latencies.take(renew, &mut taken);
    let quantiles = Quantiles::of(&taken).expect("it was recorded");
    assert_eq!(quantiles.count, 1000);
    assert!(
        (495_000..=510_000).contains(&quantiles.p50_ns),
        "{quantiles:?}"
    );
    assert!(
        (985_000..=1_010_000).contains(&quantiles.p99_ns),
        "{quantiles:?}"
    );
    taken.reset();
    latencies.take(renew, &mut taken);
    assert!(taken.is_empty());
}
