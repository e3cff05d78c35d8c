//! Real threads and real time.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tenure::reservation::{Authority, Block, Memory, Reservation, ReservationError};
use tenure::{AcquireError, LockManager, SystemClock};
use tenure_test_support::setup::two_keys;
use tenure_test_support::task::{on_wake, waiting};
use tenure_test_support::threads::on_threads;
use tenure_test_support::timeout::{TIMEOUT, eventually, with_enough_time};

const TERM: Duration = Duration::from_millis(400);
const TTL: Duration = Duration::from_secs(60);

/// An authority by the machine's clock. Its answers can be held up.
#[derive(Clone)]
struct Shared {
    term: Duration,
    mark: Arc<AtomicU64>,
    holder: Arc<Mutex<Option<(u64, Instant)>>>,
}

impl Shared {
    fn new(term: Duration) -> Self {
        Self {
            term,
            mark: Arc::default(),
            holder: Arc::default(),
        }
    }
}

struct Client {
    shared: Shared,
    me: u64,
    stalls: Arc<AtomicBool>,
    panics: Arc<AtomicBool>,
}

impl Client {
    fn new(shared: &Shared, me: u64) -> Self {
        Self {
            shared: shared.clone(),
            me,
            stalls: Arc::default(),
            panics: Arc::default(),
        }
    }

    fn hold(&self, takes: bool) -> Result<(), ReservationError> {
        while self.stalls.load(Ordering::SeqCst) {
            thread::sleep(Duration::from_millis(1));
        }
        assert!(!self.panics.load(Ordering::SeqCst), "as it was told to");
        let mut holder = self.shared.holder.lock().unwrap();
        let now = Instant::now();
        match *holder {
            Some((other, until)) if now < until && (other != self.me) => {
                if !takes {
                    return Err(ReservationError::Lost);
                }
                let holder = other.to_string();
                return Err(ReservationError::Held { holder });
            }
            Some((_, until)) if now >= until && !takes => return Err(ReservationError::Lost),
            None if !takes => return Err(ReservationError::Lost),
            _ => *holder = Some((self.me, now + self.shared.term)),
        }
        Ok(())
    }
}

impl Reservation for Client {
    fn campaign(&mut self, _timeout: Duration) -> Result<(), ReservationError> {
        self.hold(true)
    }

    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        self.hold(false)?;
        Ok(Some(self.shared.term))
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        self.hold(false)?;
        let mark = self.shared.mark.fetch_add(tokens.get(), Ordering::SeqCst);
        Block::after(mark, tokens)
    }

    fn resign(&mut self) {
        *self.shared.holder.lock().unwrap() = None;
    }
}

fn manager(client: Client) -> LockManager {
    let builder = from_one().clock(SystemClock::new());
    builder.reservation(client).build().unwrap()
}

/// Its tokens are those of its blocks, and do not begin at the date.
fn from_one() -> tenure::Builder {
    LockManager::builder().first_token(tenure::FencingToken::MIN)
}

#[test]
fn a_manager_whose_backend_stalls_is_succeeded_and_comes_back() {
    with_enough_time(TERM, stall_and_come_back);
}

/// Fails if a manager has lost an authority that it should keep, as it does when its reservation's
/// thread is descheduled for a term.
fn stall_and_come_back(term: Duration) -> Result<(), String> {
    let shared = Shared::new(term);
    let client = Client::new(&shared, 1);
    let stalls = Arc::clone(&client.stalls);
    let first = manager(client);
    let second = manager(Client::new(&shared, 2));
    // The drop of a manager waits for its backend.
    let stalls = scopeguard::guard(stalls, |stalls| stalls.store(false, Ordering::SeqCst));
    // Kept alive for longer than a term.
    let begin = Instant::now();
    while begin.elapsed() < 2 * term {
        match second.try_acquire("a", 2, TTL) {
            Ok(_) => return Err("the first has not kept its authority".to_owned()),
            Err(refused) => assert_eq!(refused, AcquireError::AuthorityLost),
        }
        thread::sleep(Duration::from_millis(20));
    }
    let lost = |refused: AcquireError| {
        assert_eq!(refused, AcquireError::AuthorityLost);
        refused.to_string()
    };
    let lease = first.try_acquire("a", 1, TTL).map_err(lost)?;
    stalls.store(true, Ordering::SeqCst);
    assert!(second.wait_for_authority(TIMEOUT));
    let successor = second.try_acquire("a", 2, TTL).map_err(lost)?;
    assert!(!lease.is_live(), "before anybody else is granted the key");
    assert!(successor.token() > lease.token());
    assert_eq!(
        first.try_acquire("b", 1, TTL).unwrap_err(),
        AcquireError::AuthorityLost
    );
    drop((stalls, successor));
    second.resign();
    assert!(first.wait_for_authority(TIMEOUT));
    first.try_acquire("a", 1, TTL).map(drop).map_err(lost)
}

#[test]
fn a_backend_that_panics_stops_nothing_for_good() {
    let shared = Shared::new(TERM);
    let client = Client::new(&shared, 1);
    let panics = Arc::clone(&client.panics);
    let locks = manager(client);
    panics.store(true, Ordering::SeqCst);
    eventually("a refusal", || locks.try_acquire("a", 1, TTL).is_err());
    // Telling of a panic may take the thread longer than the term.
    eventually("the report of the panic", || {
        let error = locks.standing().unwrap().error;
        error.is_some_and(|error| error.to_string().contains("panicked"))
    });
    panics.store(false, Ordering::SeqCst);
    let begin = Instant::now();
    // On a machine with more to do, the first term that it wins may be over before it is used.
    while let Err(refused) = locks.try_acquire("a", 1, TTL) {
        assert!(begin.elapsed() < TIMEOUT, "{refused}");
        assert!(locks.wait_for_authority(TIMEOUT));
    }
}

/// The thread that has lost the authority calls the waker, and has to win the authority again
/// meanwhile.
#[test]
fn a_waker_may_wait_for_the_authority_on_the_thread_that_gets_it() {
    let shared = Shared::new(TERM);
    let locks = manager(Client::new(&shared, 1));
    let keys = two_keys(&locks);
    let _held = locks.try_acquire(keys[1], 1, TTL).unwrap();
    let (theirs, (tell, granted)) = (locks.clone(), mpsc::channel());
    let waker = on_wake(move || {
        let lease = theirs.acquire("another", 3, TTL).wait_timeout(TIMEOUT);
        _ = tell.send(lease.is_ok());
    });
    let _both = waiting(locks.acquire_all(keys, 2, TTL), &waker);
    // An administrator takes it away, which ends the acquisition's hold on its first key.
    *shared.holder.lock().unwrap() = None;
    eventually("the waker's lease", || granted.try_recv() == Ok(true));
}

#[test]
fn small_blocks_are_reserved_while_threads_grant_as_fast_as_they_can() {
    let memory = Memory::new();
    let builder = from_one().block_size(NonZeroU64::new(2_000).unwrap());
    let locks = builder.reservation(memory).build().unwrap();
    let grants = AtomicU64::new(0);
    let begin = Instant::now();
    let goes_on = || {
        let is_enough =
            grants.load(Ordering::Relaxed) > 10_000 && locks.standing().unwrap().blocks > 5;
        !is_enough && begin.elapsed() < TIMEOUT
    };
    on_threads(0..3, |thread| {
        let mut highest = None;
        while begin.elapsed() < Duration::from_millis(500) || goes_on() {
            let granted = if thread == 2 {
                locks.acquire(thread, 1, TTL).shared().try_now()
            } else {
                locks.try_acquire(thread, 1, TTL)
            };
            match granted {
                Ok(lease) => {
                    assert!(Some(lease.token()) > highest, "I2");
                    highest = Some(lease.token());
                    grants.fetch_add(1, Ordering::Relaxed);
                }
                Err(AcquireError::TokensNotReserved { .. }) => thread::yield_now(),
                Err(error) => panic!("{error}"),
            }
        }
    });
    let standing = locks.standing().unwrap();
    assert_eq!(
        (standing.authority, standing.terms),
        (Authority::Unlimited, 1)
    );
    assert!(
        grants.into_inner() > 10_000 && standing.blocks > 5,
        "{standing:?}"
    );
}

#[test]
fn closing_a_manager_lets_go_of_its_backend() {
    struct Notices(Arc<AtomicBool>);

    impl Reservation for Notices {
        fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
            Block::after(0, tokens)
        }
    }

    impl Drop for Notices {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    for driver in [true, false] {
        let dropped = Arc::new(AtomicBool::new(false));
        let builder = from_one().driver(driver);
        let locks = builder.reservation(Notices(Arc::clone(&dropped))).build();
        let locks = locks.unwrap();
        let lease = locks.try_acquire("a", 1, TTL).unwrap().into_owned();
        drop(locks);
        assert!(dropped.load(Ordering::SeqCst));
        drop(lease);
    }
}

#[test]
fn one_grant_past_the_half_of_a_block_is_enough_to_have_the_next_reserved() {
    let builder = from_one().block_size(NonZeroU64::new(1_000).unwrap());
    let locks = builder.reservation(Memory::new()).build().unwrap();
    let mut lease = locks.try_acquire("a", 1, TTL).unwrap();
    while lease.token().get() <= 500 {
        assert_eq!(locks.standing().unwrap().blocks, 1, "{lease:?}");
        lease.release().unwrap();
        lease = locks.try_acquire("a", 1, TTL).unwrap();
    }
    eventually("the next block", || locks.standing().unwrap().blocks >= 2);
}

/// Parks its thread in the middle of a call, as much of what blocks does, until it may go on.
#[derive(Clone, Default)]
struct Parks {
    mark: Arc<AtomicU64>,
    has_terms: bool,
    calls: Arc<AtomicU64>,
    may_go: Arc<AtomicBool>,
    resigned: Arc<AtomicBool>,
    /// The thread that is parked, and how often it was woken.
    parked: Arc<Mutex<Option<thread::Thread>>>,
    wakes: Arc<AtomicU64>,
}

impl Parks {
    /// The second call parks.
    fn park(&self) {
        if self.calls.fetch_add(1, Ordering::SeqCst) != 1 {
            return;
        }
        *self.parked.lock().unwrap() = Some(thread::current());
        while !self.may_go.load(Ordering::SeqCst) {
            thread::park();
            self.wakes.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn is_parked(&self) -> bool {
        self.parked.lock().unwrap().is_some()
    }

    fn go_on(&self) {
        self.may_go.store(true, Ordering::SeqCst);
        self.parked.lock().unwrap().as_ref().unwrap().unpark();
    }
}

impl Reservation for Parks {
    fn keep_alive(&mut self) -> Result<Option<Duration>, ReservationError> {
        if !self.has_terms {
            return Ok(None);
        }
        self.park();
        // The second call comes soon, and the third does not.
        let first = self.calls.load(Ordering::SeqCst) == 1;
        Ok(Some(if first { 4 * TERM } else { 500 * TERM }))
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        if !self.has_terms {
            self.park();
        }
        let mark = self.mark.fetch_add(tokens.get(), Ordering::SeqCst);
        Block::after(mark, tokens)
    }

    fn resign(&mut self) {
        self.resigned.store(true, Ordering::SeqCst);
    }
}

#[test]
fn a_backend_that_parks_its_thread_takes_no_wake_up_away() {
    // The manager goes while the second block is reserved.
    let backend = Parks::default();
    let builder = from_one().block_size(NonZeroU64::new(10).unwrap());
    let locks = builder.reservation(backend.clone()).build().unwrap();
    for _ in 0..9 {
        drop(locks.try_acquire("a", 1, TTL).unwrap());
    }
    eventually("the backend to park", || backend.is_parked());
    // Until it has had the wake-up that asked for the block, which comes late at times.
    thread::sleep(Duration::from_millis(20));
    let wakes = backend.wakes.load(Ordering::SeqCst);
    let (gone, is_gone) = mpsc::channel();
    thread::spawn(move || {
        drop(locks);
        let _ = gone.send(());
    });
    eventually("a wake-up", || backend.wakes.load(Ordering::SeqCst) > wakes);
    backend.go_on();
    is_gone.recv_timeout(TIMEOUT).expect("it is gone");

    // It resigns while its authority is kept alive, long before that is due again.
    let backend = Parks {
        has_terms: true,
        ..Parks::default()
    };
    let builder = from_one().clock(SystemClock::new());
    let locks = builder.reservation(backend.clone()).build().unwrap();
    eventually("the backend to park", || backend.is_parked());
    let wakes = backend.wakes.load(Ordering::SeqCst);
    locks.resign();
    eventually("a wake-up", || backend.wakes.load(Ordering::SeqCst) > wakes);
    backend.go_on();
    eventually("it to resign", || backend.resigned.load(Ordering::SeqCst));
}
