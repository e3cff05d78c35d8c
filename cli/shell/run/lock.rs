//! Acquires, renews and releases the lock.
//!
//! The lock's value is unique to this process. So each request can be retried after a lost reply,
//! on any node.
//!
//! No grant or renewal has a TTL below the rest of the minimum hold. So that holds even if this
//! machine fails.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::time::Duration;
use std::{env, io, process};

use tenure::server::syntax::MAX_DURATION;
use tokio::time::{sleep, timeout};

use super::args::Args;
use super::schedule::{Schedule, now};
use crate::shell::client::{
    CONNECT_PERIOD, Client, FAILOVER_PERIOD, Failure, Frame, RETRY_PAUSE, TIMEOUT,
};
use crate::shell::escape::Word;

/// The variable with the values of this lock and of those of enclosing runs, separated by spaces.
const HOLDERS: &str = "TENURE_HOLDERS";
/// After this many grants that came too late to use, the TTL is too short for the server.
const MAX_SLOW_GRANTS: u32 = 10;

pub(super) struct Lock<'a> {
    args: &'a Args,
    schedule: Schedule,
    client: Client,
    name: &'a [u8],
    holder: String,
    /// The values of enclosing runs that may hold this lock.
    unchecked_holders: Vec<String>,
}

/// A granted lock, and the results of its renewals.
pub(super) struct Lease {
    pub(super) token: u64,
    /// The end of the minimum hold. It counts from the reply, which is later than the grant.
    held_until: Duration,
    /// When the last successful request was sent.
    pub(super) confirmed: Cell<Duration>,
    /// The server has replied that this process no longer holds the lock.
    pub(super) is_gone: Cell<bool>,
    /// The cause of the last failure, if no renewal has succeeded since.
    pub(super) failure: RefCell<Option<String>>,
}

impl Lease {
    fn rest_of_hold(&self) -> Duration {
        self.held_until.saturating_sub(now())
    }
}

pub(super) enum Refusal {
    Busy,
    /// An enclosing run holds the lock, so a wait might never end. A shared lock is refused too:
    /// otherwise the result would depend on whether another client waits.
    Nested,
    Failed(String),
}

pub(super) enum Release {
    Done,
    /// The lock had ended before.
    Gone,
    Failed(String),
}

impl<'a> Lock<'a> {
    pub(super) fn new(args: &'a Args) -> io::Result<Self> {
        let random = ring::rand::generate(&ring::rand::SystemRandom::new())
            .map_err(|_| io::Error::other("the system has no random numbers"))?;
        let host = sysinfo::System::host_name().unwrap_or_default();
        let host = host.replace(' ', "-");
        let random = u64::from_le_bytes(random.expose());
        Ok(Self {
            args,
            schedule: args.schedule(),
            client: Client::new(&args.connection)?,
            name: args.name.as_encoded_bytes(),
            holder: format!("{host}:{}:{random:016x}", process::id()),
            unchecked_holders: enclosing_holders(),
        })
    }

    /// The variables that the command gets.
    pub(super) fn variables(&self, lease: &Lease) -> [(&'static str, OsString); 3] {
        let mut holders = vec![self.holder.clone()];
        holders.extend(enclosing_holders());
        [
            ("TENURE_LOCK", self.args.name.clone()),
            ("TENURE_TOKEN", lease.token.to_string().into()),
            (HOLDERS, holders.join(" ").into()),
        ]
    }

    /// Returns a lease with most of its TTL left.
    ///
    /// # Cancel safety
    ///
    /// The lock may have been granted, as after [`Refusal::Failed`]. Release it.
    pub(super) async fn acquire(&mut self) -> Result<Lease, Refusal> {
        let checked = self.client.check_servers().await;
        checked.map_err(|failure| Refusal::Failed(failure.text))?;
        let start = now();
        let end = start + self.args.wait().unwrap_or(MAX_DURATION);
        let mut is_busy = false;
        let mut has_noted_wait = false;
        let mut has_noted_failure = false;
        let mut slow_grants = 0;
        loop {
            let sent = now();
            let wait = end.saturating_sub(sent);
            let wait = Some(wait).filter(|wait| is_busy && !wait.is_zero());
            let reply = match self.is_nested().await {
                Ok(true) => return Err(Refusal::Nested),
                Ok(false) => self.request(wait).await,
                Err(failure) => Err(Some(failure)),
            };
            match reply {
                Ok(token) if wait.is_none() && now() < sent + self.schedule.renewal_timeout() => {
                    return Ok(Lease {
                        token,
                        held_until: now() + self.args.min_hold,
                        confirmed: Cell::new(sent),
                        is_gone: Cell::new(false),
                        failure: RefCell::new(None),
                    });
                }
                // It is unknown when the TTL began. The same request renews the lock, or acquires
                // it anew.
                Ok(_) => {
                    slow_grants += u32::from(wait.is_none());
                    is_busy = false;
                    if slow_grants == MAX_SLOW_GRANTS {
                        let cause = "the server replies too slowly for this --ttl";
                        return Err(Refusal::Failed(cause.to_owned()));
                    }
                }
                Err(None) if now() >= end => return Err(Refusal::Busy),
                Err(None) => {
                    is_busy = true;
                    if !std::mem::replace(&mut has_noted_wait, true) {
                        self.args.note(&format!("waiting for {}", Word(self.name)));
                    }
                }
                Err(Some(failure)) => {
                    let is_over =
                        self.client.has_tried_all() && now() >= start + self.retry_period();
                    if is_over || !failure.is_transient {
                        return Err(Refusal::Failed(failure.text));
                    }
                    if !has_noted_failure && now() > start + CONNECT_PERIOD * 2 {
                        has_noted_failure = true;
                        self.args.note(&format!("{}; retrying", failure.text));
                    }
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// For how long `acquire` retries requests that fail.
    fn retry_period(&self) -> Duration {
        match self.args.wait() {
            Some(wait) => wait.max(CONNECT_PERIOD),
            None if self.client.has_connected() => MAX_DURATION,
            // The server may be restarting, but a wrong address must not hang.
            None => FAILOVER_PERIOD,
        }
    }

    /// Sends one `TENURE.LOCK`, and returns the token. The error is `None` if the lock is busy.
    async fn request(&mut self, wait: Option<Duration>) -> Result<u64, Option<Failure>> {
        // A grant after a wait is always confirmed by another request.
        let hold = wait.map_or(self.args.min_hold, |_| Duration::ZERO);
        let ttl = millis(self.schedule.ttl.max(hold));
        let permits = self.args.permits.map(|permits| permits.to_string());
        let holder = self.holder.as_bytes();
        let mut request: Vec<&[u8]> = vec![b"TENURE.LOCK", self.name, holder, b"PX", &ttl];
        if self.args.shared {
            request.push(b"SHARED");
        }
        if let Some(permits) = &permits {
            request.extend([b"PERMITS", permits.as_bytes()]);
        }
        let reply = match wait {
            None => self.client.call(&request, TIMEOUT).await,
            Some(wait) => {
                let limit = millis(wait);
                request.extend([b"WAIT", &*limit]);
                self.client.call_waiting(&request).await
            }
        };
        match reply? {
            Frame::Integer(token) => Ok(token.cast_unsigned()),
            Frame::Null => Err(None),
            _ => Err(Some(Failure::unexpected())),
        }
    }

    /// Whether an enclosing run holds the lock. It sends no request once all have been checked.
    async fn is_nested(&mut self) -> Result<bool, Failure> {
        while let Some(holder) = self.unchecked_holders.last() {
            let request = [b"TENURE.TOKEN", self.name, holder.as_bytes()];
            if let Frame::Integer(_) = self.client.call(&request, TIMEOUT).await? {
                return Ok(true);
            }
            self.unchecked_holders.pop();
        }
        Ok(false)
    }

    /// Renews the lease until the future is dropped. It retries after any failure: the caller
    /// watches the deadline.
    pub(super) async fn keep(&mut self, lease: &Lease) -> ! {
        let interval = self.schedule.renewal_interval();
        let limit = self.schedule.renewal_timeout();
        while !lease.is_gone.get() {
            sleep((lease.confirmed.get() + interval).saturating_sub(now())).await;
            let sent = now();
            let ttl = self.schedule.ttl.max(lease.rest_of_hold());
            match self.renew(lease, ttl, limit).await {
                Ok(Frame::Integer(1)) => {
                    lease.confirmed.set(sent);
                    lease.failure.take();
                }
                Ok(_) => lease.is_gone.set(true),
                Err(failure) => {
                    lease.failure.replace(Some(failure.text));
                    sleep(RETRY_PAUSE.min(interval)).await;
                }
            }
        }
        std::future::pending().await
    }

    /// Sends one `TENURE.RENEW`.
    async fn renew(
        &mut self,
        lease: &Lease,
        ttl: Duration,
        limit: Duration,
    ) -> Result<Frame, Failure> {
        let ttl = millis(ttl);
        let token = lease.token.to_string();
        let holder = self.holder.as_bytes();
        let token = token.as_bytes();
        let request = [
            b"TENURE.RENEW",
            self.name,
            holder,
            b"PX",
            &ttl,
            b"TOKEN",
            token,
        ];
        self.client.call(&request, limit).await
    }

    /// Releases the lock if this process may hold it. It gives up after `limit`.
    ///
    /// `used` is the lease under which the command has run. That is left to expire at the end of
    /// its minimum hold.
    pub(super) async fn release(&mut self, used: Option<&Lease>, limit: Duration) -> Release {
        if !self.client.has_connected() {
            return Release::Done;
        }
        let mut failed = None;
        let retries = async {
            loop {
                let rest = used.map(|lease| (lease, lease.rest_of_hold()));
                let reply = if let Some((lease, rest)) = rest.filter(|(_, rest)| !rest.is_zero()) {
                    self.renew(lease, rest, limit / 2).await
                } else {
                    let request = [b"TENURE.UNLOCK", self.name, self.holder.as_bytes()];
                    self.client.call(&request, limit / 2).await
                };
                match reply {
                    // A request that has failed may have released it.
                    Ok(Frame::Integer(0)) if failed.is_none() => return Release::Gone,
                    Ok(_) => return Release::Done,
                    Err(failure) if failure.is_transient => failed = Some(failure.text),
                    Err(failure) => return Release::Failed(failure.text),
                }
                sleep(RETRY_PAUSE).await;
            }
        };
        let release = timeout(limit, retries).await;
        release.unwrap_or_else(|_| Release::Failed(failed.unwrap_or_else(|| "no reply".to_owned())))
    }
}

fn enclosing_holders() -> Vec<String> {
    let holders = env::var(HOLDERS).unwrap_or_default();
    holders.split_whitespace().map(str::to_owned).collect()
}

/// Rounded up.
fn millis(duration: Duration) -> Vec<u8> {
    duration.as_nanos().div_ceil(1_000_000).to_string().into()
}
