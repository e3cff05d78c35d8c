//! A lock table of your own, measured beside `tenure`.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use tenure_harness::Contender;

#[derive(Default)]
struct MyTable(Mutex<State>);

#[derive(Default)]
struct State {
    locks: HashMap<Vec<u8>, Lock>,
    last_token: u64,
}

struct Lock {
    owner: u64,
    token: u64,
    deadline: Instant,
}

impl Contender for MyTable {
    /// The key and the token.
    type Lease<'table> = (Vec<u8>, u64);
    /// The holder.
    type Refusal = u64;

    fn acquire(
        &self,
        _shard: u32,
        key: &[u8],
        owner: u64,
        ttl: Duration,
    ) -> Result<Self::Lease<'_>, u64> {
        let (now, mut state) = (Instant::now(), self.0.lock().unwrap());
        if let Some(held) = state.locks.get(key).filter(|lock| lock.deadline > now) {
            return Err(held.owner);
        }
        state.last_token += 1;
        let token = state.last_token;
        let lock = Lock {
            owner,
            token,
            deadline: now + ttl,
        };
        state.locks.insert(key.to_vec(), lock);
        Ok((key.to_vec(), token))
    }

    fn release(&self, (key, token): Self::Lease<'_>) -> bool {
        let locks = &mut self.0.lock().unwrap().locks;
        locks.get(&key).is_some_and(|lock| lock.token == token) && locks.remove(&key).is_some()
    }

    /// A lease of this table does not release its key when it is dropped.
    fn keep(&self, _lease: Self::Lease<'_>) {}

    fn token((_, token): &Self::Lease<'_>) -> u64 {
        *token
    }

    fn renew(&self, _shard: u32, key: &[u8], token: u64, ttl: Duration) -> Option<bool> {
        let (now, mut state) = (Instant::now(), self.0.lock().unwrap());
        match state.locks.get_mut(key) {
            Some(lock) if lock.token == token && lock.deadline > now => {
                lock.deadline = lock.deadline.max(now + ttl);
                Some(true)
            }
            _ => Some(false),
        }
    }
}

fn main() {
    tenure_harness::run("my table", |_routing| MyTable::default());
}
