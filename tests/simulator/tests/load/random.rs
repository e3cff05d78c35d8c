//! Seeded bursts of transactions on a few keys and ranges, between faults.
//!
//! `TENURE_TEST_SEED` and `TENURE_TEST_SEEDS` choose the seeds, as for the other simulations.

use fastrand::Rng;
use tenure::Mode::{self, Exclusive, Shared};
use tenure::{AcquireError, Prevention, Victim};
use tenure_simulator::load::{Caller, Millis, SECOND, Setting, Target, Task, Traffic, World};
use tenure_test_support::effort::sample;
use tenure_test_support::seeds::Notes;
use tenure_test_support::seeds::{self, Case};

const KEYS: usize = 6;
const POSITIONS: [usize; 6] = [2, 7, 12, 17, 22, 27];
const TTL: Millis = 6 * SECOND;
/// No cycle may last longer in a run without faults.
const CALM_CYCLE: Millis = 300;
/// Nor this long after the last fault, or with servers that are polled.
const REPAIRED_CYCLE: Millis = 5 * SECOND;
/// All transactions commit within this time after the last operation. It is below `max_wait`.
const FINISH: Millis = 45 * SECOND;
/// A transaction that is a victim more often is in a livelock. A run has 28 of them at most.
const MOST_DEADLOCKS: usize = 200;

const EVENTS: &[&str] = &[
    "a cycle of two",
    "a longer cycle",
    "a wound",
    "a wait is given up",
    "a lock is lost",
    "a queue is full",
    "a hand-over",
    "a move",
];

#[derive(Clone, Copy, Debug)]
enum Ask {
    One(Target, Mode),
    /// Three keys from this one on.
    All(usize, Mode),
}

impl Ask {
    fn random(rng: &mut Rng, percent_ranges: u8) -> Self {
        let mode = rng.choice([Shared, Exclusive, Exclusive]).unwrap();
        if rng.u8(..100) < percent_ranges {
            let one = rng.choice(POSITIONS).unwrap();
            let other = rng.choice(POSITIONS).filter(|_| rng.bool()).unwrap_or(one);
            Self::One(Target::Range(one.min(other), one.max(other)), mode)
        } else if rng.u8(..6) == 0 {
            Self::All(rng.usize(..=KEYS - 3), mode)
        } else {
            Self::One(Target::Key(rng.usize(..KEYS)), mode)
        }
    }

    async fn send(self, caller: &mut Caller<'_>) -> Result<(), AcquireError> {
        match self {
            Self::One(target, mode) => caller.lock(target, mode).await,
            Self::All(first, mode) => caller.lock_all(first..first + 3, mode).await,
        }
    }
}

/// A transaction that restarts until it is prepared.
#[derive(Clone, Copy, Debug)]
struct Program {
    client: usize,
    asks: [Option<Ask>; 3],
    /// After each request.
    work: Millis,
    /// It gives up its first three waits that take so long.
    timeout: Option<Millis>,
    /// It then asks again, and otherwise goes on without that lock.
    insists: bool,
}

impl Program {
    fn random(rng: &mut Rng, percent_ranges: u8) -> Self {
        let [first, second, third] = [(); 3].map(|()| Ask::random(rng, percent_ranges));
        let third = match first {
            Ask::One(target, Shared) if rng.bool() => Some(Ask::One(target, Exclusive)),
            _ => rng.bool().then_some(third),
        };
        Self {
            client: rng.usize(..4),
            asks: [Some(first), Some(second), third],
            work: rng.choice([0, 1, 1, 5, 40]).unwrap(),
            timeout: (rng.u8(..4) == 0).then(|| rng.u64(1..40)),
            insists: rng.bool(),
        }
    }

    async fn run(self, world: &World, age: u64, is_calm: bool) -> Notes {
        let mut notes = Notes::new();
        let mut caller = world.begin_with_ttl(self.client, TTL);
        let has_wounds = world.setting.prevention.is_some();
        if has_wounds {
            caller = caller.with_age(age);
        }
        let mut deadlocks = 0;
        loop {
            let event = match self.lock(world, &mut caller, &mut notes).await {
                Ok(()) => {
                    let Err(error) = caller.prepare().await else {
                        break;
                    };
                    assert!(!is_calm || has_wounds, "without a fault: {error:?}");
                    "a lock is lost"
                }
                Err(AcquireError::Deadlock { cycle }) if cycle.waits.len() == 2 => "a cycle of two",
                Err(AcquireError::Deadlock { .. }) => "a longer cycle",
                Err(AcquireError::Aborted { .. }) if has_wounds => "a wound",
                Err(AcquireError::Lapsed { .. }) if !is_calm => "a lock is lost",
                Err(AcquireError::Unanswered | AcquireError::Overloaded) if !is_calm => {
                    "no service"
                }
                Err(error) => panic!("owner {} is told {error:?}", caller.owner()),
            };
            deadlocks += usize::from(event.contains("cycle"));
            assert!(
                deadlocks <= MOST_DEADLOCKS,
                "owner {} starves\n{}",
                caller.owner(),
                world.history().open_requests()
            );
            notes.insert(event);
            caller.restart();
            world.sleep(self.work.max(1)).await;
        }
        let answer = caller.commit().await;
        assert!(!is_calm || answer.is_ok(), "without a fault: {answer:?}");
        notes
    }

    async fn lock(
        self,
        world: &World,
        caller: &mut Caller<'_>,
        notes: &mut Notes,
    ) -> Result<(), AcquireError> {
        let mut timeouts = [self.timeout; 3].into_iter().flatten().peekable();
        for ask in self.asks.into_iter().flatten() {
            loop {
                let timeout = timeouts.peek().copied().unwrap_or(2 * FINISH);
                if let Some(answer) = world.timeout(timeout, ask.send(caller)).await {
                    break answer?;
                }
                timeouts.next();
                notes.insert("a wait is given up");
                if !self.insists {
                    break;
                }
            }
            world.sleep(self.work).await;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Network { loss: u8, jitter: Millis },
    Stall { server: usize, time: Millis },
    Kill { server: usize, downtime: Millis },
    Elect { log: usize, server: usize },
    HandOver { log: usize, server: usize },
    Move { shard: usize, log: usize },
}

impl Fault {
    fn random(rng: &mut Rng) -> Self {
        let [server, log, shard] = [(); 3].map(|()| rng.usize(..3));
        let time = rng.choice([5, 50, 300, 1500]).unwrap();
        match rng.u8(..7) {
            0 => Self::Stall { server, time },
            1 => Self::Kill {
                server,
                downtime: time,
            },
            2 => Self::Elect { log, server },
            3 => Self::HandOver { log, server },
            4 => Self::Move { shard, log },
            _ => Self::Network {
                loss: rng.choice([0, 5, 30]).unwrap(),
                jitter: rng.choice([0, 3, 30]).unwrap(),
            },
        }
    }

    /// Returns when it is over, unless it is one of the network. Another fault may thwart it.
    async fn cause(self, world: &World) -> Option<&'static str> {
        match self {
            Self::Network { loss, jitter } => {
                world.cluster().loss = loss;
                world.cluster().jitter = jitter;
            }
            Self::Stall { server, time } => {
                world.cluster().stall(server, time);
                world.sleep(time).await;
            }
            Self::Kill { server, downtime } => {
                world.cluster().kill(server, downtime);
                world.sleep(downtime).await;
            }
            Self::Elect { log, server } => world.cluster().elect(log, server),
            Self::HandOver { log, server } => {
                world
                    .timeout(3 * SECOND, world.hand_over(log, server))
                    .await?
                    .ok()?;
                return Some("a hand-over");
            }
            Self::Move { shard, log } => {
                let moved = world.cluster().move_shard(shard, log)?;
                world.timeout(3 * SECOND, moved).await?.ok()?;
                return Some("a move");
            }
        }
        None
    }
}

#[derive(Clone, Copy, Debug)]
enum Operation {
    Begin(Program),
    Cause(Fault),
    Pause(Millis),
}

#[derive(Clone)]
struct Plan {
    setting: Setting,
    operations: Vec<Operation>,
}

impl Plan {
    fn of_seed(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed).fork();
        let has_faults = rng.u8(..3) > 0;
        let victims = [Victim::Requester, Victim::Youngest, Victim::FewestLocks];
        let setting = Setting {
            message_time: rng.choice([0, 0, 1]).unwrap(),
            entry_time: rng.choice([0, 0, 2]).unwrap(),
            queue: if has_faults && rng.bool() { 16 } else { 1024 },
            polls: rng.u8(..8) == 0,
            has_directory: rng.bool(),
            victim: rng.choice(victims),
            prevention: (rng.u8(..8) == 0).then_some(Prevention::WoundWait),
            seed,
            ..Setting::new(3, rng.usize(1..=4))
        };
        let percent_ranges = rng.choice([0, 0, 40, 100]).unwrap();
        let mut operations = vec![];
        for _ in 0..4 {
            for _ in 0..rng.u8(2..8) {
                operations.push(Operation::Begin(Program::random(&mut rng, percent_ranges)));
            }
            for _ in 0..if has_faults { rng.u8(..3) } else { 0 } {
                operations.push(Operation::Pause(rng.u64(..25)));
                operations.push(Operation::Cause(Fault::random(&mut rng)));
            }
            operations.push(Operation::Pause(rng.choice([3, 50, 300]).unwrap()));
        }
        Self {
            setting,
            operations,
        }
    }

    async fn play(self, world: &World) -> (Notes, Traffic) {
        let is_calm = !self
            .operations
            .iter()
            .any(|operation| matches!(operation, Operation::Cause(_)));
        if is_calm && !self.setting.polls {
            watch_cycles(world, CALM_CYCLE);
        }
        let mut programs = vec![];
        let mut faults = vec![];
        for (age, operation) in (0..).zip(self.operations) {
            match operation {
                Operation::Begin(it) => {
                    programs
                        .push(world.spawn(async move |world| it.run(world, age, is_calm).await));
                }
                Operation::Cause(it) => {
                    faults.push(world.spawn(async move |world| it.cause(world).await));
                }
                Operation::Pause(time) => world.sleep(time).await,
            }
        }
        let mut notes: Notes = Task::join(faults).await.into_iter().flatten().collect();
        Fault::Network { loss: 0, jitter: 0 }.cause(world).await;
        watch_cycles(world, REPAIRED_CYCLE);
        let Some(ends) = world.timeout(FINISH, Task::join(programs)).await else {
            panic!(
                "some transactions do not finish\n{}",
                world.history().open_requests()
            );
        };
        notes.extend(ends.into_iter().flatten());
        // A lock whose release was lost is left to expire.
        let limit = if is_calm { SECOND } else { 3 * TTL };
        let sweep = world.timeout(limit, lock_everything(world)).await;
        sweep.expect("a lock or a waiter has stayed").unwrap();
        let traffic = world.cluster().take_traffic();
        if traffic.dropped > 0 {
            notes.insert("a queue is full");
        }
        (notes, traffic)
    }

    fn outcome(&self) -> (Notes, Traffic) {
        let plan = self.clone();
        self.setting.run(async |world| plan.play(world).await)
    }
}

/// From now on, no cycle may last for that time.
fn watch_cycles(world: &World, limit: Millis) {
    world.spawn(async move |world| {
        world.sleep(limit).await;
        while world
            .history()
            .deadlocked_since(world.now() - limit)
            .is_empty()
        {
            world.sleep(limit / 10).await;
        }
        panic!(
            "a cycle has lasted for {limit} ms\n{}",
            world.history().open_requests()
        );
    });
}

async fn lock_everything(world: &World) -> Result<(), AcquireError> {
    let mut caller = world.begin(0);
    caller.lock_all(0..KEYS, Exclusive).await?;
    caller.restart();
    caller.lock(Target::Range(0, 29), Exclusive).await
}

impl Case for Plan {
    type Operation = Operation;

    fn run(&self) -> Notes {
        self.outcome().0
    }

    fn describe(&self) -> String {
        format!("{:?}", self.setting)
    }

    fn operations(&mut self) -> &mut Vec<Operation> {
        &mut self.operations
    }
}

#[test]
fn contending_transactions_finish_through_any_faults() {
    seeds::simulate(100, EVENTS, |seed| vec![Plan::of_seed(seed)]);
}

/// In this plan, the verdict comes just after the victim's next wait has begun.
#[test]
fn a_loop_of_short_waits_is_not_told_of_a_cycle_that_had_ended_before_its_call() {
    Plan::of_seed(9390).run();
}

#[test]
fn seeds_replay() {
    for seed in 0..sample(20) {
        let plan = Plan::of_seed(seed);
        // The length of a random id may vary.
        let [first, second] = [(); 2].map(|()| {
            let (notes, traffic) = plan.outcome();
            (
                notes,
                Traffic {
                    bytes: 0,
                    ..traffic
                },
            )
        });
        assert_eq!(first, second, "seed {seed}");
    }
}
