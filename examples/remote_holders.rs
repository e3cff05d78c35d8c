//! A lock server with remote holders, which have no guard but only the fencing token of their
//! lease.
//!
//! Requests and answers would travel over a network. There an answer may be lost, and a request may
//! be repeated or late. The token in each request makes that harmless.

use std::error::Error;
use std::time::Duration;

use tenure::{AcquireError, FencingToken, LockManager, ManualClock, OwnerId, RenewError};

const TTL: Duration = Duration::from_secs(10);

/// A request of a client.
#[derive(Clone, Copy, Debug)]
enum Request {
    Acquire {
        client: u64,
    },
    Renew {
        token: FencingToken,
    },
    Release {
        token: FencingToken,
    },
    /// Sent by a resource before it trusts a token that is new to it.
    Validate {
        token: FencingToken,
    },
}

/// The server's answer.
#[derive(Clone, Copy, Debug)]
enum Answer {
    Granted {
        token: FencingToken,
    },
    Busy {
        retry_after: Duration,
    },
    Done,
    /// The lease has ended: the client has to stop writing, and to acquire the key again.
    Lost,
    Refused,
}

struct Server {
    locks: LockManager,
}

impl Server {
    fn handle(&self, key: &str, request: Request) -> Answer {
        match request {
            Request::Acquire { client } => match self.locks.try_acquire(key, client, TTL) {
                Ok(lease) => Answer::Granted {
                    token: lease.detach(),
                },
                // The client holds the lease already: the answer to its first request was lost.
                Err(AcquireError::Held { owner, token, .. }) if owner == OwnerId(client) => {
                    Answer::Granted { token }
                }
                Err(AcquireError::Held { remaining, .. }) => Answer::Busy {
                    retry_after: remaining,
                },
                Err(_) => Answer::Refused,
            },
            Request::Renew { token } => match self.locks.renew(key, token, TTL) {
                Ok(_deadline) => Answer::Done,
                Err(RenewError::Expired { .. }) => Answer::Lost,
                Err(_) => Answer::Refused,
            },
            // A repeated or late release never ends the lease of another client.
            Request::Release { token } => match self.locks.release(key, token) {
                Ok(()) => Answer::Done,
                Err(_) => Answer::Lost,
            },
            Request::Validate { token } => match self.locks.validate(key, token) {
                Ok(_holder) => Answer::Done,
                Err(_) => Answer::Lost,
            },
        }
    }

    fn call(&self, request: Request) -> Answer {
        let answer = self.handle("shard/7", request);
        println!("{request:?} -> {answer:?}");
        answer
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    // With a manual clock, this program need not sleep. A server uses the default clock.
    let clock = ManualClock::new();
    let locks = LockManager::builder()
        .clock(clock.clone())
        .driver(false)
        .build()?;
    let server = Server { locks };

    let Answer::Granted { token: first } = server.call(Request::Acquire { client: 1 }) else {
        return Err("the key should be free".into());
    };
    println!("-- the answer is lost, and the client asks again");
    server.call(Request::Acquire { client: 1 });
    if let Answer::Busy { retry_after } = server.call(Request::Acquire { client: 2 }) {
        println!("-- client 2 comes back within {retry_after:?}");
    }

    println!("-- the client renews after 8 s, then stalls");
    clock.advance(Duration::from_secs(8));
    server.call(Request::Renew { token: first });
    clock.advance(Duration::from_secs(10));
    server.locks.advance();
    server.call(Request::Acquire { client: 2 });

    println!("-- it wakes up with its old token");
    server.call(Request::Validate { token: first });
    server.call(Request::Renew { token: first });
    server.call(Request::Release { token: first });

    for holder in server.locks.iter() {
        let (owner, token) = (holder.owner, holder.token);
        println!(
            "-- held by client {owner}, token {token}, for {:?}",
            holder.remaining
        );
    }
    println!(
        "-- the operator evicts the holder: {:?}",
        server.locks.revoke("shard/7")?
    );
    server.call(Request::Acquire { client: 3 });
    Ok(())
}
