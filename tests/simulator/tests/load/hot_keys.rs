//! More callers commit no less on the hot keys of a manager. Each transfer locks two of 30 accounts
//! one by one, and works for 1 ms after each lock.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use tenure::{LockManager, ManualClock, Mode, Prevention, Transaction, Victim};
use tenure_simulator::load::{Millis, SECOND, Setting, World};
use tenure_test_support::effort::sample;

const ACCOUNTS: u64 = 30;
const TTL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
enum Policy {
    Detection(Victim),
    Prevention(Prevention),
    LowerAccountFirst,
    /// Each transfer first locks the table with an intention.
    TableFirst,
    /// Each fourth transaction only reads its accounts.
    SomeReaders,
}

impl Policy {
    fn manager(self) -> LockManager {
        let builder = LockManager::builder()
            .clock(ManualClock::new())
            .driver(false);
        let builder = match self {
            Self::Detection(victim) => builder.deadlock_victim(victim),
            Self::Prevention(rule) => builder.deadlock_prevention(rule),
            Self::LowerAccountFirst | Self::TableFirst | Self::SomeReaders => builder,
        };
        builder.build().unwrap()
    }
}

#[derive(Default)]
struct Counts {
    begun: u64,
    commits: u64,
    restarts: u64,
    /// The longest time of a transfer, with its restarts.
    slowest: Millis,
}

struct Bank {
    policy: Policy,
    locks: LockManager,
    counts: RefCell<Counts>,
}

impl Bank {
    async fn transfer(&self, world: &World, mut accounts: [u64; 2]) {
        self.counts.borrow_mut().begun += 1;
        let number = self.counts.borrow().begun;
        let mut transfer = self.locks.transaction(number, TTL);
        let mut mode = Mode::Exclusive;
        match self.policy {
            Policy::Prevention(_) => transfer = transfer.with_age(number),
            Policy::LowerAccountFirst => accounts.sort_unstable(),
            Policy::SomeReaders if number.is_multiple_of(4) => mode = Mode::Shared,
            _ => {}
        }
        let start = world.now();
        let mut begun = start;
        while !self.prepare(world, &mut transfer, accounts, mode).await {
            transfer.restart();
            self.counts.borrow_mut().restarts += 1;
            // A loop of immediate refusals would stop the clock.
            world.sleep_until(begun + 1).await;
            begun = world.now();
        }
        transfer.commit_async().await.unwrap();
        let mut counts = self.counts.borrow_mut();
        counts.commits += 1;
        counts.slowest = counts.slowest.max(world.now() - start);
    }

    /// False if the transfer has to give way.
    async fn prepare(
        &self,
        world: &World,
        transfer: &mut Transaction<'_>,
        accounts: [u64; 2],
        mode: Mode,
    ) -> bool {
        if let Policy::TableFirst = self.policy {
            let table = transfer.lock("accounts", Mode::IntentionExclusive);
            table.await.unwrap();
        }
        for account in accounts {
            match transfer.lock(account, mode).await {
                Ok(_) => world.sleep(1).await,
                Err(error) if error.needs_restart() => return false,
                Err(error) => panic!("{error:?}"),
            }
        }
        transfer.prepare_async().await.is_ok()
    }
}

/// The commits in a second.
fn measure(policy: Policy, callers: u64) -> u64 {
    // Only the tasks and the time of that world are used.
    Setting::new(1, 0).run(async move |world| {
        let bank = Rc::new(Bank {
            policy,
            locks: policy.manager(),
            counts: RefCell::default(),
        });
        for caller in 0..callers {
            let bank = Rc::clone(&bank);
            world.spawn(async move |world| {
                let mut rng = Rng::with_seed(caller).fork();
                loop {
                    let from = rng.u64(..ACCOUNTS);
                    let to = (from + rng.u64(1..ACCOUNTS)) % ACCOUNTS;
                    bank.transfer(world, [from, to]).await;
                }
            });
        }
        let time = sample(10) * SECOND;
        world.sleep(time).await;
        let counts = bank.counts.borrow();
        let rate = counts.commits * SECOND / time;
        println!(
            "{policy:?}, {callers} callers: {rate} commits a second, {} restarts for 100 commits, \
             the slowest in {} ms",
            100 * counts.restarts / counts.commits,
            counts.slowest,
        );
        rate
    })
}

/// Checks that 64 callers have so many percent of the rate of 16.
fn keeps_its_rate(policy: Policy, percent: u64) {
    let [few, many] = [16, 64].map(|callers| measure(policy, callers));
    assert!(100 * many >= percent * few, "{many} against {few}");
}

#[test]
fn the_rate_holds_under_each_rule_for_victims() {
    for victim in [Victim::default(), Victim::Youngest, Victim::FewestLocks] {
        keeps_its_rate(Policy::Detection(victim), 80);
    }
}

#[test]
fn the_rate_holds_under_each_rule_of_prevention() {
    keeps_its_rate(Policy::Prevention(Prevention::WoundWait), 90);
    keeps_its_rate(Policy::Prevention(Prevention::WaitDie), 80);
}

#[test]
fn the_rate_holds_with_one_order_of_keys() {
    keeps_its_rate(Policy::LowerAccountFirst, 90);
}

#[test]
fn the_rate_holds_below_the_lock_of_a_table() {
    keeps_its_rate(Policy::TableFirst, 80);
}

#[test]
fn the_rate_holds_among_readers() {
    keeps_its_rate(Policy::SomeReaders, 80);
}
