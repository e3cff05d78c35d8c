use super::*;

const MESSAGE: usize = 1 << 20;

/// Returns the bytes that the queue has taken. They are never touched, so they take no memory.
fn fill(sender: &Sender) -> usize {
    let mut bytes = 0;
    while sender.push(Vec::with_capacity(MESSAGE)).is_ok() {
        bytes += MESSAGE;
        assert!(bytes <= MOST_IN_ALL, "the queue has no limit");
    }
    bytes
}

#[test]
fn slow_peers_share_one_budget_and_leave_room_for_a_quick_one() {
    let budget = Budget::default();
    let slow: Vec<_> = (0..8).map(|_| budget.queue()).collect();
    let taken: Vec<_> = slow.iter().map(|(sender, _)| fill(sender)).collect();
    assert_eq!(taken[..4], [MOST_IN_ONE; 4]);
    assert_eq!(taken[4..], [MESSAGE; 4]);

    let (sender, mut receiver) = budget.queue();
    for _ in 0..10_000 {
        assert_eq!(sender.push(vec![1; 100]), Ok(()));
        assert!(receiver.next_now().is_some());
    }
}

#[test]
fn a_closed_queue_gives_its_bytes_back_although_a_sender_lives() {
    let budget = Budget::default();
    let (sender, receiver) = budget.queue();
    fill(&sender);
    drop(receiver);
    assert_eq!(sender.push(vec![1]), Err(Dropped::NotConnected));
    assert_eq!(budget.0.load(Ordering::Relaxed), 0);
}

#[test]
fn a_message_that_the_peer_would_refuse_is_not_sent() {
    let (sender, _receiver) = Budget::default().queue();
    let too_long = vec![0; LONGEST_FRAME + 1];
    assert_eq!(sender.push(too_long), Err(Dropped::TooLong));
    assert_eq!(sender.push(vec![0; LONGEST_FRAME]), Ok(()));
}
