//! Changed entries and snapshots of two logs: each is applied, or refused with a reason. Two
//! replicas that get the same bytes agree, and a snapshot has all that was applied.
//!
//! An entry names the hash of all before it, so random bytes would reach little. The input is a
//! script instead: it makes real replicas work, and overwrites parts of what they write. The result
//! gets a new checksum.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run log -- -max_total_time=60`

#![no_main]

use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use tenure::node::{LogReplica, Routing, Span};
use tenure::{LockManager, ManualClock, Mode, Node};
use xxhash_rust::xxh3::xxh3_64;

const CHECKSUM_BYTES: usize = 8;
const MAGIC: &[u8] = b"tenureJD";

type Task<'c> = Pin<Box<dyn Future<Output = ()> + 'c>>;

struct Script<'b>(&'b [u8]);

impl Script<'_> {
    fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    /// Replaces a part of the frame by bytes of the script.
    fn change(&mut self, frame: &mut Vec<u8>) {
        frame.truncate(frame.len() - CHECKSUM_BYTES);
        let start = usize::from(self.byte()) % frame.len();
        let end = frame.len().min(start + usize::from(self.byte()));
        let length = self.byte();
        frame.splice(start..end, (0..length).map(|_| self.byte()));
        frame.extend(xxh3_64(frame).to_le_bytes());
    }

    /// Overwrites a few bytes of the delta at the end of the frame, which has its own checksum.
    fn change_delta(&mut self, frame: &mut [u8]) {
        let Some(start @ 1..) = frame.windows(MAGIC.len()).rposition(|part| part == MAGIC) else {
            return;
        };
        let end = frame.len() - CHECKSUM_BYTES;
        if end < start + MAGIC.len() + CHECKSUM_BYTES {
            return;
        }
        for _ in 0..=self.byte() % 4 {
            let at = usize::from(u16::from_le_bytes([self.byte(), self.byte()]));
            frame[start + at % (end - start)] = self.byte();
        }
        seal(&mut frame[start..end]);
        seal(frame);
    }

    /// A transaction of a coordinator, with a few calls. Its records make a delta's operations.
    fn transaction<'c>(&mut self, client: &'c Node) -> Task<'c> {
        let owner = u64::from(self.byte() % 8);
        let calls = [(); 4].map(|()| (self.byte(), self.byte()));
        Box::pin(async move {
            let mut work = client.transaction(owner, Duration::from_secs(30));
            for (call, key) in calls {
                let key = (key % 10).to_string().repeat(20);
                match call % 8 {
                    0 => _ = work.keep_alive_async().await,
                    1 => _ = work.unlock_async(key).await,
                    2 => {
                        _ = work.commit_async().await;
                        return;
                    }
                    3 => _ = work.prepare_async().await,
                    4 => _ = work.lock(key, Mode::Exclusive).await,
                    5 => _ = work.lock(key, Mode::Permit { of: 4 }).await,
                    _ => _ = work.lock(key, Mode::Shared).await,
                }
            }
        })
    }
}

/// Lets the client send all calls to that node.
fn connect(client: &Node, server: &Node) {
    let server = server.clone();
    client.forward_with(Duration::from_secs(5), move |call| {
        let bytes = call.bytes().to_vec();
        let _ = server.receive_with(&bytes, move |answer| _ = call.answer(&answer));
    });
}

fn seal(frame: &mut [u8]) {
    let (content, checksum) = frame.split_at_mut(frame.len() - CHECKSUM_BYTES);
    checksum.copy_from_slice(&xxh3_64(content).to_le_bytes());
}

fn span(routing: Routing, start: u8, end: u8) -> Span {
    let bound = |at: u8| ["", "3", "6", "9", ""][usize::from(at % 5)];
    match routing {
        Routing::Ranges => Span::keys(bound(start), bound(end)),
        _ => Span::slots(u32::from(start % 5)..u32::from(end % 5)),
    }
}

fn commit([one, other]: &[LogReplica; 2], entry: &[u8]) {
    let index = one.applied().saturating_add(1);
    let result = one.apply(index, entry);
    assert_eq!(other.apply(index, entry), result);
    assert!(
        result
            .err()
            .is_none_or(|error| !error.to_string().is_empty())
    );
    assert_eq!(one.shards(), other.shards());
    assert_eq!(one.leader(), other.leader());
    assert_eq!(one.is_empty(), other.is_empty());
}

fuzz_target!(|input: &[u8]| {
    let mut script = Script(input);
    let routing = [Routing::Ranges, Routing::Hashed { slots: 4 }][usize::from(script.byte() % 2)];
    let clock = ManualClock::new();
    let builder = || {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        Node::builder("test", routing).locks(locks)
    };
    let nodes = [(); 2].map(|()| {
        let node = builder().grant_before_durable().build();
        node.expect("valid options")
    });
    let clients = nodes.each_ref().map(|node| {
        let client = builder().coordinating().build().expect("valid options");
        connect(&client, node);
        client
    });
    let logs = [0, 1].map(|id| {
        let builder =
            |node| LogReplica::builder(node, id).shards((id == 0).then(|| span(routing, 0, 4)));
        let replicas = nodes
            .each_ref()
            .map(|node| builder(node).build().expect("valid options"));
        replicas[0].elected(0);
        replicas
    });
    let mut tasks = Vec::<Task<'_>>::new();
    let mut context = Context::from_waker(Waker::noop());
    while !script.0.is_empty() {
        tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
        let choice = usize::from(script.byte());
        let log = &logs[choice & 1];
        let at = choice >> 1 & 1;
        let replica = &log[at];
        match choice >> 2 & 15 {
            0 => replica.elected(at as u64),
            1 => replica.deposed(),
            2 => {
                let lease =
                    nodes[at].try_acquire(script.byte().to_string(), 1, Duration::from_secs(30));
                let _ = lease.map(tenure::Lease::detach);
            }
            kind @ (3 | 4) => {
                let middle = script.byte();
                let left = span(routing, script.byte(), middle);
                let right = span(routing, middle, script.byte());
                drop(if kind == 3 {
                    replica.split(left, right)
                } else {
                    replica.merge(left, right)
                });
            }
            5 => drop(replica.move_to(
                span(routing, script.byte(), script.byte()),
                !choice as u64 & 1,
            )),
            6 => drop(replica.hand_over()),
            7 => {
                clock.advance(Duration::from_millis(50) * script.byte().into());
                nodes[at].advance();
                clients[at].advance();
                drop(replica.check());
            }
            8 => {
                let Ok(mut snapshot) = replica.snapshot() else {
                    continue;
                };
                for replica in log {
                    assert_eq!(replica.install(0, &snapshot), Ok(()));
                }
                script.change(&mut snapshot);
                assert_eq!(log[0].install(0, &snapshot), log[1].install(0, &snapshot));
            }
            10 => tasks.push(script.transaction(&clients[at])),
            kind => {
                let Some(proposal) = replica.next_proposal().now() else {
                    continue;
                };
                let target = &logs[proposal.log() as usize & 1];
                let mut entry = proposal.into_bytes();
                if kind == 9 {
                    script.change(&mut entry);
                } else if kind == 11 {
                    script.change_delta(&mut entry);
                }
                commit(target, &entry);
            }
        }
    }
    drop(tasks);
    clients.iter().for_each(Node::stop_forwarding);
});
