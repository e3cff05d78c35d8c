use super::retry::{Reconnect, unavailable};
use super::*;
use crate::reservation::Reservation;

/// The shortest backend: a counter that answers at every third attempt.
struct Counter {
    client: StoreClient,
}

struct CounterOptions {
    candidate: CandidateOptions,
}

impl CounterOptions {
    fn connect(self) -> Result<Counter, ConnectError> {
        let candidate = self.candidate;
        candidate.check(2 * SECOND, SECOND)?;
        let client = open(StoreClient {
            candidate,
            mark: 0,
            attempts: 0,
            connections: 0,
        })?;
        Ok(Counter { client })
    }
}

backend!(Counter, CounterOptions { term, timeout });

struct StoreClient {
    candidate: CandidateOptions,
    mark: u64,
    attempts: u32,
    connections: u32,
}

impl Reconnect for StoreClient {
    fn timeout(&self) -> Duration {
        self.candidate.timeout()
    }

    fn disconnect(&mut self) {
        self.connections += 1;
    }
}

impl Retrying for StoreClient {
    fn connection(&mut self) -> &mut impl Reconnect {
        self
    }
}

impl RemoteCandidate for StoreClient {
    async fn check(&mut self) -> Result<(), Fault> {
        self.attempts += 1;
        match self.attempts % 3 {
            0 => Ok(()),
            _ => Err(Fault::Transient("not yet".to_owned())),
        }
    }

    async fn campaign(&mut self, _: Duration) -> Result<(), ReservationError> {
        self.retry(Self::check).await
    }

    async fn keep_alive(&mut self) -> Result<Duration, Fault> {
        std::future::pending().await
    }

    async fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, Fault> {
        self.attempts += 1;
        let block = Block::after(self.mark, tokens)?;
        self.mark = block.last().get();
        Ok(block)
    }

    async fn resign(&mut self) -> Result<(), Fault> {
        Ok(())
    }
}

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_hours(24);

fn options() -> CounterOptions {
    let candidate = CandidateOptions::new("orders/7");
    CounterOptions { candidate }
}

#[test]
fn an_attempt_that_failed_in_passing_is_made_again_over_a_new_connection() {
    let mut counter = options().connect().unwrap();
    assert_eq!(counter.campaign(SECOND), Ok(()));
    assert_eq!(counter.client.attempts, 6);
    assert_eq!(counter.client.connections, 4);
}

#[test]
fn a_final_answer_ends_the_attempts() {
    let mut counter = options().connect().unwrap();
    let block = counter.reserve(NonZeroU64::MIN);
    assert_eq!(block.unwrap().first().get(), 1);
    let exhausted = counter.reserve(NonZeroU64::MAX);
    assert_eq!(exhausted, Err(ReservationError::Exhausted { mark: 1 }));
    assert_eq!(counter.client.attempts, 5);
}

#[test]
fn silence_is_unavailable_when_the_time_is_over() {
    let mut counter = options().connect().unwrap();
    counter.client.candidate.timeout = Some(SECOND / 50);
    let silence = counter.keep_alive();
    assert!(matches!(silence, Err(ReservationError::Unavailable { .. })));
    assert_eq!(counter.client.connections, 3);
}

#[test]
fn a_wait_may_last_for_a_year_and_a_longer_one_is_no_panic() {
    let (begun, year) = (Instant::now(), 365 * DAY);
    for wait in [Duration::ZERO, year / 2, year] {
        assert!(deadline_after(wait) >= begun + wait, "{wait:?}");
    }
    assert!(deadline_after(Duration::MAX) >= begun + year);
}

#[test]
fn terms_limits_and_names_that_cannot_work_are_refused() {
    let check = |options: CounterOptions| options.candidate.check(2 * SECOND, SECOND);
    for term in [2 * SECOND, 3 * SECOND, DAY] {
        assert_eq!(check(options().term(term)), Ok(()));
    }
    for term in [SECOND, SECOND * 5 / 2, DAY + SECOND] {
        assert!(check(options().term(term)).is_err(), "{term:?}");
    }
    let shortest = Duration::from_millis(1);
    assert_eq!(check(options().timeout(shortest)), Ok(()));
    for limit in [Duration::ZERO, Duration::from_micros(999), 10 * SECOND] {
        assert!(check(options().timeout(limit)).is_err(), "{limit:?}");
    }
    assert_eq!(check(options().name("x".repeat(512))), Ok(()));
    for name in ["", "a\0b", &"x".repeat(513)] {
        assert!(check(options().name(name)).is_err(), "{name:?}");
    }
}

#[test]
fn a_candidate_has_a_third_of_its_term_for_a_call_and_is_called_by_its_process() {
    let candidate = options().term(3 * SECOND).candidate;
    assert_eq!(candidate.timeout(), SECOND);
    let process = std::process::id().to_string();
    assert!(candidate.name.contains(&process));
}

#[test]
fn an_error_of_a_connection_says_what_was_asked_and_what_to_give() {
    let refused = |options: CounterOptions| options.connect().err().unwrap();
    let term_error = refused(options().term(2 * LONGEST_TERM));
    let limit_error = refused(options().term(9 * SECOND).timeout(9 * SECOND));
    let name_error = check_name("shard", "a\nb").unwrap_err();
    let unavailable = unavailable("no server answers");
    let error = ConnectError::from(unavailable.clone());
    for (error, parts) in [
        (&term_error, ["172800s", "multiple of 1s", "from 2s"]),
        (&limit_error, ["limit of 9s", "term of 9s", "shorter"]),
        (&name_error, [r#""a\nb""#, "shard", "control characters"]),
        (&error, ["no server answers"; 3]),
    ] {
        let text = error.to_string();
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }
    let source = |error: &ConnectError| std::error::Error::source(error).map(ToString::to_string);
    assert_eq!(source(&error), Some(unavailable.to_string()));
    assert_eq!(source(&term_error), None);
}
