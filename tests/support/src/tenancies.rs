//! Callers that compete for keys in real time, and a judge that knows only what they were told.

use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tenure::node::Node;
use tenure::{FencingToken, Mode, Timestamp};

use crate::timeout::eventually;

/// Longer than a failover, so that a lock that one has lost gets a second holder.
pub const TTL: Duration = Duration::from_secs(4);
/// The keys below this are fought over. As many above it are held for the whole run.
pub const KEYS: u64 = 24;

/// A caller was entitled to a key for this time.
#[derive(Clone, Copy, Debug)]
struct Tenancy {
    key: u64,
    token: FencingToken,
    from: Instant,
    until: Instant,
}

/// A deadline of that client, in real time.
fn told(client: &Node, deadline: Timestamp) -> Instant {
    let now = Instant::now();
    now + deadline.saturating_duration_since(client.precise_now())
}

#[derive(Default)]
pub struct History(Mutex<Vec<Tenancy>>);

impl History {
    fn note(&self, key: u64, token: FencingToken, from: Instant, until: Instant) {
        self.0.lock().push(Tenancy {
            key,
            token,
            from,
            until,
        });
    }

    /// Holds a key for up to twice the TTL, while the client renews it.
    pub fn hold_renewed(&self, client: &Node, owner: u64, random: &mut fastrand::Rng) {
        let key = random.u64(..KEYS);
        let acquire = client.acquire(key, owner, TTL).auto_renew(4 * TTL);
        let Ok(lease) = acquire.wait_timeout(TTL) else {
            return;
        };
        let from = Instant::now();
        let end = from + TTL.mul_f64(2.0 * random.f64());
        let mut until = from;
        while let now = Instant::now()
            && now < end
            && lease.is_live()
        {
            until = now;
            thread::sleep(Duration::from_millis(20));
        }
        self.note(key, lease.token(), from, until);
    }

    /// Waits for so many further grants.
    #[track_caller]
    pub fn await_grants(&self, count: usize, what: &str) {
        let before = self.0.lock().len();
        eventually(what, || {
            thread::sleep(Duration::from_millis(20));
            self.0.lock().len() >= before + count
        });
    }

    /// Takes keys by a lease or a transaction. Some locks are left to expire.
    pub fn step(&self, client: &Node, owner: u64, random: &mut fastrand::Rng) {
        let key = random.u64(..2 * KEYS);
        let pause = Duration::from_millis(random.u64(..30));
        if random.bool() {
            if let Ok(lease) = client.try_acquire(key, owner, TTL) {
                let from = Instant::now();
                let told = told(client, lease.deadline());
                if random.u8(..12) == 0 {
                    return self.note(key, lease.detach(), from, told);
                }
                thread::sleep(pause);
                self.note(key, lease.token(), from, told.min(Instant::now()));
            }
        } else {
            let mut transfer = client.transaction(owner, TTL);
            let keys = [key, (key + 1 + random.u64(..KEYS - 1)) % KEYS];
            let tokens = keys.map(|key| transfer.try_lock(key, Mode::Exclusive));
            if let [Ok(one), Ok(other)] = tokens
                && transfer.prepare().is_ok()
            {
                let from = Instant::now();
                let told = told(client, transfer.deadline().unwrap());
                thread::sleep(pause);
                self.note(keys[0], one, from, told.min(Instant::now()));
                self.note(keys[1], other, from, told.min(Instant::now()));
                _ = transfer.commit();
            }
        }
        thread::sleep(pause / 4);
    }

    /// Waits until each key that is fought over was granted once more.
    #[track_caller]
    pub fn await_all_keys(&self, what: &str) {
        let before = self.0.lock().len();
        eventually(what, || {
            thread::sleep(Duration::from_millis(50));
            let all = self.0.lock();
            (0..KEYS).all(|key| all[before..].iter().any(|tenancy| tenancy.key == key))
        });
    }

    pub fn judge(self, has_journal: bool) {
        let mut all = self.0.into_inner();
        // A grant that came after its deadline entitles to nothing.
        all.retain(|tenancy| tenancy.from < tenancy.until);
        all.sort_by_key(|tenancy| (tenancy.key, tenancy.from));
        for pair in all.windows(2).filter(|pair| pair[0].key == pair[1].key) {
            assert!(pair[0].until <= pair[1].from, "two holders: {pair:?}");
            assert!(pair[0].token < pair[1].token, "a token fell: {pair:?}");
        }
        let stolen = all.iter().find(|tenancy| tenancy.key >= KEYS);
        assert!(stolen.is_none() || !has_journal, "two holders: {stolen:?}");
        println!("{} grants", all.len());
    }
}
