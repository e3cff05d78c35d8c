//! A coordinating client's calls to two servers. `write.rs` has recorded them with d0c58f8f on both
//! sides. `../coordinator.rs` puts this version on one side, and the recording on the other.

use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tenure::Mode::{Exclusive, IntentionExclusive, Shared};
use tenure::node::{Export, Forwarded, LogReplica, Node, NodeBuilder, Routing, Span};
use tenure::{
    AcquireError, Builder, FencingToken, Lease, LockManager, ManualClock, Mode, OwnerId,
    Prevention, RenewError, Shard, Transaction, TransactionError,
};
use tenure_test_support::task::Task;

use super::Setup;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(60);
const LONG_NAME: &str = "a name of more than fifteen bytes";

/// A line of a recording. Bytes are hexadecimal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Event {
    Scene(String),
    /// The client's next call begins. The servers have these locks.
    Step(Vec<(OwnerId, Mode)>),
    /// To the server with that index.
    Request(usize, String),
    Reply(usize, String),
    /// The client was told this token.
    Told(FencingToken),
    /// So many milliseconds pass.
    Pass(u64),
    Revoke(String),
    /// The servers grant nothing until the restart.
    Freeze,
    /// New servers go on from these data.
    Restart(Vec<Stored>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Stored {
    Export(String),
    Snapshot(u64, String),
}

fn encode(bytes: &[u8]) -> String {
    let mut digits = String::new();
    for byte in bytes {
        write!(digits, "{byte:02x}").unwrap();
    }
    digits
}

pub(crate) fn decode(digits: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn options(setup: &Setup, clock: &ManualClock) -> Builder {
    let locks = LockManager::builder().clock(clock.clone()).driver(false);
    locks.key_hash(setup.hash).introspection(true)
}

struct Server {
    node: Node,
    half: Span,
    replica: Option<LogReplica>,
}

impl Server {
    fn commit(&self) {
        while let Some(replica) = &self.replica
            && let Some(proposal) = replica.next_proposal().now()
        {
            replica
                .apply(replica.applied() + 1, proposal.bytes())
                .unwrap();
        }
    }

    fn start(&self, name: u64, stored: Option<&Stored>) {
        if let Some(replica) = &self.replica {
            if let Some(Stored::Snapshot(index, bytes)) = stored {
                replica.install(*index, &decode(bytes)).unwrap();
            }
            replica.elected(name);
            self.commit();
        } else if let Some(Stored::Export(bytes)) = stored {
            let export = Export::from_bytes(&decode(bytes)).unwrap();
            self.node.import(&export, 2).unwrap();
        } else {
            self.node.open(&self.half, 1).unwrap();
        }
    }
}

/// Two servers, each with one half of the keys. In two of the setups, each half has a log.
pub(crate) struct Servers {
    clock: ManualClock,
    span: Span,
    /// Before and after the restart.
    lives: [[Server; 2]; 2],
    life: Mutex<usize>,
}

impl Servers {
    pub(crate) fn new(setup: &Setup, scene: &Scene) -> Self {
        let clock = ManualClock::new();
        let server = |index: usize| {
            let builder = Node::builder("bank", setup.routing);
            let node = (scene.server)(builder, options(setup, &clock))
                .build()
                .unwrap();
            let half = setup.halves[index].clone();
            let has_log = matches!(setup.name, "xxh3" | "ranges");
            let replica = has_log.then(|| LogReplica::new(&node, index as u64, &half).unwrap());
            Server {
                node,
                half,
                replica,
            }
        };
        let lives = [(); 2].map(|()| [0, 1].map(server));
        for (name, server) in (0..).zip(&lives[0]) {
            server.start(name, None);
        }
        Self {
            clock,
            span: setup.span.clone(),
            lives,
            life: Mutex::new(0),
        }
    }

    fn running(&self) -> &[Server; 2] {
        &self.lives[*self.life.lock().unwrap()]
    }

    pub(crate) fn receive(
        &self,
        index: usize,
        request: &[u8],
        reply: impl FnOnce(Vec<u8>) + Send + 'static,
    ) {
        let server = &self.running()[index];
        server.node.receive_with(request, reply).unwrap();
        server.commit();
    }

    pub(crate) fn locks(&self) -> Vec<(OwnerId, Mode)> {
        let mut locks: Vec<_> = self
            .running()
            .iter()
            .flat_map(|it| it.node.iter())
            .collect();
        locks.sort_by_key(|it| (it.owner, it.key));
        locks.iter().map(|it| (it.owner, it.mode)).collect()
    }

    /// The data of frozen servers.
    pub(crate) fn store(&self) -> Vec<Stored> {
        let store = |Server {
                         node,
                         half,
                         replica,
                     }: &Server| match replica {
            Some(replica) => {
                Stored::Snapshot(replica.applied(), encode(&replica.snapshot().unwrap()))
            }
            None => Stored::Export(encode(&node.export(half, 2).unwrap().to_bytes())),
        };
        self.running().iter().map(store).collect()
    }

    pub(crate) fn undergo(&self, event: &Event) {
        match event {
            Event::Pass(time) => self.clock.advance(Duration::from_millis(*time)),
            Event::Restart(_) => *self.life.lock().unwrap() += 1,
            _ => {}
        }
        for (index, server) in self.running().iter().enumerate() {
            match (event, &server.replica) {
                (Event::Pass(_), _) => _ = server.node.advance(),
                (Event::Revoke(name), _) => _ = server.node.shard(&self.span).revoke(name),
                (Event::Freeze, None) => server.node.freeze(&server.half).unwrap(),
                (Event::Restart(stored), _) => server.start(index as u64, Some(&stored[index])),
                _ => {}
            }
            server.commit();
        }
    }
}

/// The servers as the client sees them: real ones, or a recording.
pub(crate) trait Surroundings: Send + Sync + 'static {
    fn send(&self, index: usize, call: Forwarded);
    fn happen(&self, event: Event);
}

/// The client of one scene.
pub(crate) struct Stage<'a> {
    setup: &'a Setup,
    clock: ManualClock,
    node: &'a Node,
    client: Shard<'a>,
    surroundings: Arc<dyn Surroundings>,
}

impl<'a> Stage<'a> {
    pub(crate) fn play(setup: &Setup, scene: &Scene, surroundings: impl Surroundings) {
        println!("{}: {}", setup.name, scene.name);
        let clock = ManualClock::new();
        let builder = Node::builder("bank", setup.routing).locks(options(setup, &clock));
        let node = &builder.coordinating().build().unwrap();
        let surroundings = Arc::new(surroundings);
        let network = Arc::clone(&surroundings);
        let right = setup.halves[1].clone();
        node.forward_with(10 * SECOND, move |call| {
            network.send(usize::from(right.contains(call.span())), call);
        });
        let client = node.shard(&setup.span);
        let stage = Stage {
            setup,
            clock,
            node,
            client,
            surroundings,
        };
        (scene.client)(&stage);
        stage.step();
        node.stop_forwarding();
    }

    fn step(&self) {
        self.surroundings.happen(Event::Step(Vec::new()));
    }

    fn pass(&self, milliseconds: u64) {
        self.clock.advance(Duration::from_millis(milliseconds));
        self.surroundings.happen(Event::Pass(milliseconds));
        self.node.advance();
    }

    fn told(&self, token: FencingToken) -> FencingToken {
        self.surroundings.happen(Event::Told(token));
        token
    }

    /// Lets time pass until the call has ended.
    #[track_caller]
    fn finish<F: Future>(&self, mut call: Task<F>) -> F::Output {
        for _ in 0..1_000 {
            if let Some(output) = call.poll() {
                return output;
            }
            self.pass(20);
        }
        panic!("the call has no answer");
    }

    #[track_caller]
    fn call<F: Future>(&self, call: F) -> F::Output {
        self.step();
        self.finish(Task::new(call))
    }

    /// Makes a call that has to wait.
    #[track_caller]
    fn begin<F: Future>(&self, call: F) -> Task<F> {
        self.step();
        let mut call = Task::pending(call);
        for _ in 0..2 {
            self.pass(150);
            assert!(call.poll().is_none());
        }
        call
    }

    fn try_acquire(&self, name: &str, owner: u64) -> Result<Lease<'a>, AcquireError> {
        let lease = self.call(self.client.acquire(name, owner, TTL).try_async())?;
        self.told(lease.token());
        Ok(lease)
    }

    #[track_caller]
    fn assert_held(&self, name: &str, by: u64) {
        let Err(AcquireError::Held { owner, token, .. }) = self.try_acquire(name, 99) else {
            panic!("{name}: I1");
        };
        assert_eq!(owner, OwnerId(by));
        self.told(token);
    }

    fn release(&self, name: &str, token: FencingToken) {
        self.step();
        self.client.release(name, token).unwrap();
    }

    /// A transaction with one lock. Its owner is also its age.
    fn holder(&self, name: &str, owner: u64) -> Transaction<'a> {
        let mut work = self.client.transaction(owner, TTL).with_age(owner);
        self.told(self.call(work.lock(name, Exclusive)).unwrap());
        work
    }

    /// Names of one server. Under `Caller`, all are of the first.
    fn names<const N: usize>(&self, index: usize) -> [String; N] {
        let mut names = ('a'..='z').map(String::from).filter(|name| {
            matches!(self.setup.routing, Routing::Caller { .. })
                || self.setup.halves[index].contains(&self.node.span_of(name).unwrap())
        });
        [(); N].map(|()| names.next().unwrap())
    }
}

pub(crate) struct Scene {
    pub(crate) name: &'static str,
    server: fn(NodeBuilder, Builder) -> NodeBuilder,
    client: fn(&Stage<'_>),
}

const fn scene(name: &'static str, client: fn(&Stage<'_>)) -> Scene {
    Scene {
        name,
        server: NodeBuilder::locks,
        client,
    }
}

pub(crate) const SCENES: [Scene; 11] = [
    scene("leases", leases),
    scene("transactions", transactions),
    scene("losses", losses),
    scene("restart", restart),
    scene("deadlock on one node", |stage| deadlock(stage, 0)),
    scene("deadlock across nodes", |stage| deadlock(stage, 1)),
    Scene {
        server: |node, locks| node.locks(locks.deadlock_prevention(Prevention::WoundWait)),
        ..scene("wound-wait", wound_wait)
    },
    Scene {
        server: |node, locks| node.locks(locks.deadlock_prevention(Prevention::WaitDie)),
        ..scene("wait-die", wait_die)
    },
    Scene {
        server: |node, locks| node.locks(locks.min_ttl(TTL).max_ttl(TTL).max_waiters_per_key(1)),
        ..scene("limits", limits)
    },
    Scene {
        server: |node, locks| node.locks(locks.max_keys(1)),
        ..scene("full node", |stage| {
            assert_eq!(
                second_key(stage),
                AcquireError::CapacityExceeded { capacity: 1 }
            );
        })
    },
    Scene {
        server: |node, locks| node.locks(locks).max_leases_per_shard(1),
        ..scene("full shard", |stage| {
            assert!(matches!(
                second_key(stage),
                AcquireError::ShardFull { limit: 1, .. }
            ));
        })
    },
];

fn leases(stage: &Stage<'_>) {
    let client = &stage.client;
    let mut lease = stage.try_acquire(LONG_NAME, 1).unwrap();
    stage.assert_held(LONG_NAME, 1);
    let deadline = stage.call(lease.renew_async(90 * SECOND)).unwrap();
    let left = deadline.saturating_duration_since(stage.node.now());
    assert!((TTL + SECOND..91 * SECOND).contains(&left), "I3");
    stage.call(lease.downgrade_async()).unwrap();
    stage.call(lease.upgrade(TTL)).unwrap();
    stage.told(lease.token());

    let waiter = stage.begin(client.acquire(LONG_NAME, 2, TTL));
    stage.call(lease.release_async()).unwrap();
    let token = stage.told(stage.finish(waiter).unwrap().detach());
    stage.step();
    assert_eq!(client.validate(LONG_NAME, token).unwrap().owner, OwnerId(2));
    client.renew(LONG_NAME, token, TTL).unwrap();
    stage.release(LONG_NAME, token);
    assert!(client.validate(LONG_NAME, token).is_err());

    let kept_free = client
        .acquire("kept free", 3, TTL)
        .min_hold(TTL)
        .lock_delay(SECOND);
    stage
        .call(stage.call(kept_free).unwrap().release_async())
        .unwrap();
    assert!(matches!(
        stage.try_acquire("kept free", 4),
        Err(AcquireError::Delayed { .. })
    ));
    let minimum = FencingToken::new(5_000).unwrap();
    let permit = client
        .acquire("permits", 5, TTL)
        .permit(2)
        .at_least(minimum);
    assert!(stage.call(permit).unwrap().token() >= minimum);
}

fn transactions(stage: &Stage<'_>) {
    let mut work = stage.client.transaction(1, TTL);
    let [left, unlocked] = stage.names(0);
    let [_, _, right] = stage.names(1);
    let locks = [
        (&left, Shared),
        (&right, IntentionExclusive),
        (&unlocked, Exclusive),
    ];
    for token in stage.call(work.lock_all(locks)).unwrap() {
        stage.told(token);
    }
    let space = stage.client.space("index");
    stage.told(stage.call(work.lock_range(&space, 10..20, Shared)).unwrap());
    let savepoint = work.savepoint();
    stage.told(stage.call(work.lock(&left, Exclusive)).unwrap());
    stage.told(
        stage
            .call(work.lock_byte_range(&space, "k".., Shared))
            .unwrap(),
    );
    stage.step();
    work.rollback_to(savepoint);
    assert_eq!(stage.call(work.unlock_async(&unlocked)), Ok(true));
    stage.pass(10_000);
    stage.call(work.keep_alive_async()).unwrap();
    stage.call(work.prepare_async()).unwrap();
    stage.call(work.commit_async()).unwrap();
    drop(stage.holder(&left, 2));
}

fn losses(stage: &Stage<'_>) {
    let [first, second, third] = stage.names(0);
    let lease = stage.try_acquire(&first, 1).unwrap();
    let mut work = stage.holder(&second, 2);
    let lost = stage.call(work.lock(&third, Exclusive)).unwrap();
    for name in [first, third] {
        stage.surroundings.happen(Event::Revoke(name));
    }
    assert!(matches!(
        stage.call(lease.renew_async(TTL)),
        Err(RenewError::Expired { .. })
    ));
    assert!(
        matches!(stage.call(work.prepare_async()), Err(TransactionError::Lost { token, .. }) if token == lost)
    );
}

/// Guards of each kind go on after both servers were replaced.
fn restart(stage: &Stage<'_>) {
    let client = &stage.client;
    let enter = || {
        stage
            .call(client.acquire("entries", 1, TTL).reentrant())
            .unwrap()
    };
    let guard = enter();
    let [token, _] = [(); 2].map(|()| enter().detach());
    stage.release("entries", token);
    let session = client.session(2, TTL).unwrap();
    for name in ["in a session", "session"] {
        stage.told(stage.call(session.acquire(name)).unwrap().detach());
    }
    let space = client.space("index");
    let mut work = stage.holder("row", 3);
    stage
        .call(work.lock_byte_range(&space, "k".."p", Exclusive))
        .unwrap();
    for position in ["k", "o"] {
        stage.told(work.token_at(&space, position).unwrap());
    }
    let savepoint = work.savepoint();
    stage.call(work.lock("undone", Exclusive)).unwrap();
    stage.call(work.keep_alive_async()).unwrap();

    stage.surroundings.happen(Event::Freeze);
    let waiter = stage.begin(client.acquire("row", 4, TTL));
    stage.surroundings.happen(Event::Restart(Vec::new()));
    stage.step();
    work.rollback_to(savepoint);
    stage.call(work.prepare_async()).unwrap();
    stage.call(work.commit_async()).unwrap();
    stage.told(stage.finish(waiter).unwrap().detach());
    stage.call(session.keep_alive_async()).unwrap();
    stage.call(session.close_async()).unwrap();
    stage.call(guard.renew_async(TTL)).unwrap();
    stage.call(guard.release_async()).unwrap();
    stage.assert_held("entries", 1);
    stage.release("entries", token);
    assert!(
        stage.try_acquire("entries", 5).unwrap().token() > token,
        "I2"
    );
}

fn deadlock(stage: &Stage<'_>, other_server: usize) {
    let [first] = stage.names(0);
    let [_, second] = stage.names(other_server);
    let mut older = stage.holder(&first, 1);
    let mut younger = stage.holder(&second, 2);
    let mut waiter = stage.begin(older.lock(&second, Exclusive));
    let refused = {
        let mut victim = std::pin::pin!(younger.lock(&first, Exclusive));
        stage.call(std::future::poll_fn(|context| {
            assert!(waiter.poll().is_none());
            victim.as_mut().poll(context)
        }))
    };
    assert!(matches!(refused, Err(AcquireError::Deadlock { .. })));
    stage.step();
    drop(younger);
    stage.told(stage.finish(waiter).unwrap());
}

fn wound_wait(stage: &Stage<'_>) {
    let younger = stage.holder("row", 2);
    let _older = stage.holder("row", 1);
    let by = Some(OwnerId(1));
    assert_eq!(
        stage.call(younger.keep_alive_async()),
        Err(TransactionError::Aborted { by })
    );
}

fn wait_die(stage: &Stage<'_>) {
    let _older = stage.holder("row", 1);
    let mut younger = stage.client.transaction(2, TTL).with_age(2);
    let refused = stage.call(younger.lock("row", Exclusive));
    assert!(matches!(
        refused,
        Err(AcquireError::TooYoung {
            older: OwnerId(1),
            ..
        })
    ));
}

fn limits(stage: &Stage<'_>) {
    let acquire = |owner: u64, ttl| stage.client.acquire("row", owner, ttl);
    let refusal = |request| -> AcquireError { Result::unwrap_err(stage.call(request)) };
    assert!(matches!(
        refusal(acquire(1, SECOND)),
        AcquireError::TtlTooShort { min: TTL, .. }
    ));
    assert!(matches!(
        refusal(acquire(2, 2 * TTL)),
        AcquireError::TtlTooLong { max: TTL, .. }
    ));
    let too_high = refusal(acquire(3, TTL).at_least(FencingToken::MAX));
    assert!(matches!(too_high, AcquireError::TokensExhausted { .. }));
    let lease = stage.try_acquire("row", 4).unwrap();
    let of_later_epoch = FencingToken::new(3 * lease.token().get()).unwrap();
    let too_early = refusal(
        stage
            .client
            .acquire("free", 7, TTL)
            .at_least(of_later_epoch),
    );
    assert!(matches!(too_early, AcquireError::EpochExhausted { .. }));
    let _waiter = stage.begin(acquire(5, TTL));
    assert!(matches!(
        refusal(acquire(6, TTL)),
        AcquireError::QueueFull { limit: 1, .. }
    ));
}

fn second_key(stage: &Stage<'_>) -> AcquireError {
    let [first, second] = stage.names(0);
    let _lease = stage.try_acquire(&first, 1).unwrap();
    stage.try_acquire(&second, 2).unwrap_err()
}
