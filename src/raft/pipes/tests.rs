use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{HEAD, Pipe, PipeEvent, Pipes, WINDOW};

/// The side that opens pipes, and their other ends.
fn connect(tasks: &mut JoinSet<()>) -> (Arc<Pipes>, mpsc::UnboundedReceiver<Pipe>) {
    let (opener, (accepted, incoming)) = (Arc::<Pipes>::default(), mpsc::unbounded_channel());
    let (near, far) = duplex(1000);
    for (pipes, stream) in [(Arc::clone(&opener), near), (Arc::default(), far)] {
        let accepted = accepted.clone();
        tasks.spawn(async move {
            let on_event = |event| {
                if let PipeEvent::Opened(pipe, _) = event {
                    let _ = accepted.send(pipe);
                }
            };
            pipes
                .run(
                    stream,
                    &Handle::current(),
                    || Duration::from_secs(60),
                    on_event,
                )
                .await;
        });
    }
    (opener, incoming)
}

#[tokio::test]
async fn a_pipe_that_is_not_read_takes_a_window_and_holds_up_no_other() {
    let mut tasks = JoinSet::new();
    let (opener, mut incoming) = connect(&mut tasks);
    let bytes: Vec<u8> = (0..10 * WINDOW).map(|index| (index % 251) as u8).collect();
    for number in 0..8 {
        let (mut pipe, bytes) = (opener.open(number, &[]), bytes.clone());
        tasks.spawn(async move { pipe.write_all(&bytes).await.expect("it is open") });
    }
    let mut ends = vec![];
    while ends.len() < 8 {
        ends.extend(incoming.recv().await);
    }
    while let Some(mut end) = ends.pop() {
        let mut received = vec![];
        end.read_to_end(&mut received).await.expect("no error");
        assert!(received == bytes);
        let state = end.pipes.state.lock();
        assert!(
            ends.iter()
                .all(|end| state.ends[&end.number].input.len() == WINDOW)
        );
    }
}

#[tokio::test]
async fn the_end_of_the_connection_closes_its_pipes_and_later_ones() {
    let mut tasks = JoinSet::new();
    let (opener, mut incoming) = connect(&mut tasks);
    let mut pipe = opener.open(1, &[]);
    let mut end = incoming.recv().await.expect("it is opened");
    end.pipes.close();
    assert!(end.write_all(b"x").await.is_err());
    assert_eq!(pipe.read(&mut [0]).await.ok(), Some(0));
    assert!(opener.open(2, &[]).write_all(b"x").await.is_err());
}

#[test]
fn no_input_makes_a_side_panic_or_hold_more_than_the_windows() {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..2000 {
        let (pipes, mut input, mut events) = (Arc::<Pipes>::default(), BytesMut::new(), vec![]);
        loop {
            let length = [0, 4, 4, 70_000, WINDOW + 1][random.usize(..5)];
            input.extend([random.u8(..7)]);
            input.extend(random.u64(..2).to_le_bytes());
            input.extend((length as u32).to_le_bytes());
            input.resize(input.len() + length - random.usize(..=length.min(1)), 0xff);
            let Ok(more) = pipes.receive(&mut input) else {
                break;
            };
            events.extend(more);
            assert!(input.len() <= HEAD + WINDOW);
            let state = pipes.state.lock();
            assert!(
                state
                    .ends
                    .values()
                    .all(|end| end.input.len().max(end.credit) <= WINDOW)
            );
        }
    }
}
