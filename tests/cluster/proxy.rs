//! A store that passes calls on to a `Memory`, and lets the test decide the outcome of each.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use tenure::node::cluster::{Changes, Memory, SessionId, Store, StoreError};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Call {
    Open,
    KeepAlive,
    Close,
    Read,
    Append,
    PutBlob,
    Blob,
    RemoveBlobs,
    AppendRecord,
    Records,
    StreamEnds,
    Streams,
    RemoveStream,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Works,
    /// The request is lost.
    Fails,
    /// It takes effect, and the answer is lost.
    Unanswered,
    /// It fails, and takes effect at the next `deliver`.
    Late,
}

type Rule = Arc<dyn Fn(Call) -> Outcome + Send + Sync>;

#[derive(Clone)]
pub(crate) struct Proxy(Arc<Mutex<State>>);

struct State {
    store: Memory,
    rule: Rule,
    counts: BTreeMap<Call, usize>,
    late: Vec<Box<dyn FnOnce() + Send>>,
    /// The records that the `Memory` has refused, if the proxy takes any.
    misfits: Option<BTreeMap<(SessionId, u64), Vec<u8>>>,
}

impl Proxy {
    pub(crate) fn new(store: &Memory) -> Self {
        Self(Arc::new(Mutex::new(State {
            store: store.connect(),
            rule: Arc::new(|_| Outcome::Works),
            counts: BTreeMap::new(),
            late: Vec::new(),
            misfits: None,
        })))
    }

    /// The rule runs on the calling thread, and may block it.
    pub(crate) fn rule(&self, rule: impl Fn(Call) -> Outcome + Send + Sync + 'static) {
        self.0.lock().unwrap().rule = Arc::new(rule);
    }

    /// Gives one kind of call that outcome, and lets the others work.
    pub(crate) fn only(&self, call: Call, outcome: Outcome) {
        self.rule(move |made| {
            if made == call {
                outcome
            } else {
                Outcome::Works
            }
        });
    }

    /// Blocks the calls that `is_blocked` selects, until the returned sender is dropped.
    pub(crate) fn block(&self, is_blocked: fn(Call) -> bool) -> mpsc::Sender<()> {
        let (resume, gate) = mpsc::channel();
        let gate = Mutex::new(gate);
        self.rule(move |call| {
            if is_blocked(call) {
                let _ = gate.lock().unwrap().recv();
            }
            Outcome::Works
        });
        resume
    }

    pub(crate) fn heal(&self) {
        self.rule(|_| Outcome::Works);
    }

    pub(crate) fn redirect(&self, store: &Memory) {
        self.0.lock().unwrap().store = store.connect();
    }

    /// Behaves like a store that does not check records.
    #[cfg(unix)]
    pub(crate) fn take_any_record(&self) {
        self.0.lock().unwrap().misfits = Some(BTreeMap::new());
    }

    pub(crate) fn deliver(&self) {
        let late = std::mem::take(&mut self.0.lock().unwrap().late);
        for call in late {
            call();
        }
    }

    pub(crate) fn counts(&self) -> BTreeMap<Call, usize> {
        self.0.lock().unwrap().counts.clone()
    }

    pub(crate) fn count(&self, call: Call) -> usize {
        self.counts().get(&call).copied().unwrap_or(0)
    }

    fn pass<T>(
        &self,
        call: Call,
        run: impl FnOnce(&Memory) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (rule, store) = {
            let mut state = self.0.lock().unwrap();
            *state.counts.entry(call).or_default() += 1;
            (Arc::clone(&state.rule), state.store.clone())
        };
        match rule(call) {
            Outcome::Works => return run(&store),
            Outcome::Fails => {}
            Outcome::Unanswered => drop(run(&store)),
            Outcome::Late => self
                .0
                .lock()
                .unwrap()
                .late
                .push(Box::new(move || drop(run(&store)))),
        }
        Err(StoreError::unavailable("the proxy has lost it"))
    }
}

impl Store for Proxy {
    fn open_session(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.pass(Call::Open, move |store| store.open_session(session, term))
    }

    fn keep_alive(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.pass(Call::KeepAlive, move |store| {
            store.keep_alive(session, term)
        })
    }

    fn close_session(&self, session: SessionId) -> Result<(), StoreError> {
        self.pass(Call::Close, move |store| store.close_session(session))
    }

    fn read(&self, after: u64) -> Result<Changes, StoreError> {
        self.pass(Call::Read, move |store| store.read(after))
    }

    fn append(&self, index: u64, entry: &[u8], keep_from: u64) -> Result<(), StoreError> {
        let entry = entry.to_vec();
        self.pass(Call::Append, move |store| {
            store.append(index, &entry, keep_from)
        })
    }

    fn put_blob(&self, session: SessionId, number: u64, blob: &[u8]) -> Result<(), StoreError> {
        let blob = blob.to_vec();
        self.pass(Call::PutBlob, move |store| {
            store.put_blob(session, number, &blob)
        })
    }

    fn blob(&self, session: SessionId, number: u64) -> Result<Option<Vec<u8>>, StoreError> {
        self.pass(Call::Blob, move |store| store.blob(session, number))
    }

    fn remove_blobs(&self, session: SessionId, below: u64) -> Result<(), StoreError> {
        self.pass(Call::RemoveBlobs, move |store| {
            store.remove_blobs(session, below)
        })
    }

    fn needs_founding(&self) -> bool {
        false
    }

    fn wait(&self, after: u64, timeout: Duration) -> bool {
        let store = self.0.lock().unwrap().store.clone();
        store.wait(after, timeout)
    }

    fn in_process(&self) -> Option<Memory> {
        self.0.lock().unwrap().store.in_process()
    }

    fn keeps_journals(&self) -> bool {
        true
    }

    fn checks_records(&self) -> bool {
        self.0.lock().unwrap().misfits.is_none()
    }

    fn append_record(
        &self,
        session: SessionId,
        number: u64,
        record: &[u8],
        keep_from: u64,
    ) -> Result<(), StoreError> {
        let copy = record.to_vec();
        let answer = self.pass(Call::AppendRecord, move |store| {
            store.append_record(session, number, &copy, keep_from)
        });
        if let Err(StoreError::RolledBack) = answer
            && let Some(misfits) = &mut self.0.lock().unwrap().misfits
        {
            misfits.insert((session, number), record.to_vec());
            return Ok(());
        }
        answer
    }

    fn records(&self, session: SessionId, after: u64) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let mut records = self.pass(Call::Records, move |store| store.records(session, after))?;
        for (&(stream, number), record) in self.0.lock().unwrap().misfits.iter().flatten() {
            if stream == session && number > after {
                records.push((number, record.clone()));
            }
        }
        Ok(records)
    }

    fn stream_ends(&self, streams: &[(SessionId, u64)]) -> Result<Vec<u64>, StoreError> {
        let streams = streams.to_vec();
        self.pass(Call::StreamEnds, move |store| store.stream_ends(&streams))
    }

    fn streams(&self) -> Result<Vec<SessionId>, StoreError> {
        self.pass(Call::Streams, Memory::streams)
    }

    fn remove_stream(&self, session: SessionId) -> Result<(), StoreError> {
        self.pass(Call::RemoveStream, move |store| {
            store.remove_stream(session)
        })
    }
}
