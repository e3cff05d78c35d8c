//! The view of a scenario: its clients, its tasks, the cluster and the history.

use std::cell::{Ref, RefCell, RefMut};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::Poll;

use tenure::ManualClock;
use tenure::node::{LogError, Node};

use super::tasks::Tasks;
use super::{Cluster, History, Millis, SECOND, Setting, Task};

/// A scenario that takes longer hangs.
const LONGEST_RUN: Millis = 900 * SECOND;

pub struct World {
    /// As it was at the start.
    pub setting: Setting,
    pub(super) history: RefCell<History>,
    clients: Vec<Node>,
    cluster: RefCell<Cluster>,
    tasks: Tasks,
    this: Weak<Self>,
}

impl Setting {
    /// Runs a scenario from the moment when all shards are served. Its end cancels its tasks.
    ///
    /// The findings of the judges panic only then, so that the scenario can print its figures.
    pub fn run<T: 'static>(self, scenario: impl AsyncFnOnce(&World) -> T + 'static) -> T {
        let clock = ManualClock::new();
        let clients: Vec<_> = (0..self.clients)
            .map(|_| self.node(&clock).coordinating().build().unwrap())
            .collect();
        let world = Rc::new_cyclic(|this| World {
            setting: self,
            history: RefCell::default(),
            cluster: RefCell::new(Cluster::new(self, clock, &clients)),
            clients,
            tasks: Tasks::default(),
            this: this.clone(),
        });
        let main = world.spawn(async move |world| {
            for log in 0..self.logs() {
                let ready = world.cluster().leading_replica(log).ready();
                ready.await.unwrap();
            }
            scenario(world).await
        });
        while !main.is_finished() {
            assert!(world.now() < LONGEST_RUN, "the scenario does not end");
            world.tick();
        }
        world.tasks.cancel_all();
        if let [first, others @ ..] = world.history().findings() {
            panic!("{first}\nand {} more findings", others.len());
        }
        main.take().unwrap()
    }
}

impl World {
    fn tick(&self) {
        let mut cluster = self.cluster();
        cluster.tick(&self.clients);
        let now = cluster.now;
        self.history.borrow_mut().observe(&cluster);
        drop(cluster);
        self.tasks.run_at(now);
    }

    pub fn now(&self) -> Millis {
        self.tasks.now()
    }

    /// The node of the caller with that number. The callers are dealt to the clients in turn.
    pub fn client(&self, caller: usize) -> &Node {
        &self.clients[caller % self.clients.len()]
    }

    pub fn cluster(&self) -> RefMut<'_, Cluster> {
        self.cluster.borrow_mut()
    }

    pub fn history(&self) -> Ref<'_, History> {
        self.history.borrow()
    }

    /// Asks each server and each client.
    pub fn of_all_nodes<T>(&self, query: impl Fn(&Node) -> T) -> Vec<T> {
        let cluster = self.cluster();
        cluster.servers().chain(&self.clients).map(query).collect()
    }

    pub fn spawn<T: 'static>(&self, task: impl AsyncFnOnce(&Self) -> T + 'static) -> Task<T> {
        let world = self.this.upgrade().unwrap();
        self.tasks.spawn(async move { task(&world).await })
    }

    pub async fn sleep_until(&self, time: Millis) {
        self.tasks.sleep_until(time).await;
    }

    pub async fn sleep(&self, time: Millis) {
        self.sleep_until(self.now() + time).await;
    }

    /// Drops the future if it is not ready within that time.
    pub async fn timeout<F: IntoFuture>(&self, time: Millis, future: F) -> Option<F::Output> {
        let mut future = pin!(future.into_future());
        let mut timer = pin!(self.sleep(time));
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => timer.as_mut().poll(context).map(|()| None),
        })
        .await
    }

    /// Changes a log's leader. The old one learns of that from the log, with the new one's name.
    pub async fn displace(&self, log: usize, server: usize) -> Result<(), LogError> {
        let old = self.cluster().leading_replica(log).clone();
        self.cluster().claim(log, server);
        let ready = self.cluster().leading_replica(log).ready();
        ready.await?;
        old.deposed();
        Ok(())
    }

    /// Makes a planned change of a log's leader.
    pub async fn hand_over(&self, log: usize, server: usize) -> Result<(), LogError> {
        self.cluster().disturb(0);
        let frozen = self.cluster().leading_replica(log).hand_over();
        frozen.await?;
        self.cluster().elect(log, server);
        Ok(())
    }
}
