//! Three independent lock managers, and one lock that a majority of them grants. Clients write to a
//! ledger that checks tokens, while one node after the other is stopped and started again.

use std::error::Error;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use tenure::recipes::{Claim, Node, NodeError, Quorum, QuorumError};
use tenure::reservation::File;
use tenure::{Fenced, FencingToken, HashSeed, LockManager};

type Failure = Box<dyn Error + Send + Sync>;

const TTL: Duration = Duration::from_secs(1);

/// A machine with a lock manager, which may be down. Its tokens outlive it in a file.
struct Machine(Mutex<Option<LockManager>>);

impl Machine {
    fn start(&self, tokens: &Path) -> Result<(), Failure> {
        let builder = LockManager::builder().hash_seed(HashSeed::new(1));
        let locks = builder.reservation(File::open(tokens)?).build()?;
        *self.0.lock().unwrap() = Some(locks);
        Ok(())
    }

    fn locks(&self) -> Result<LockManager, NodeError> {
        let locks = self.0.lock().unwrap().clone();
        locks.ok_or(NodeError::Failed("the machine is down".to_owned()))
    }
}

/// In a real program, these are requests over a network.
impl Node for &Machine {
    async fn acquire(&self, claim: &Claim) -> Result<FencingToken, NodeError> {
        Node::acquire(&self.locks()?, claim).await
    }

    async fn renew(
        &self,
        claim: &Claim,
        token: FencingToken,
        at_least: FencingToken,
    ) -> Result<(), NodeError> {
        Node::renew(&self.locks()?, claim, token, at_least).await
    }

    async fn release(&self, claim: &Claim) {
        if let Ok(locks) = self.locks() {
            Node::release(&locks, claim).await;
        }
    }
}

fn main() -> Result<(), Failure> {
    let directory = tempfile::tempdir()?;
    let machines = [const { Machine(Mutex::new(None)) }; 3];
    let files: Vec<_> = (1..=3)
        .map(|number| directory.path().join(format!("node-{number}")))
        .collect();
    for (machine, file) in machines.iter().zip(&files) {
        machine.start(file)?;
    }
    let quorum = Quorum::new(&machines);
    let (ledger, ends) = (Fenced::new(0_u64), AtomicBool::new(false));
    let (written, refused) = (AtomicU64::new(0), AtomicU64::new(0));

    thread::scope(|scope| -> Result<(), Failure> {
        for _ in 0..3 {
            scope.spawn(|| {
                while !ends.load(Ordering::Relaxed) {
                    match quorum.try_acquire("ledger", TTL).wait() {
                        Ok(lock) => {
                            let write = ledger.write(lock.token(), |sum| *sum += 1);
                            let count = if write.is_ok() { &written } else { &refused };
                            count.fetch_add(1, Ordering::Relaxed);
                            lock.release().wait();
                        }
                        // Another client has it, or too few machines are up.
                        Err(QuorumError::Held { .. } | QuorumError::Unavailable { .. }) => {}
                        Err(error) => println!("{error}"),
                    }
                    thread::sleep(Duration::from_micros(200));
                }
            });
        }
        for (number, (machine, file)) in (1..).zip(machines.iter().zip(&files)) {
            let before = written.load(Ordering::Relaxed);
            *machine.0.lock().unwrap() = None;
            thread::sleep(Duration::from_millis(300));
            let meanwhile = written.load(Ordering::Relaxed) - before;
            println!("node {number} is down: {meanwhile} writes meanwhile");
            // Its leases are lost. It may come back when the last of them would have expired.
            thread::sleep(TTL);
            machine.start(file)?;
        }
        ends.store(true, Ordering::Relaxed);
        Ok(())
    })?;
    let (sum, written) = (ledger.read(|sum| *sum), written.into_inner());
    println!(
        "{written} writes, {} refused, sum {sum}",
        refused.into_inner()
    );
    println!(
        "highest token {}",
        ledger.highest().map_or(0, FencingToken::get)
    );
    assert_eq!(sum, written);
    Ok(())
}
