//! The scenarios for every backend that has an authority lease and a server.
//!
//! A test file implements [`Backend`], and calls `backend_tests!`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use tenure::reservation::{Block, ConnectError, Reservation, ReservationError};
use tenure_test_support::servers::Control;

/// How long the authority of a client lasts.
pub(crate) const TERM: Duration = Duration::from_secs(2);
/// The time limit of a call.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(1200);

/// A server, one shard on it, and how to open clients of that shard.
pub(crate) trait Backend: Sync {
    type Client: Reservation + Debug;

    /// Opens a client with that name, [`TERM`] and [`TIMEOUT`].
    fn open(&self, name: &str) -> Result<Self::Client, ReservationError>;

    /// Opens a client that reaches the server through that port. Its term outlasts the test.
    fn open_through(&self, port: u16) -> Self::Client;

    fn port(&self) -> u16;

    fn server(&self) -> &dyn Control;
}

/// The backend's own error, of an attempt to connect that can fail for no other reason.
pub(crate) fn backend_error(error: ConnectError) -> ReservationError {
    match error {
        ConnectError::Reservation(error) => error,
        other => panic!("{other}"),
    }
}

/// Defines the tests that are the same for every backend. The calling module imports `authority`.
/// Its function `own` makes a shard on a new server, and `shared` one on the shared server.
macro_rules! backend_tests {
    () => {
        authority::backend_tests! {
            blocks_rise_over_restarts: own,
            a_server_that_does_not_answer_is_unavailable: own,
            a_contender_waits_for_a_resignation: shared,
            a_silent_holder_keeps_the_shard_for_its_term: shared,
            a_lost_answer_skips_tokens: shared,
            a_silent_connection_is_replaced: shared,
            a_lost_resignation_is_retried: own,
            it_works_from_inside_a_runtime: shared,
            blocks_of_four_contending_candidates_are_disjoint_and_rise: own,
        }
    };
    ($($scenario:ident: $shard:ident,)+) => {$(
        #[test]
        fn $scenario() {
            authority::$scenario(&$shard());
        }
    )+};
}
pub(crate) use backend_tests;

#[track_caller]
pub(crate) fn assert_corrupt<T: Debug>(answer: &Result<T, ReservationError>) {
    let is_corrupt = matches!(answer, Err(ReservationError::Corrupt { .. }));
    assert!(is_corrupt, "{answer:?}");
}

/// Returns the reason.
#[track_caller]
pub(crate) fn assert_unavailable<T: Debug>(answer: Result<T, ReservationError>) -> String {
    match answer {
        Err(ReservationError::Unavailable { reason }) => reason,
        other => panic!("{other:?}"),
    }
}

/// A busy machine may be that late.
pub(crate) const SLACK: Duration = Duration::from_secs(4);

pub(crate) fn tokens(count: u64) -> NonZeroU64 {
    NonZeroU64::new(count).unwrap()
}

/// A client that has won the shard.
pub(crate) fn winner<B: Backend>(backend: &B, name: &str) -> B::Client {
    let mut client = backend.open(name).unwrap();
    client.campaign(TERM + SLACK).unwrap();
    client
}

/// Blocks stay above those before, when the server and the clients are killed (I2).
pub(crate) fn blocks_rise_over_restarts<B: Backend>(backend: &B) {
    let mut last = 0;
    let mut above = |block: Block| {
        assert!(block.first().get() > last, "{block:?} after {last}");
        last = block.last().get();
    };
    let mut client = winner(backend, "first");
    above(client.reserve(tokens(10)).unwrap());
    for _ in 0..2 {
        backend.server().kill();
        backend.server().restart();
        // The same client, over a new connection, with the authority it had.
        above(client.reserve(tokens(10)).unwrap());
        above(client.reserve(tokens(1)).unwrap());
        client.keep_alive().unwrap();
    }
    drop(client);
    let mut client = winner(backend, "second");
    above(client.reserve(tokens(1)).unwrap());
    client.resign();
}

/// While the server is down or stopped, calls say so in time, and afterwards they work again.
pub(crate) fn a_server_that_does_not_answer_is_unavailable<B: Backend>(backend: &B) {
    let mut client = winner(backend, "holder");
    let mut contender = backend.open("contender").unwrap();
    let mut last = client.reserve(tokens(10)).unwrap().last().get();
    for killed in [true, false] {
        if killed {
            backend.server().kill();
        } else {
            backend.server().pause();
        }
        assert_unavailable_in_time(|| client.reserve(tokens(1)));
        assert_unavailable_in_time(|| client.keep_alive());
        assert_unavailable_in_time(|| contender.campaign(Duration::ZERO));
        assert_unavailable_in_time(|| backend.open("another"));
        if killed {
            backend.server().restart();
        } else {
            backend.server().resume();
        }
        // It may have lost its authority meanwhile, and then has to get `Lost`.
        let block = client.reserve(tokens(1)).or_else(|error| {
            assert_eq!(error, ReservationError::Lost);
            client.campaign(TERM + SLACK)?;
            client.reserve(tokens(1))
        });
        let block = block.unwrap();
        assert!(block.first().get() > last, "{block:?} after {last}");
        last = block.last().get();
    }
    client.resign();
    contender.campaign(SLACK).unwrap();
    contender.resign();
}

#[track_caller]
pub(crate) fn assert_unavailable_in_time<T: Debug>(
    call: impl FnOnce() -> Result<T, ReservationError>,
) {
    let began = Instant::now();
    assert_unavailable(call());
    let took = began.elapsed();
    assert!(took < TIMEOUT + SLACK / 2, "it took {took:?}");
}

/// Of two contenders one is handed blocks, and the other once that one resigns.
pub(crate) fn a_contender_waits_for_a_resignation<B: Backend>(backend: &B) {
    let mut holder = winner(backend, "holder");
    let mut contender = backend.open("contender").unwrap();
    let held = ReservationError::Held {
        holder: "holder".to_owned(),
    };
    assert_eq!(contender.campaign(Duration::ZERO), Err(held.clone()));
    assert_eq!(contender.reserve(tokens(1)), Err(ReservationError::Lost));
    assert_eq!(contender.keep_alive(), Err(ReservationError::Lost));
    let began = Instant::now();
    let timeout = Duration::from_millis(200);
    assert_eq!(contender.campaign(timeout), Err(held));
    assert!(began.elapsed() >= timeout);

    let mut waits = vec![];
    for _ in 0..3 {
        waits.push(hand_over(&mut holder, &mut contender));
        std::mem::swap(&mut holder, &mut contender);
    }
    holder.resign();
    // Contenders are notified. Polling once a second would take 0.7 s.
    let soonest = waits.iter().min().unwrap();
    assert!(*soonest < Duration::from_millis(500), "{waits:?}");
}

/// How long the contender waits from the holder's resignation on.
fn hand_over<R: Reservation>(holder: &mut R, contender: &mut R) -> Duration {
    let before = holder.reserve(tokens(5)).unwrap();
    let (resigned, won) = thread::scope(|scope| {
        let waits = scope.spawn(|| {
            contender.campaign(Duration::from_secs(60)).unwrap();
            Instant::now()
        });
        thread::sleep(Duration::from_millis(300));
        holder.keep_alive().unwrap();
        let resigned = Instant::now();
        holder.resign();
        (resigned, waits.join().unwrap())
    });
    assert_eq!(holder.reserve(tokens(1)), Err(ReservationError::Lost));
    let after = contender.reserve(tokens(1)).unwrap();
    assert!(after.first() > before.last());
    won.saturating_duration_since(resigned)
}

/// A client that waits for the shard is notified when the holder's term ends. It does not ask again
/// and again.
pub(crate) fn a_waiting_candidate_sends_few_requests(backend: &impl Backend) {
    // Another client has just resigned the shard. That notification must not make the contender ask
    // again.
    let mut first = backend.open_through(backend.port());
    let mut holder = backend.open_through(backend.port());
    first.campaign(SLACK).unwrap();
    first.resign();
    holder.campaign(SLACK).unwrap();
    let proxy = Proxy::to(backend.port());
    let mut contender = backend.open_through(proxy.port);
    let timeout = Duration::from_millis(1500);
    contender.campaign(timeout).unwrap_err();
    let asked = proxy.asked.load(Ordering::SeqCst);
    assert!(asked < 40, "{asked} times in {timeout:?}");
    holder.resign();
}

/// A connection that has fallen silent is given up, and the next call has another.
pub(crate) fn a_silent_connection_is_replaced(backend: &impl Backend) {
    let proxy = Proxy::to(backend.port());
    let mut client = backend.open_through(proxy.port);
    client.campaign(SLACK).unwrap();
    let before = client.reserve(tokens(10)).unwrap();
    // For good, though connections that are made from now on work.
    proxy.silence();
    let mut answer = client.reserve(tokens(10));
    if answer.is_err() {
        assert_unavailable(answer);
        answer = client.reserve(tokens(10));
    }
    assert!(answer.unwrap().first() > before.last());
    client.keep_alive().unwrap();
    client.resign();
}

/// A resignation that the server has not received is retried before the next campaign.
pub(crate) fn a_lost_resignation_is_retried(backend: &impl Backend) {
    let open = || backend.open_through(backend.port());
    let mut client = open();
    client.campaign(SLACK).unwrap();
    let before = client.reserve(tokens(10)).unwrap();
    backend.server().kill();
    client.resign();
    backend.server().restart();
    client.campaign(Duration::ZERO).unwrap();
    assert!(client.reserve(tokens(1)).unwrap().first() > before.last());
    client.resign();
    open().campaign(Duration::ZERO).unwrap();
}

/// A holder that falls silent keeps the shard until its term is over, and not for much longer.
pub(crate) fn a_silent_holder_keeps_the_shard_for_its_term<B: Backend>(backend: &B) {
    let mut holder = winner(backend, "holder");
    let mut contender = backend.open("contender").unwrap();
    thread::sleep(TERM / 2);
    let kept = Instant::now();
    let term = holder.keep_alive().unwrap().unwrap();
    contender.campaign(Duration::from_secs(60)).unwrap();
    let waited = kept.elapsed();
    assert!(waited >= term, "after {waited:?} of {term:?}");
    assert!(waited <= term + SLACK, "after {waited:?}");
    // The old holder gets `Lost` from either call.
    assert_eq!(holder.reserve(tokens(1)), Err(ReservationError::Lost));
    assert_eq!(holder.keep_alive(), Err(ReservationError::Lost));
    contender.reserve(tokens(1)).unwrap();
    contender.resign();
}

/// An answer that is lost on its way leaves tokens unused, and none is handed out twice (I2).
pub(crate) fn a_lost_answer_skips_tokens(backend: &impl Backend) {
    let proxy = Proxy::to(backend.port());
    let mut client = backend.open_through(proxy.port);
    client.campaign(SLACK).unwrap();
    let before = client.reserve(tokens(10)).unwrap();
    proxy.drops_replies.store(true, Ordering::SeqCst);
    assert_unavailable(client.reserve(tokens(10)));
    proxy.drops_replies.store(false, Ordering::SeqCst);
    proxy.cut();
    let after = client.reserve(tokens(10)).unwrap();
    assert!(
        after.first().get() > before.last().get() + 10,
        "the request whose answer was lost took no tokens: {before:?}, {after:?}"
    );
    client.resign();
    // If the reply to a won campaign is lost, the next attempt wins at once.
    proxy.drops_replies.store(true, Ordering::SeqCst);
    assert_unavailable(client.campaign(Duration::ZERO));
    proxy.drops_replies.store(false, Ordering::SeqCst);
    proxy.cut();
    let began = Instant::now();
    client.campaign(Duration::ZERO).unwrap();
    assert!(client.reserve(tokens(1)).unwrap().first() > after.last());
    assert!(began.elapsed() < SLACK);
    client.resign();
}

/// From inside runtimes of both kinds, calls work and don't panic; nor do drops.
pub(crate) fn it_works_from_inside_a_runtime<B: Backend>(backend: &B) {
    let mut last = 0;
    for mut kind in [
        tokio::runtime::Builder::new_current_thread(),
        tokio::runtime::Builder::new_multi_thread(),
    ] {
        let runtime = kind.build().unwrap();
        let block = runtime.block_on(async {
            let mut client = winner(backend, "inside");
            client.keep_alive().unwrap();
            let block = client.reserve(tokens(3)).unwrap();
            client.resign();
            block
        });
        assert!(block.first().get() > last);
        last = block.last().get();
    }
}

/// Runs candidates that resign, crash and fall silent at random, for 8 s or more. Meanwhile
/// the server is killed, restarted and paused. Blocks are disjoint and rise (I2). No candidate gets
/// a block while another holds a confirmed term.
pub(crate) fn blocks_of_four_contending_candidates_are_disjoint_and_rise(backend: &impl Backend) {
    let time = Duration::from_secs(8);
    let checker = Checker::default();
    let end = Instant::now() + time;
    thread::scope(|scope| {
        let checker = &checker;
        for number in 1..=4 {
            scope.spawn(move || contend(backend, checker, number, end));
        }
        thread::sleep(time / 3);
        backend.server().kill();
        backend.server().restart();
        thread::sleep(time / 6);
        backend.server().pause();
        thread::sleep(TIMEOUT);
        backend.server().resume();
    });
    let (wins, blocks) = checker.counts();
    println!("{blocks} blocks, {wins} terms");
    assert!(checker.has_seen_enough(), "{blocks} blocks, {wins} terms");
}

/// The replies to all candidates.
#[derive(Default)]
struct Checker {
    history: Mutex<History>,
    wins: AtomicU64,
}

#[derive(Default)]
struct History {
    blocks: BTreeMap<u64, u64>,
    /// The last confirmed term: its candidate, its number, and its end, counted from before the
    /// call.
    term: Option<(u64, u64, Instant)>,
}

impl Checker {
    /// Wins and blocks so far.
    fn counts(&self) -> (u64, usize) {
        let blocks = self.history.lock().unwrap().blocks.len();
        (self.wins.load(Ordering::Relaxed), blocks)
    }

    fn has_seen_enough(&self) -> bool {
        let (wins, blocks) = self.counts();
        wins >= 10 && blocks >= 50
    }

    /// Until `end`, and on while too little has happened: the server's disk may be a slow one.
    fn wants_more(&self, end: Instant) -> bool {
        let now = Instant::now();
        now < end || (now < end + Duration::from_secs(60) && !self.has_seen_enough())
    }
}

impl History {
    fn rival(&self, number: u64) -> Option<(u64, u64, Instant)> {
        self.term
            .filter(|(other, _, until)| *other != number && Instant::now() < *until)
    }
}

fn contend<B: Backend>(backend: &B, checker: &Checker, number: u64, end: Instant) {
    let mut random = fastrand::Rng::with_seed(number);
    let mut client = None;
    while checker.wants_more(end) {
        let Some(open) = &mut client else {
            client = backend.open(&format!("number {number}")).ok();
            continue;
        };
        if open
            .campaign(Duration::from_millis(random.u64(..300)))
            .is_err()
        {
            continue;
        }
        let win = checker.wins.fetch_add(1, Ordering::Relaxed);
        for _ in 0..=random.u64(..8) {
            if random.u64(..3) == 0 && !keep_alive_and_check(open, checker, number, win) {
                break;
            }
            if !reserve_and_check(open, checker, number, random.u64(1..=1000)) {
                break;
            }
        }
        match random.u64(..12) {
            // Silent, for longer than its term; its next block is checked like any other.
            0 => {
                thread::sleep(TERM + Duration::from_millis(random.u64(..1000)));
                reserve_and_check(open, checker, number, 1);
            }
            // Like a crash: the client goes without resigning.
            1 => client = None,
            _ => {
                let mut history = checker.history.lock().unwrap();
                if history.term.is_some_and(|(other, ..)| other == number) {
                    history.term = None;
                }
                drop(history);
                open.resign();
            }
        }
    }
    if let Some(mut open) = client {
        open.resign();
    }
}

fn keep_alive_and_check(
    client: &mut impl Reservation,
    checker: &Checker,
    number: u64,
    win: u64,
) -> bool {
    let began = Instant::now();
    let Ok(term) = client.keep_alive() else {
        return false;
    };
    let until = began + term.unwrap();
    let mut history = checker.history.lock().unwrap();
    if Instant::now() < until {
        let rival = history.rival(number);
        assert_eq!(rival, None, "number {number} was told of a term as well");
        history.term = Some((number, win, until));
    }
    true
}

fn reserve_and_check(
    client: &mut impl Reservation,
    checker: &Checker,
    number: u64,
    count: u64,
) -> bool {
    let (highest, before) = {
        let history = checker.history.lock().unwrap();
        let highest = history.blocks.last_key_value().map_or(0, |(_, last)| *last);
        (highest, history.rival(number))
    };
    let Ok(block) = client.reserve(tokens(count)) else {
        return false;
    };
    let (first, last) = (block.first().get(), block.last().get());
    let mut history = checker.history.lock().unwrap();
    assert_eq!(last - first + 1, count);
    assert!(first > highest, "{block:?} came after {highest}");
    let below = history.blocks.range(..=last).next_back();
    assert!(
        below.is_none_or(|(_, end)| *end < first),
        "{block:?} and {below:?}"
    );
    history.blocks.insert(first, last);
    let after = history.rival(number);
    if let (Some((other, win, _)), Some((same, still, _))) = (before, after) {
        assert!(
            other != same || win != still,
            "{block:?} went to number {number}, and number {other} had the shard all the while"
        );
    }
    true
}

/// A TCP proxy. Requests always arrive, and replies unless `drops_replies` is set.
pub(crate) struct Proxy {
    pub(crate) port: u16,
    pub(crate) drops_replies: Arc<AtomicBool>,
    /// The number of reads from clients. Requests that arrive together count once.
    asked: Arc<AtomicU64>,
    open: Arc<Mutex<Vec<Connection>>>,
}

struct Connection {
    /// The client's end.
    client: TcpStream,
    /// Its replies are dropped.
    silent: Arc<AtomicBool>,
}

impl Proxy {
    pub(crate) fn to(server: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = Self {
            port: listener.local_addr().unwrap().port(),
            drops_replies: Arc::default(),
            asked: Arc::default(),
            open: Arc::default(),
        };
        let (drops_replies, open) = (Arc::clone(&proxy.drops_replies), Arc::clone(&proxy.open));
        let asked = Arc::clone(&proxy.asked);
        // Ends with the test's process.
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept() {
                let server = TcpStream::connect((Ipv4Addr::LOCALHOST, server)).unwrap();
                client.set_nodelay(true).unwrap();
                server.set_nodelay(true).unwrap();
                let silent = Arc::new(AtomicBool::new(false));
                open.lock().unwrap().push(Connection {
                    client: client.try_clone().unwrap(),
                    silent: Arc::clone(&silent),
                });
                let (from, to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
                let asked = Arc::clone(&asked);
                thread::spawn(move || copy_requests(from, to, &asked));
                let drops_replies = Arc::clone(&drops_replies);
                thread::spawn(move || copy_replies(server, client, [&drops_replies, &silent]));
            }
        });
        proxy
    }

    /// Ends all connections.
    pub(crate) fn cut(&self) {
        for connection in self.open.lock().unwrap().drain(..) {
            // It may have ended already.
            let _ = connection.client.shutdown(Shutdown::Both);
        }
    }

    /// No answer comes through any connection that there is now.
    fn silence(&self) {
        for connection in &*self.open.lock().unwrap() {
            connection.silent.store(true, Ordering::SeqCst);
        }
    }
}

fn copy_requests(mut client: TcpStream, mut server: TcpStream, asked: &AtomicU64) {
    let mut buffer = [0; 4096];
    while let Ok(read @ 1..) = client.read(&mut buffer) {
        asked.fetch_add(1, Ordering::SeqCst);
        if server.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    let _ = server.shutdown(Shutdown::Write);
}

fn copy_replies(mut server: TcpStream, mut client: TcpStream, lost: [&AtomicBool; 2]) {
    let mut buffer = [0; 4096];
    while let Ok(read @ 1..) = server.read(&mut buffer) {
        let lost = lost.iter().any(|lost| lost.load(Ordering::SeqCst));
        if !lost && client.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    let _ = client.shutdown(Shutdown::Both);
}
