//! A TCP proxy whose connections go silent. The server is never told: its end stays open.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

/// The length of the message `Sync`, which ends a request in the extended protocol of `PostgreSQL`.
const SYNC: usize = 5;

/// The moment of a request at which its connection goes silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    /// The server gets all but the last bytes.
    BeforeSync,
    /// The server gets all of it, and nothing reads the answer.
    BeforeAnswer,
}

pub(crate) struct Network {
    pub(crate) port: u16,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    links: Vec<Arc<Link>>,
    /// A text of the next request at which a connection goes silent.
    trap: Option<(&'static str, Moment)>,
}

struct Link {
    client: TcpStream,
    server: TcpStream,
    is_silent: AtomicBool,
}

impl Network {
    pub(crate) fn to(server: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let network = Self {
            port: listener.local_addr().unwrap().port(),
            state: Arc::default(),
        };
        let state = Arc::clone(&network.state);
        // Ends with the test's process.
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept() {
                let link = Arc::new(Link {
                    client,
                    server: TcpStream::connect((Ipv4Addr::LOCALHOST, server)).unwrap(),
                    is_silent: AtomicBool::new(false),
                });
                link.client.set_nodelay(true).unwrap();
                link.server.set_nodelay(true).unwrap();
                state.lock().unwrap().links.push(Arc::clone(&link));
                let (requests, state) = (Arc::clone(&link), Arc::clone(&state));
                thread::spawn(move || requests.copy_requests(&state));
                thread::spawn(move || link.copy_answers());
            }
        });
        network
    }

    /// The connection string of a `PostgreSQL` behind it.
    pub(crate) fn config(&self) -> String {
        let port = self.port;
        format!("host=127.0.0.1 port={port} user=postgres dbname=postgres")
    }

    /// Silences the connection of the next request that has this text.
    pub(crate) fn silence_at(&self, text: &'static str, moment: Moment) {
        self.state.lock().unwrap().trap = Some((text, moment));
    }

    /// Whether the request of `silence_at` has come.
    pub(crate) fn has_gone_silent(&self) -> bool {
        self.state.lock().unwrap().trap.is_none()
    }

    /// Silences the connections that there are, as a NAT does. Later ones work.
    pub(crate) fn forget_connections(&self) {
        for link in &self.state.lock().unwrap().links {
            link.is_silent.store(true, Ordering::SeqCst);
        }
    }

    /// From now on, not even TCP answers the server on the connections that there are.
    #[cfg(target_os = "linux")]
    pub(crate) fn lose_packets(&self) {
        // The BPF program `ret #0`, which drops each packet.
        let drop_all = [socket2::SockFilter::new(0x06, 0, 0, 0)];
        for link in &self.state.lock().unwrap().links {
            let socket = socket2::SockRef::from(&link.server);
            socket.attach_filter(&drop_all).unwrap();
        }
    }

    /// Ends the connections that there are, at both ends.
    pub(crate) fn close_connections(&self) {
        for link in self.state.lock().unwrap().links.drain(..) {
            // They may have ended already.
            let _ = link.client.shutdown(Shutdown::Both);
            let _ = link.server.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.close_connections();
    }
}

impl Link {
    fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::SeqCst)
    }

    fn copy_requests(&self, state: &Mutex<State>) {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(read @ 1..) = (&self.client).read(&mut buffer) {
            if self.is_silent() {
                return;
            }
            let request = &buffer[..read];
            let mut state = state.lock().unwrap();
            let has = |text: &str| String::from_utf8_lossy(request).contains(text);
            if let Some((_, moment)) = state.trap.take_if(|(text, _)| has(text)) {
                self.is_silent.store(true, Ordering::SeqCst);
                let lost = if moment == Moment::BeforeSync {
                    SYNC
                } else {
                    0
                };
                return (&self.server).write_all(&request[..read - lost]).unwrap();
            }
            drop(state);
            if (&self.server).write_all(request).is_err() {
                return;
            }
        }
        if !self.is_silent() {
            let _ = self.server.shutdown(Shutdown::Write);
        }
    }

    fn copy_answers(&self) {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(read @ 1..) = (&self.server).read(&mut buffer) {
            if self.is_silent() || (&self.client).write_all(&buffer[..read]).is_err() {
                return;
            }
        }
        if !self.is_silent() {
            let _ = self.client.shutdown(Shutdown::Both);
        }
    }
}
