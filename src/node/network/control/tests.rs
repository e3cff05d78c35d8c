use super::*;

fn nodes() -> [Node; 2] {
    let locks = LockManager::builder().key_hash(KeyHash::Xxh3);
    let hashed = Node::builder("bank", Routing::Hashed { slots: 64 }).locks(locks);
    let hashed = hashed.epoch_bits(12).build().unwrap();
    for (slots, epoch) in [(0..8, 1), (8..16, 1), (16..24, 2), (40..48, 2)] {
        hashed.open(slots, epoch).unwrap();
    }
    let locks = LockManager::builder().hash_seed(HashSeed::new(7));
    let ranges = Node::builder("bank", Routing::Ranges).locks(locks);
    let ranges = ranges.build().unwrap();
    ranges.open(Span::keys("a", "m"), 3).unwrap();
    ranges.open(Span::keys("m", ""), 4).unwrap();
    [hashed, ranges]
}

fn news_of(node: &Node) -> ListenerNews {
    let founder = Founder {
        log: 7,
        identity: Some(u64::MAX),
    };
    ListenerNews {
        is_closing: false,
        addresses: vec!["db-1:7000".into(), "[::1]:7000".into()],
        claims: claims_of(node),
        founders: SpanMap::of_sorted(vec![(node.routing.whole(), founder)]).unwrap(),
    }
}

#[test]
fn a_welcome_gives_the_options_of_its_cluster() {
    for node in nodes() {
        let written = Welcome::of(&node, "db-1:7000", Duration::MAX, Lineage(None)).write();
        let Some(ControlFrame::Welcome(welcome)) = read(&written) else {
            panic!("it is not read");
        };
        let built = welcome.builder().build().unwrap();
        assert_eq!(built.fingerprint(), node.fingerprint());
    }
}

#[test]
fn neighbors_with_one_epoch_are_one_claim() {
    let Some(ControlFrame::News(news)) = read(&news_of(&nodes()[0]).write()) else {
        panic!("it is not read");
    };
    let claims: Vec<_> = news.claims.iter().cloned().collect();
    let expected = [(0..16, 1), (16..24, 2), (40..48, 2)];
    assert_eq!(claims, expected.map(|(slots, epoch)| (slots.into(), epoch)));
}

#[test]
fn news_of_very_long_spans_fits_a_frame() {
    let node = Node::new("bank", Routing::Ranges).unwrap();
    let border = |number: u8| vec![number; 100_000];
    for number in 1..100 {
        let span = Span::keys(border(2 * number), border(2 * number + 1));
        node.open(span, 1).unwrap();
    }
    let news = news_of(&node);
    assert!(news.claims.len() > 10);
    assert!(news.write().len() <= LONGEST_FRAME);
}

#[test]
fn changed_frames_are_refused_or_read_as_they_are_written() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut frames = vec![hello("billing"), refusal(HelloRefusal::Full)];
    for node in nodes() {
        frames.push(
            Welcome::of(&node, "db-1:7000", Duration::from_secs(1), Lineage(Some(5))).write(),
        );
        frames.push(news_of(&node).write());
    }
    for frame in frames.iter().cycle().take(30_000) {
        let mut content = frame[12..frame.len() - 8].to_vec();
        for _ in 0..random.usize(..4) {
            let at = random.usize(..content.len());
            content[at] = random.u8(..) >> random.u8(..8);
        }
        content.truncate(random.usize(..4 * content.len()));
        fuzz_control(&content);
    }
}
