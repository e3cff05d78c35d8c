use super::*;

#[test]
fn a_flood_of_handshakes_ends_only_those_of_its_own_host_and_the_oldest_first() {
    let admission = ConnectionLimits::new(None);
    let client = admission.begin(IpAddr::from([127, 0, 0, 1]));
    let flood: Vec<_> = (0..2 * MOST_HANDSHAKES)
        .map(|_| admission.begin(IpAddr::from([127, 0, 0, 2])))
        .collect();
    assert!(!client.displaced.is_cancelled());
    let ended = flood.len() - (admission.most_handshakes - 1);
    for (index, handshake) in flood.iter().enumerate() {
        assert_eq!(handshake.displaced.is_cancelled(), index < ended, "{index}");
    }
    drop((client, flood));
    assert!(admission.handshakes.lock().open.is_empty());
}
