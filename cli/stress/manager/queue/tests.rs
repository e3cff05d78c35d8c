use super::*;

fn tickets(queue: &Queue) -> [Ticket; 3] {
    [(); 3].map(|()| queue.arrive(|| ()).1)
}

#[test]
fn grants_in_order_are_in_order_however_late_they_are_noticed() {
    let queue = Queue::default();
    let [a, b, c] = tickets(&queue);
    assert!(queue.granted(c, 9));
    assert!(queue.granted(a, 3));
    assert!(queue.granted(b, 5));
    assert!(queue.0.lock().granted.is_empty(), "no ticket is waiting");
}

#[test]
fn a_grant_out_of_order_is_seen() {
    let queue = Queue::default();
    let [a, b, c] = tickets(&queue);
    assert!(queue.granted(b, 3));
    assert!(!queue.granted(a, 5));
    assert!(
        !queue.granted(c, 4),
        "those before it are forgotten, their tokens are not"
    );
}

#[test]
fn a_ticket_that_was_given_up_is_not_compared() {
    let queue = Queue::default();
    let [a, b, c] = tickets(&queue);
    queue.gone(a);
    assert!(queue.granted(b, 1));
    assert!(queue.granted(c, 2));
}
