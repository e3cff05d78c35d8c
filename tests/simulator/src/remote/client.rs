//! A remote caller's connection. It retries each request until it has an answer, at the node that
//! it takes for the leader or at any other one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::ops::Range;
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::task::Poll;

use fastrand::Rng;
use tenure::{Prevention, Remedy};

use super::ambush::OpenCall;
use super::checker::Checker;
use super::guards::Bank;
use super::network::{Message, Network};
use super::plan::Setting;
use super::wire::{Answer, Call, Holder, Kind, POSITIONS, Reply, Request, Tick};

/// All that the callers share with each other and with the simulator.
pub(super) struct Shared {
    pub(super) network: RefCell<Network>,
    pub(super) checker: RefCell<Checker>,
    pub(super) bank: Bank,
    /// The call that a guard has polled last.
    pub(super) polled: Cell<Weak<OpenCall>>,
    /// By the number of each request that a caller waits for.
    replies: RefCell<BTreeMap<u64, Vec<Reply>>>,
    /// By position: the nodes that take themselves for its leader.
    pub(super) leaders: RefCell<[Vec<usize>; POSITIONS]>,
    /// The last number of a request or an owner.
    serial: Cell<u64>,
    /// The faults have stopped. No caller begins another holder.
    pub(super) is_calm: Cell<bool>,
}

impl Shared {
    pub(super) fn new(network: Network, checker: Checker) -> Self {
        Self {
            network: network.into(),
            checker: checker.into(),
            bank: Bank::default(),
            polled: Cell::default(),
            replies: RefCell::default(),
            leaders: RefCell::default(),
            serial: Cell::new(0),
            is_calm: Cell::new(false),
        }
    }

    pub(super) fn now(&self) -> Tick {
        self.network.borrow().links.now
    }

    pub(super) fn deliver(&self, reply: Reply) {
        if let Some(replies) = self.replies.borrow_mut().get_mut(&reply.number) {
            // Each of these causes a retry at once. Without a limit, the copies would multiply.
            replies.retain(|earlier| !matches!(earlier.answer, Answer::Unconfirmed));
            replies.push(reply);
        }
    }

    pub(super) fn next_serial(&self) -> u64 {
        self.serial.set(self.serial.get() + 1);
        self.serial.get()
    }
}

/// The simulator polls a caller in each tick, so its futures need no waker.
pub(super) struct Client {
    pub(super) setting: Setting,
    pub(super) shared: Rc<Shared>,
    rng: RefCell<Rng>,
    /// By position: the node that it asks first.
    routes: [Cell<usize>; POSITIONS],
}

impl Client {
    pub(super) fn new(setting: Setting, shared: &Rc<Shared>, rng: Rng) -> Self {
        Self {
            setting,
            shared: Rc::clone(shared),
            rng: rng.into(),
            routes: Default::default(),
        }
    }

    pub(super) fn chance(&self, percent: u8) -> bool {
        self.rng.borrow_mut().u8(..100) < percent
    }

    pub(super) fn below(&self, end: usize) -> usize {
        self.rng.borrow_mut().usize(..end)
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    pub(super) fn new_holder(&self, kind: Kind, renews_itself: bool) -> Holder {
        let owner = self.shared.next_serial();
        Holder {
            kind,
            owner,
            age: self.below(1000) as u64,
            renews_itself,
        }
    }

    pub(super) async fn sleep(&self, ticks: Tick) {
        let end = self.shared.now() + ticks;
        poll_fn(|_| {
            if self.shared.now() < end {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }

    /// Returns the first answer that says neither to ask another node nor to try again. `None` if
    /// there is none within `timeout` ticks.
    pub(super) async fn call(&self, holder: Holder, call: Call, timeout: Tick) -> Option<Answer> {
        let shared = &*self.shared;
        let positions = call.positions(self.setting);
        let asked = shared.now();
        let mut request = Request {
            number: shared.next_serial(),
            holder,
            call,
            expires: 0,
        };
        let number = request.number;
        shared.replies.borrow_mut().insert(number, vec![]);
        scopeguard::defer! { shared.replies.borrow_mut().remove(&number); }
        // A straggler could explain any wound for a TTL, and so would hide the false ones.
        let may_straggle = matches!(request.call, Call::Lock(_))
            && self.setting.prevention != Some(Prevention::WoundWait);
        if may_straggle && !shared.is_calm.get() && self.chance(30) {
            self.send_straggler(request.clone());
        }
        while shared.now() - asked < timeout {
            let to = self.route(&positions);
            let lifetime = self.pick(&[12, 20, self.setting.ttl / 2]);
            request.expires = shared.now() + lifetime;
            shared.checker.borrow_mut().sent(&request, to, shared.now());
            shared.network.borrow_mut().send(&Message::Request {
                to,
                request: request.clone(),
            });
            let Some(reply) = self
                .next_reply(number, self.pick(&[6, lifetime, lifetime]))
                .await
            else {
                self.reroute(&positions);
                continue;
            };
            shared
                .checker
                .borrow_mut()
                .replied(&request, asked, &reply, shared.now());
            match reply.answer {
                Answer::Unconfirmed => self.reroute(&positions),
                Answer::Refused(error)
                    if matches!(error.remedy(), Remedy::Retry | Remedy::Elsewhere) =>
                {
                    self.sleep(self.below(4) as Tick).await;
                }
                answer => return Some(answer),
            }
        }
        None
    }

    /// Sends one short-lived copy of a request, and waits for no reply.
    pub(super) fn send_once(&self, to: usize, holder: Holder, call: Call) {
        let now = self.shared.now();
        let request = Request {
            number: self.shared.next_serial(),
            holder,
            call,
            expires: now + 3,
        };
        self.shared.checker.borrow_mut().sent(&request, to, now);
        self.shared
            .network
            .borrow_mut()
            .send(&Message::Request { to, request });
    }

    /// Sends a copy to any node, with almost the longest delay that the manual allows. Its holder
    /// may have ended by then, and that node may lead.
    fn send_straggler(&self, mut request: Request) {
        let now = self.shared.now();
        let to = self.below(self.setting.nodes);
        request.expires =
            now + self.setting.ttl - self.below(self.setting.ttl as usize / 2) as Tick;
        self.shared.checker.borrow_mut().sent(&request, to, now);
        let arrival = request.expires - 5;
        self.shared
            .network
            .borrow_mut()
            .send_late(Message::Request { to, request }, arrival);
    }

    async fn next_reply(&self, number: u64, timeout: Tick) -> Option<Reply> {
        let end = self.shared.now() + timeout;
        poll_fn(|_| {
            match self
                .shared
                .replies
                .borrow_mut()
                .get_mut(&number)
                .and_then(Vec::pop)
            {
                None if self.shared.now() < end => Poll::Pending,
                reply => Poll::Ready(reply),
            }
        })
        .await
    }

    fn route(&self, positions: &Range<usize>) -> usize {
        if self.chance(self.setting.misroutes) {
            self.below(self.setting.nodes)
        } else {
            self.routes[positions.start].get()
        }
    }

    /// Asks a placement service, which may name a deposed leader.
    fn reroute(&self, positions: &Range<usize>) {
        let leaders = &self.shared.leaders.borrow()[positions.start];
        if !leaders.is_empty() {
            self.routes[positions.start].set(self.pick(leaders));
        }
    }
}

/// Runs all futures together.
pub(super) async fn join_all<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut pending: Vec<Pin<Box<F>>> = futures.into_iter().map(Box::pin).collect();
    let mut outputs = vec![];
    poll_fn(|context| {
        pending.retain_mut(|future| match future.as_mut().poll(context) {
            Poll::Ready(output) => {
                outputs.push(output);
                false
            }
            Poll::Pending => true,
        });
        if pending.is_empty() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
    outputs
}

/// Runs two futures until one is ready.
pub(super) async fn race<T>(one: impl Future<Output = T>, other: impl Future<Output = T>) -> T {
    let mut one = pin!(one);
    let mut other = pin!(other);
    poll_fn(|context| match one.as_mut().poll(context) {
        Poll::Pending => other.as_mut().poll(context),
        ready @ Poll::Ready(_) => ready,
    })
    .await
}
