//! Why more callers commit less on hot keys, even on a plain manager. Each transfer locks two of 30
//! accounts one by one, and works for 1 ms after each lock.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use tenure::{AcquireError, LockManager, ManualClock, Mode, Prevention, Transaction, Victim};
use tenure_simulator::load::{SECOND, Setting, World};
use tenure_test_support::effort::sample;

const ACCOUNTS: u64 = 30;
const TTL: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
enum Policy {
    Detection(Victim),
    WoundWait,
    LowerAccountFirst,
}

impl Policy {
    fn manager(self) -> LockManager {
        let builder = LockManager::builder()
            .clock(ManualClock::new())
            .driver(false);
        let builder = match self {
            Self::Detection(victim) => builder.deadlock_victim(victim),
            Self::WoundWait => builder.deadlock_prevention(Prevention::WoundWait),
            Self::LowerAccountFirst => builder,
        };
        builder.build().unwrap()
    }
}

#[derive(Default)]
struct Counts {
    begun: u64,
    commits: u64,
    restarts: u64,
    /// The transactions that hold one account, and wait for the other.
    blocked: u64,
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
        match self.policy {
            Policy::Detection(_) => {}
            Policy::WoundWait => transfer = transfer.with_age(number),
            Policy::LowerAccountFirst => accounts.sort_unstable(),
        }
        while !self.prepare(world, &mut transfer, accounts).await {
            transfer.restart();
            self.counts.borrow_mut().restarts += 1;
        }
        transfer.commit_async().await.unwrap();
        self.counts.borrow_mut().commits += 1;
    }

    /// False if the transfer has to give way.
    async fn prepare(&self, world: &World, transfer: &mut Transaction<'_>, keys: [u64; 2]) -> bool {
        for (held, account) in (0..).zip(keys) {
            self.counts.borrow_mut().blocked += held;
            let answer = transfer.lock(account, Mode::Exclusive).await;
            self.counts.borrow_mut().blocked -= held;
            match answer {
                Ok(_) => world.sleep(1).await,
                Err(AcquireError::Deadlock { .. } | AcquireError::Aborted { .. }) => return false,
                Err(error) => panic!("{error:?}"),
            }
        }
        transfer.prepare_async().await.is_ok()
    }
}

struct Figures {
    /// In a second.
    commits: u64,
    /// The mean number of accounts that blocked transactions hold.
    idle_accounts: u64,
}

fn measure(policy: Policy, callers: u64) -> Figures {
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
        let mut blocked = 0;
        for _ in 0..time {
            world.sleep(1).await;
            blocked += bank.counts.borrow().blocked;
        }
        let counts = bank.counts.borrow();
        let figures = Figures {
            commits: counts.commits * SECOND / time,
            idle_accounts: (blocked + time / 2) / time,
        };
        println!(
            "{policy:?}, {callers} callers: {} commits a second, {} restarts for 100 commits, \
             blocked transactions hold {} accounts",
            figures.commits,
            100 * counts.restarts / counts.commits,
            figures.idle_accounts,
        );
        figures
    })
}

fn curve(policy: Policy) -> [Figures; 3] {
    [16, 32, 64].map(|callers| measure(policy, callers))
}

#[test]
fn blocked_transactions_hold_most_accounts_under_each_rule_for_victims() {
    let [default, others @ ..] = [Victim::default(), Victim::Youngest, Victim::FewestLocks]
        .map(|victim| curve(Policy::Detection(victim)));
    for [.., most] in others.iter().chain([&default]) {
        assert!(2 * most.idle_accounts > ACCOUNTS);
        assert!(10 * default[2].commits >= 8 * most.commits);
    }
}

#[test]
fn the_rate_holds_with_one_order_of_keys_or_with_wounds() {
    for policy in [Policy::LowerAccountFirst, Policy::WoundWait] {
        let [few, _, many] = curve(policy);
        assert!(10 * many.commits >= 9 * few.commits);
    }
}
