//! Frames, batches and timeouts, for both ends of a connection.
//!
//! A frame is its length as a big-endian `u32`, and then a message of a node or a control frame
//! (`control.rs`). An empty one says that the sender is alive.

use std::future::{Future, pending};
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt, StreamExt};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use super::queue::{LONGEST_FRAME, Receiver};
use super::security::Stream;

/// The longest time for a handshake, for a whole frame, and between two frames.
pub(super) const SILENCE: Duration = Duration::from_secs(5);
const HEARTBEAT: Duration = Duration::from_secs(1);
/// So many messages share one write at most. Then the reader and the news have their turn.
const BATCH: usize = 256;
const WRITE_BUFFER: usize = 64 << 10;

pub(super) struct Connection {
    pub(super) reader: Reader,
    pub(super) writer: Writer,
}

pub(super) struct Reader(FramedRead<ReadHalf<Box<dyn Stream>>, LengthDelimitedCodec>);

pub(super) struct Writer(FramedWrite<WriteHalf<Box<dyn Stream>>, LengthDelimitedCodec>);

/// Fails with `TimedOut` if the peer holds the operation up.
pub(super) async fn in_time<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(SILENCE, operation)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

fn codec(longest: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .max_frame_length(longest)
        .new_codec()
}

impl Connection {
    /// It reads frames of up to `longest` bytes, until `allow_long_frames`.
    pub(super) fn new(stream: Box<dyn Stream>, longest: usize) -> Self {
        let (reading, writing) = tokio::io::split(stream);
        let mut writer = FramedWrite::new(writing, codec(LONGEST_FRAME));
        writer.set_backpressure_boundary(WRITE_BUFFER);
        Self {
            reader: Reader(FramedRead::new(reading, codec(longest))),
            writer: Writer(writer),
        }
    }
}

impl Reader {
    pub(super) fn allow_long_frames(&mut self) {
        self.0.decoder_mut().set_max_frame_length(LONGEST_FRAME);
    }

    /// The next frame that is not empty, or `None` at the end. One that is too long fails with
    /// `InvalidData` as soon as its length is there.
    pub(super) async fn next(&mut self) -> io::Result<Option<BytesMut>> {
        loop {
            // Frames that are in the buffer already must not keep other connections waiting.
            tokio::task::coop::consume_budget().await;
            match in_time(async { self.0.next().await.transpose() }).await? {
                Some(frame) if frame.is_empty() => {}
                frame => return Ok(frame),
            }
        }
    }

    /// The same where a frame has to come.
    pub(super) async fn expect(&mut self) -> io::Result<BytesMut> {
        let frame = self.next().await?;
        frame.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }
}

impl Writer {
    pub(super) async fn send(&mut self, frame: impl Into<Bytes>) -> io::Result<()> {
        in_time(self.0.send(frame.into())).await
    }

    /// Writes the queue's messages until its senders have gone, and then closes this direction. Of
    /// the `news`, it writes only the latest, so they take no room in the queue.
    pub(super) async fn run(
        mut self,
        mut queue: Receiver,
        mut news: Option<watch::Receiver<Bytes>>,
    ) -> io::Result<()> {
        loop {
            let first = tokio::select! {
                biased;
                news = next_news(&mut news) => news,
                message = queue.next() => match message {
                    Some(message) => message.into(),
                    None => return in_time(SinkExt::<Bytes>::close(&mut self.0)).await,
                },
                () = sleep(HEARTBEAT) => Bytes::new(),
            };
            in_time(self.0.feed(first)).await?;
            for message in std::iter::from_fn(|| queue.next_now()).take(BATCH) {
                in_time(self.0.feed(Bytes::from(message))).await?;
            }
            in_time(SinkExt::<Bytes>::flush(&mut self.0)).await?;
        }
    }
}

async fn next_news(news: &mut Option<watch::Receiver<Bytes>>) -> Bytes {
    if let Some(news) = news
        && news.changed().await.is_ok()
    {
        return news.borrow_and_update().clone();
    }
    pending().await
}
