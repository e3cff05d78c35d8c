//! A server, and the replicas of the log that it leads.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use foldhash::{HashMap, HashSet};
use parking_lot::Mutex;

use super::wire::{LOCK, PREPARE, Reader, Writer};
use super::{Inbox, Locks};
use crate::whole_path::{SERVERS, Traffic};

/// The number of mutexes over the holders of a server.
const STRIPES: usize = 16;

pub(super) struct Server<'t, L: Locks> {
    table: &'t L,
    holders: [Mutex<Holders<Record<L::Held<'t>>>>; STRIPES],
    proposal: Mutex<Proposal>,
    /// A replica keeps the logged operations of each holder. The mutex orders the entries.
    replicas: Mutex<[Holders<Vec<u8>>; SERVERS]>,
}

struct Holders<R> {
    records: HashMap<u64, R>,
    /// To refuse a late copy of a request.
    ended: HashSet<u64>,
}

impl<R> Default for Holders<R> {
    fn default() -> Self {
        Self {
            records: HashMap::default(),
            ended: HashSet::default(),
        }
    }
}

impl<R> Holders<R> {
    fn end(&mut self, holder: u64) -> R {
        self.ended.insert(holder);
        self.records.remove(&holder).expect("a live holder")
    }
}

struct Record<H> {
    held: H,
    count: u64,
}

/// The next entry of the log, and the answers that wait for it.
#[derive(Default)]
struct Proposal {
    entry: Writer,
    answers: Vec<(Arc<Inbox>, Writer)>,
}

impl<'t, L: Locks> Server<'t, L> {
    pub(super) fn new(table: &'t L) -> Self {
        Self {
            table,
            holders: Default::default(),
            proposal: Mutex::default(),
            replicas: Mutex::default(),
        }
    }

    pub(super) fn receive(&self, request: &[u8], sender: &Arc<Inbox>) {
        let mut request = Reader::open(request);
        let (operation, holder) = request.head();
        let mut holders = self.holders[holder as usize % STRIPES].lock();
        if operation == LOCK {
            return sender.receive(&self.lock(&mut holders, holder, request));
        }
        let count = if operation == PREPARE {
            let record = holders.records.get_mut(&holder).expect("a live holder");
            L::prepare(&mut record.held);
            record.count
        } else {
            let record = holders.end(holder);
            L::commit(record.held);
            record.count
        };
        assert_eq!(count, request.number(), "a lock is lost");
        let answer = Writer::message(operation, holder);
        let mut proposal = self.proposal.lock();
        proposal.entry.head(operation, holder);
        proposal.answers.push((Arc::clone(sender), answer));
    }

    /// Grants the keys of a request, and returns the answer.
    fn lock(
        &self,
        holders: &mut Holders<Record<L::Held<'t>>>,
        holder: u64,
        mut request: Reader<'_>,
    ) -> Vec<u8> {
        assert!(!holders.ended.contains(&holder), "the holder has ended");
        let ttl_and_keys = request.0;
        let ttl = Duration::from_millis(request.number());
        let record = holders.records.entry(holder).or_insert_with(|| Record {
            held: self.table.begin(holder, ttl),
            count: 0,
        });
        let mut answer = Writer::message(LOCK, holder);
        let first_token = answer.0.len();
        while !request.is_empty() {
            answer.number(self.table.lock(&mut record.held, request.bytes()));
            record.count += 1;
        }
        let entry = &mut self.proposal.lock().entry;
        entry.head(LOCK, holder);
        entry.bytes(ttl_and_keys);
        entry.bytes(&answer.0[first_token..]);
        answer.seal()
    }

    /// Applies the next entry on all replicas, and sends the answers that have waited for it.
    pub(super) fn commit_log(&self, traffic: &Traffic) {
        let mut replicas = self.replicas.lock();
        let Proposal { entry, answers } = mem::take(&mut *self.proposal.lock());
        if entry.0.is_empty() {
            return;
        }
        let entry = entry.seal();
        traffic.count_entry(&entry);
        for replica in &mut *replicas {
            apply(replica, &entry);
        }
        for (sender, answer) in answers {
            sender.receive(&answer.seal());
        }
    }
}

fn apply(replica: &mut Holders<Vec<u8>>, entry: &[u8]) {
    let mut entry = Reader::open(entry);
    while !entry.is_empty() {
        let start = entry.0;
        match entry.head() {
            (LOCK, holder) => {
                let _ttl_and_keys = entry.bytes();
                let _tokens = entry.bytes();
                let operation = &start[..start.len() - entry.0.len()];
                let record = replica.records.entry(holder).or_default();
                // With room for the prepare.
                record.reserve(operation.len() + 1);
                record.extend(operation);
            }
            (PREPARE, holder) => {
                let record = replica.records.get_mut(&holder).expect("a live holder");
                record.push(PREPARE);
            }
            (_, holder) => drop(replica.end(holder)),
        }
    }
}
