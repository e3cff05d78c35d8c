//! A TCP proxy that a test can cut off. It then passes nothing on, and tells neither side.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

pub struct Proxy {
    pub address: String,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    target: Mutex<Option<SocketAddr>>,
    is_cut_off: AtomicBool,
    /// The same for the bytes from the target alone.
    holds_answers: AtomicBool,
    is_dropped: AtomicBool,
    /// All that has passed, if the test asks for it.
    recorded: Mutex<Option<Vec<u8>>>,
}

impl Proxy {
    /// It closes each connection until it has a target.
    pub fn new() -> Self {
        Self::at("127.0.0.1:0")
    }

    /// As [`new`](Self::new), at that address.
    pub fn at(address: &str) -> Self {
        let listener = TcpListener::bind(address).unwrap();
        let proxy = Self {
            address: listener.local_addr().unwrap().to_string(),
            state: Arc::default(),
        };
        let state = Arc::clone(&proxy.state);
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept()
                && !state.is_dropped.load(Ordering::SeqCst)
            {
                let target = *state.target.lock();
                if let Some(Ok(server)) = target.map(TcpStream::connect) {
                    for (from, to, is_answer) in
                        [(&client, &server, false), (&server, &client, true)]
                    {
                        let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                        let state = Arc::clone(&state);
                        thread::spawn(move || state.copy(from, to, is_answer));
                    }
                }
            }
        });
        proxy
    }

    pub fn to(target: SocketAddr) -> Self {
        let proxy = Self::new();
        proxy.lead_to(target);
        proxy
    }

    /// For later connections.
    pub fn lead_to(&self, target: SocketAddr) {
        *self.state.target.lock() = Some(target);
    }

    /// What was held up meanwhile arrives afterwards, as over TCP.
    pub fn set_cut_off(&self, is_cut_off: bool) {
        self.state.is_cut_off.store(is_cut_off, Ordering::SeqCst);
    }

    /// Like [`set_cut_off`](Self::set_cut_off), but requests still reach the target.
    pub fn hold_answers(&self, holds: bool) {
        self.state.holds_answers.store(holds, Ordering::SeqCst);
    }

    /// Returns all bytes that pass while `action` runs.
    pub fn record(&self, action: impl FnOnce()) -> Vec<u8> {
        *self.state.recorded.lock() = Some(vec![]);
        action();
        self.state.recorded.lock().take().unwrap()
    }
}

impl State {
    fn copy(&self, mut from: TcpStream, mut to: TcpStream, is_answer: bool) {
        _ = to.set_nodelay(true);
        let mut buffer = vec![0; 1 << 16];
        loop {
            let length = from.read(&mut buffer).unwrap_or(0);
            while self.is_cut_off.load(Ordering::SeqCst)
                || (is_answer && self.holds_answers.load(Ordering::SeqCst))
            {
                thread::sleep(Duration::from_millis(5));
            }
            if let Some(recorded) = &mut *self.recorded.lock() {
                recorded.extend_from_slice(&buffer[..length]);
            }
            if length == 0 || to.write_all(&buffer[..length]).is_err() {
                _ = to.shutdown(Shutdown::Write);
                return;
            }
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.is_dropped.store(true, Ordering::SeqCst);
        self.set_cut_off(false);
        self.hold_answers(false);
        _ = TcpStream::connect(&self.address);
    }
}
