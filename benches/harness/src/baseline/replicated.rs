//! The baseline of the [whole path](crate::whole_path): a hand-written, replicated lock service.
//!
//! A client sends three requests to each server that has one of its keys: lock, prepare and commit.
//! Messages and entries have a checksum. A server keeps a record for each holder, and the set of
//! holders that have ended. It writes each operation to its log, which three replicas apply. The
//! answer to a prepare or commit waits for the log.
//!
//! In its favour: it has no waiters, timers, retries or failovers, and only exclusive locks. The
//! client knows the leaders, the checksum is `foldhash`, and a replica keeps locks as bytes.

mod server;
mod tables;
mod wire;

use std::cell::RefCell;
use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::Poll;

use parking_lot::Mutex;
use smallvec::SmallVec;

use self::server::Server;
pub use self::tables::Locks;
use self::wire::{COMMIT, LOCK, PREPARE, Reader, Writer};
use super::BaselineKey;
use crate::nodes::range_starts;
use crate::whole_path::{Batches, KEYS, Keys, SERVERS, TASKS, TTL, Traffic, WARM_UP, run_tasks};

/// The servers and their logs.
pub struct Service<'t, L: Locks> {
    servers: [Server<'t, L>; SERVERS],
    /// The first 16 bytes of each range but the lowest. They are enough for these keys.
    starts: Vec<u128>,
}

impl<'t, L: Locks> Service<'t, L> {
    /// Builds a server on each of the [tables](Locks::of_servers).
    pub fn new(tables: &'t [L; SERVERS]) -> Self {
        Self {
            servers: tables.each_ref().map(Server::new),
            starts: range_starts().iter().map(|start| prefix(start)).collect(),
        }
    }

    /// Makes a client, and warms it up. Clients with different numbers share no key.
    pub fn client(&self, number: u64) -> Client<'_, 't, L> {
        let mut client = Client {
            service: self,
            keys: Keys::of_client(number),
            next_holder: number << 48,
            inbox: Arc::new(Inbox {
                tasks: std::array::from_fn(|_| Mutex::default()),
                traffic: Traffic::default(),
            }),
        };
        for _ in 0..WARM_UP {
            client.run_batch();
        }
        client.traffic().take();
        client
    }

    fn server_of(&self, key: &[u8]) -> usize {
        let own = prefix(key);
        self.starts.partition_point(|&start| start <= own) % SERVERS
    }

    async fn transaction(&self, holder: u64, mut keys: Keys, sent: &Sent, inbox: &Inbox) {
        let mut requests = [const { None }; SERVERS];
        let mut counts = [0; SERVERS];
        for key in &keys.of_transaction() {
            let server = self.server_of(key);
            let request = requests[server].get_or_insert_with(|| {
                let mut request = Writer::message(LOCK, holder);
                request.number(TTL.as_millis() as u64);
                request
            });
            request.bytes(key);
            counts[server] += 1;
        }
        let tokens = inbox.answers(holder, send(sent, requests)).await;
        assert_eq!(tokens.len(), KEYS);
        for operation in [PREPARE, COMMIT] {
            // The number of locks would show a loss.
            let request = |count| {
                let mut request = Writer::message(operation, holder);
                request.number(count);
                request
            };
            let requests = counts.map(|count| (count > 0).then(|| request(count)));
            inbox.answers(holder, send(sent, requests)).await;
        }
    }
}

fn prefix(key: &[u8]) -> u128 {
    key.abbreviated().expect("bytes have a prefix")
}

/// The requests of a round, each with the number of its server.
type Sent = RefCell<Vec<(usize, Vec<u8>)>>;

/// Returns the number of requests.
fn send(sent: &Sent, requests: [Option<Writer>; SERVERS]) -> usize {
    let mut count = 0;
    for (server, request) in requests.into_iter().enumerate() {
        if let Some(request) = request {
            sent.borrow_mut().push((server, request.seal()));
            count += 1;
        }
    }
    count
}

/// A client. The thread that runs its tasks also serves their requests.
pub struct Client<'s, 't, L: Locks> {
    service: &'s Service<'t, L>,
    keys: Keys,
    next_holder: u64,
    inbox: Arc<Inbox>,
}

impl<L: Locks> Batches for Client<'_, '_, L> {
    fn run_batch(&mut self) {
        let Self {
            service,
            keys,
            next_holder,
            inbox,
        } = self;
        let sent = RefCell::new(Vec::with_capacity(TASKS * SERVERS));
        let holders = (*next_holder..).take(TASKS);
        *next_holder += TASKS as u64;
        let tasks = holders.map(|holder| service.transaction(holder, keys.of_task(), &sent, inbox));
        run_tasks(tasks, || {
            for (server, request) in sent.borrow_mut().drain(..) {
                inbox.traffic.count_message(&request);
                service.servers[server].receive(&request, inbox);
            }
            for server in &service.servers {
                server.commit_log(&inbox.traffic);
            }
        });
    }

    fn traffic(&self) -> &Traffic {
        &self.inbox.traffic
    }
}

type Tokens = SmallVec<u64, KEYS>;

/// The answers that the tasks of a client have not yet taken.
struct Inbox {
    tasks: [Mutex<Answers>; TASKS],
    traffic: Traffic,
}

#[derive(Default)]
struct Answers {
    count: usize,
    tokens: Tokens,
}

impl Inbox {
    fn receive(&self, answer: &[u8]) {
        self.traffic.count_message(answer);
        let mut answer = Reader::open(answer);
        let (_, holder) = answer.head();
        let mut answers = self.tasks[holder as usize % TASKS].lock();
        answers.count += 1;
        while !answer.is_empty() {
            answers.tokens.push(answer.number());
        }
    }

    /// Waits for `count` answers, and returns the tokens in them.
    fn answers(&self, holder: u64, count: usize) -> impl Future<Output = Tokens> {
        // Each round polls all tasks, so no waker is needed.
        poll_fn(move |_| {
            let mut answers = self.tasks[holder as usize % TASKS].lock();
            if answers.count < count {
                return Poll::Pending;
            }
            Poll::Ready(mem::take(&mut *answers).tokens)
        })
    }
}
