//! Messages over TCP, with a thread for each direction. A message follows its length.

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::{iter, thread};

/// So many messages can wait for the socket.
const UNSENT: usize = 16_384;

/// The sending end of a connection.
#[derive(Clone)]
pub(super) struct Link(SyncSender<Vec<u8>>);

impl Link {
    /// `receive` gets each message that arrives, and is dropped when the connection ends.
    pub(super) fn new(
        stream: TcpStream,
        receive: impl Fn(Vec<u8>) + Send + 'static,
    ) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let incoming = stream.try_clone()?;
        let (sender, unsent) = mpsc::sync_channel(UNSENT);
        thread::spawn(move || read(incoming, receive));
        thread::spawn(move || write(stream, &unsent));
        Ok(Self(sender))
    }

    /// Never waits: a message that finds the queue full is lost.
    pub(super) fn send(&self, message: Vec<u8>) {
        _ = self.0.try_send(message);
    }
}

fn read(stream: TcpStream, receive: impl Fn(Vec<u8>)) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut message = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut message)?;
        receive(message);
    }
}

fn write(stream: TcpStream, unsent: &Receiver<Vec<u8>>) -> io::Result<()> {
    let mut stream = BufWriter::new(stream);
    for first in unsent {
        for message in iter::once(first).chain(unsent.try_iter()) {
            stream.write_all(&(message.len() as u32).to_be_bytes())?;
            stream.write_all(&message)?;
        }
        stream.flush()?;
    }
    Ok(())
}
