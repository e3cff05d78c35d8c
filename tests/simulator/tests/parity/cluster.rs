//! Three servers and two clients. Messages and logs take no time, so blocking calls work too.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use fastrand::Rng;
use tenure::node::{Forwarded, LogReplica, Node, Routing, Span};
use tenure::{Builder, LockManager};
use tenure_simulator::layout::Name;

use crate::program::Reshape;

const SERVERS: usize = 3;
const SLOTS: u32 = 12;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) const NAMES: [&str; 5] = [
    "b",
    "d: a key with a name of forty bytes ....",
    "k",
    "sixteen bytes ..",
    "x",
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    routing: Routing,
    has_logs: bool,
    /// The second caller is a server.
    has_member: bool,
}

impl Setting {
    /// Those of `examples.rs`.
    pub(crate) const EXAMPLES: [Self; 3] = [
        Self::ranges(false, false),
        Self::ranges(false, true),
        Self::ranges(true, false),
    ];

    const fn ranges(has_logs: bool, has_member: bool) -> Self {
        Self {
            routing: Routing::Ranges,
            has_logs,
            has_member,
        }
    }

    pub(crate) fn random(rng: &mut Rng) -> Self {
        let routings = [
            Routing::Ranges,
            Routing::Ranges,
            Routing::Hashed { slots: SLOTS },
            Routing::Caller { slots: SLOTS },
        ];
        let has_logs = rng.bool();
        Self {
            routing: rng.choice(routings).unwrap(),
            has_logs,
            has_member: !has_logs && rng.bool(),
        }
    }
}

enum Message {
    Call(Forwarded),
    Answer(Forwarded, Vec<u8>),
}

struct Network {
    /// The servers, and then the clients.
    nodes: Vec<Node>,
    /// For each log, its replica on each server.
    logs: Vec<Vec<LogReplica>>,
    messages: Mutex<VecDeque<Message>>,
    is_delivering: AtomicBool,
}

pub(crate) struct Cluster {
    setting: Setting,
    network: Arc<Network>,
    epoch: AtomicU64,
}

fn first_span(routing: Routing, shard: usize) -> Span {
    if routing == Routing::Ranges {
        let borders = ["", "i", "r", ""];
        return Span::keys(borders[shard], borders[shard + 1]);
    }
    let width = SLOTS / SERVERS as u32;
    Span::slots(shard as u32 * width..(shard as u32 + 1) * width)
}

impl Network {
    fn post(self: &Arc<Self>, message: Message) {
        self.messages.lock().unwrap().push_back(message);
        self.deliver();
    }

    /// Delivers and commits until nothing is left, unless a caller further up does.
    fn deliver(self: &Arc<Self>) {
        if self.is_delivering.swap(true, Relaxed) {
            return;
        }
        loop {
            let next = self.messages.lock().unwrap().pop_front();
            match next {
                Some(Message::Call(call)) => self.receive(call),
                Some(Message::Answer(call, bytes)) => call.answer(&bytes).unwrap(),
                None if self.commit() => {}
                None => break,
            }
        }
        self.is_delivering.store(false, Relaxed);
    }

    fn receive(self: &Arc<Self>, call: Forwarded) {
        let has_span = |node: &&Node| {
            node.shards()
                .iter()
                .any(|own| own.span.contains(call.span()))
        };
        let server = self.nodes.iter().find(has_span).unwrap_or(&self.nodes[0]);
        let network = Arc::downgrade(self);
        let bytes = call.bytes().to_vec();
        let reply = move |bytes| post(&network, Message::Answer(call, bytes));
        server.receive_with(&bytes, reply).unwrap();
    }

    /// False if no log had an entry.
    fn commit(&self) -> bool {
        let mut has_committed = false;
        for replicas in &self.logs {
            for proposal in replicas.iter().filter_map(|own| own.next_proposal().now()) {
                let entry = proposal.into_bytes();
                for replica in replicas {
                    replica.apply(replica.applied() + 1, &entry).unwrap();
                }
                has_committed = true;
            }
        }
        has_committed
    }
}

fn post(network: &Weak<Network>, message: Message) {
    if let Some(network) = network.upgrade() {
        network.post(message);
    }
}

impl Cluster {
    pub(crate) fn new(setting: Setting, builder: impl Fn() -> Builder) -> Self {
        let is_caller = |at| at >= SERVERS || at == 0 && setting.has_member;
        let node = |at| {
            let node = Node::builder("parity", setting.routing).locks(builder());
            let node = if is_caller(at) {
                node.coordinating().max_wait(Duration::from_secs(3600))
            } else {
                node
            };
            node.build().unwrap()
        };
        let nodes: Vec<_> = (0..SERVERS + 2).map(node).collect();
        let mut logs: Vec<Vec<_>> = vec![];
        for shard in 0..SERVERS {
            let span = first_span(setting.routing, shard);
            if setting.has_logs {
                let replica = |node| LogReplica::new(node, shard as u64, span.clone()).unwrap();
                logs.push(nodes[..SERVERS].iter().map(replica).collect());
                logs[shard][shard].elected(shard as u64);
            } else {
                nodes[shard].open(span, 1).unwrap();
            }
        }
        let network = Arc::new(Network {
            nodes,
            logs,
            messages: Mutex::default(),
            is_delivering: AtomicBool::new(false),
        });
        for (_, node) in (0..).zip(&network.nodes).filter(|(at, _)| is_caller(*at)) {
            let network = Arc::downgrade(&network);
            node.forward_with(CALL_TIMEOUT, move |call| {
                post(&network, Message::Call(call));
            });
        }
        network.deliver();
        Self {
            setting,
            network,
            epoch: AtomicU64::new(1),
        }
    }

    pub(crate) fn callers(&self) -> [&LockManager; 2] {
        let second = if self.setting.has_member {
            0
        } else {
            SERVERS + 1
        };
        [SERVERS, second].map(|at| &*self.network.nodes[at])
    }

    pub(crate) fn keys(&self) -> Vec<Name> {
        let name = |(at, name): (u32, &'static str)| match self.setting.routing {
            Routing::Caller { slots } => {
                Name::InSlot(self.network.nodes[0].shard(at * 5 % slots).key(name))
            }
            _ => Name::Text(name.to_owned()),
        };
        (0..).zip(NAMES).map(name).collect()
    }

    /// The servers come first, so a waiter is granted an expired key before its client looks.
    pub(crate) fn advance(&self) {
        for node in &self.network.nodes {
            node.advance();
            self.network.deliver();
        }
    }

    fn next_epoch(&self) -> u64 {
        self.epoch.fetch_add(1, Relaxed) + 1
    }

    /// Returns the name of the change, unless it does not apply.
    pub(crate) fn reshape(&self, change: Reshape) -> Option<&'static str> {
        let name = if self.setting.has_logs {
            self.reshape_logs(change)
        } else {
            self.reshape_nodes(change)
        };
        self.network.deliver();
        name
    }

    fn halves(&self, spans: &[Span], at: usize) -> Option<(Span, Span)> {
        spans.iter().find_map(|span| match self.setting.routing {
            Routing::Ranges => span.split_at_key(NAMES[at % NAMES.len()]),
            _ => span.split_at_slot(at as u32 % SLOTS),
        })
    }

    fn reshape_nodes(&self, Reshape { kind, from, to, at }: Reshape) -> Option<&'static str> {
        let node = &self.network.nodes[from];
        let spans: Vec<_> = node.shards().into_iter().map(|own| own.span).collect();
        let epoch = self.next_epoch();
        match kind {
            0 => {
                let (left, right) = self.halves(&spans, at)?;
                node.split(left, right, epoch).unwrap();
                Some("split")
            }
            1 => {
                let pair = spans
                    .windows(2)
                    .find(|pair| pair[0].join(&pair[1]).is_some())?;
                node.merge(&pair[0], &pair[1], epoch).unwrap();
                Some("merge")
            }
            _ => {
                let span = spans.get(at % spans.len().max(1)).filter(|_| from != to)?;
                node.freeze(span).unwrap();
                let export = node.export(span, epoch).unwrap();
                self.network.nodes[to].import(&export, epoch).unwrap();
                node.close(span).unwrap();
                Some("move")
            }
        }
    }

    fn finish<E>(&self, change: impl Future<Output = Result<(), E>>) -> Option<()> {
        let mut change = pin!(change);
        let mut context = Context::from_waker(Waker::noop());
        (0..10).find_map(|_| {
            self.network.deliver();
            match change.as_mut().poll(&mut context) {
                Poll::Ready(result) => Some(result.ok()),
                Poll::Pending => None,
            }
        })?
    }

    fn reshape_logs(&self, Reshape { kind, from, to, at }: Reshape) -> Option<&'static str> {
        let replicas = &self.network.logs[from];
        let serving = replicas.iter().position(LogReplica::is_leader)?;
        let leader = &replicas[serving];
        let spans = leader.shards();
        match kind {
            0 => {
                let (left, right) = self.halves(&spans, at)?;
                self.finish(leader.split(left, right)).and(Some("split"))
            }
            1 => {
                let pair = spans
                    .windows(2)
                    .find(|pair| pair[0].join(&pair[1]).is_some())?;
                self.finish(leader.merge(&pair[0], &pair[1]))
                    .and(Some("merge"))
            }
            2 => {
                let span = spans.get(at % spans.len().max(1)).filter(|_| from != to)?;
                self.finish(leader.move_to(span, to as u64))
                    .and(Some("move"))
            }
            _ => {
                if at % 2 == 0 {
                    self.finish(leader.hand_over())?;
                } else {
                    // A failover would lose the grants of transactions that are not in the log.
                    for span in &spans {
                        self.finish(self.network.nodes[serving].flush(span))?;
                    }
                }
                leader.deposed();
                replicas[to].elected(to as u64);
                self.finish(replicas[to].ready()).and(Some("hand-over"))
            }
        }
    }
}
