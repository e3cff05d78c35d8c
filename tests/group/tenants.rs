//! A service with a weighted limit for each tenant, and an elected primary, through crashes of the
//! group's leader.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use tenure::node::Node;
use tenure::recipes::Election;
use tenure::{AcquireError, OwnerId, Remedy};
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::LONG;
use crate::members::Members;

/// The limit that all requests name.
const LIMIT: u32 = 10;

struct Tenant {
    key: &'static str,
    /// The limit that counts.
    limit: u32,
    in_use: AtomicU32,
    /// The jobs with a weight of 5 that have run.
    large_jobs: AtomicU32,
}

impl Tenant {
    fn new(key: &'static str, limit: u32) -> Self {
        Self {
            key,
            limit,
            in_use: AtomicU32::new(0),
            large_jobs: AtomicU32::new(0),
        }
    }

    /// Runs a job, which gives back all permits but one halfway.
    fn run(&self, client: &Node, weight: u32) -> Result<(), AcquireError> {
        let request = client.acquire(self.key, OwnerId::unique(), LONG);
        let lease = request.permits(weight, LIMIT).wait_timeout(TIMEOUT)?;
        let in_use = self.in_use.fetch_add(weight, Ordering::SeqCst) + weight;
        assert!(in_use <= self.limit, "I1: {} has {in_use}", self.key);
        thread::sleep(Duration::from_millis(5));
        self.in_use.fetch_sub(weight - 1, Ordering::SeqCst);
        if let Err(error) = lease.keep_permits(1) {
            assert_eq!(error.remedy(), Remedy::Retry, "{error}");
        }
        thread::sleep(Duration::from_millis(5));
        self.in_use.fetch_sub(1, Ordering::SeqCst);
        (self.large_jobs).fetch_add((weight == 5).into(), Ordering::SeqCst);
        Ok(())
    }

    fn await_large_jobs(&self) {
        let enough = self.large_jobs.load(Ordering::SeqCst) + 5;
        eventually("large jobs", || {
            self.large_jobs.load(Ordering::SeqCst) >= enough
        });
    }
}

/// Stops the workers, also after a failure.
struct Stop<'s>(&'s AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[test]
fn no_tenant_passes_its_limit_and_clients_find_their_primary() {
    let mut members = Members::founded(3);
    let clients = [members.client(), members.client()];
    let campaign = Election::new(&clients[0], "primary").campaign(1, LONG);
    let primary = campaign.value("10.0.0.1:80").wait().unwrap();
    let election = Election::new(&clients[1], "primary");
    let address = || election.leader().unwrap().unwrap().value.unwrap();

    // The second tenant has a lower limit than its requests know of.
    let tenants = [Tenant::new("acme", LIMIT), Tenant::new("zeta", 6)];
    clients[1].set_limit("zeta", 6).unwrap();

    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&is_over);
        for tenant in &tenants {
            for (weight, client) in [1, 2, 3, 3, 4, 5].into_iter().zip(clients.iter().cycle()) {
                let is_over = &is_over;
                scope.spawn(move || {
                    while !is_over.load(Ordering::SeqCst) {
                        if let Err(error) = tenant.run(client, weight) {
                            assert_eq!(error.remedy(), Remedy::Retry, "{error}");
                        }
                    }
                });
            }
        }
        for round in 0..2 {
            let moved = format!("10.0.0.1:808{round}");
            primary.set_value(&moved).unwrap();
            tenants.iter().for_each(Tenant::await_large_jobs);
            let crashed = members.crash_leader();
            tenants.iter().for_each(Tenant::await_large_jobs);
            assert_eq!(address().as_str(), Some(&*moved));
            members.start(&[crashed]);
        }
    });
}

/// The release may reach the next leader before the waits do.
#[test]
fn a_lower_limit_outlasts_a_failover_at_which_its_key_is_free() {
    let mut members = Members::founded(3);
    let client = members.client();
    let ask = |count| (client.acquire("acme", OwnerId::unique(), LONG)).permits(count, 16);
    let all = ask(16).try_now().unwrap();
    client.set_limit("acme", 4).unwrap();
    let crashed = members.crash_leader();
    eventually("the release", || {
        client
            .release("acme", all.token())
            .is_err_and(|error| error.remedy() == Remedy::Over)
    });
    members.start(&[crashed]);
    members.crash_leader();
    let _first = ask(4).wait_timeout(TIMEOUT).unwrap();
    assert!(matches!(ask(4).try_now(), Err(AcquireError::Held { .. })));
    client.clear_limit("acme").unwrap();
    ask(4).try_now().unwrap().detach();
}
