use super::*;

const FRAME: usize = 1 << 20;

/// Returns the bytes that the queue has taken.
fn fill(queue: &mut FrameQueue) -> usize {
    let message = vec![0; FRAME - PREFIX];
    while queue.push(&message).is_ok() {
        assert!(queue.bytes().len() <= MOST_IN_ALL, "it has no limit");
    }
    queue.bytes().len()
}

#[test]
fn slow_peers_share_one_budget_and_leave_room_for_a_quick_one() {
    let budget = QueueBudget::default();
    let mut slow: Vec<_> = (0..8).map(|_| budget.queue()).collect();
    let taken: Vec<_> = slow.iter_mut().map(fill).collect();
    assert_eq!(taken[..4], [MOST_IN_ONE; 4]);
    assert_eq!(taken[4..], [FRAME; 4]);

    let mut quick = budget.queue();
    for _ in 0..10_000 {
        assert_eq!(quick.push(&[1; 100]), Ok(()));
        quick.remove(PREFIX + 100);
    }
}

#[test]
fn a_cleared_queue_gives_its_bytes_and_its_memory_back() {
    let budget = QueueBudget::default();
    let mut queue = budget.queue();
    fill(&mut queue);
    queue.remove(3);
    queue.clear();
    assert_eq!(budget.0.load(Ordering::Relaxed), 0);
    assert!(queue.buffer.capacity() <= ALWAYS);
}

#[test]
fn frames_that_are_written_in_pieces_keep_their_bytes() {
    let mut queue = QueueBudget::default().queue();
    let (mut expected, mut written) = (vec![], vec![]);
    for length in 0..100 {
        let message = vec![length; length.into()];
        queue.push(&message).unwrap();
        expected.extend([&[0, 0, 0, length], &message[..]].concat());
        let piece = queue.bytes().len() / 3;
        written.extend_from_slice(&queue.bytes()[..piece]);
        queue.remove(piece);
    }
    assert_eq!([&written, queue.bytes()].concat(), expected);
}

#[test]
fn a_message_that_the_peer_would_refuse_is_not_sent() {
    let mut queue = QueueBudget::default().queue();
    let too_long = vec![0; LONGEST_FRAME + 1];
    assert_eq!(queue.push(&too_long), Err(Dropped::TooLong));
    assert_eq!(queue.push(&too_long[1..]), Ok(()));
}
