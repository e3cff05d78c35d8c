//! Waiters whose shard changes its server.

use tenure_simulator::load::{SECOND, Setting, Task, World};

/// The ways in which a shard gets to the next of three servers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    HandOver,
    /// To another log.
    Move,
    /// The old leader learns of it from the log.
    Election,
    /// The old leader is back after 1 s.
    Crash,
}

impl Change {
    pub(crate) const ALL: [Self; 4] = [Self::HandOver, Self::Move, Self::Election, Self::Crash];

    /// The shard has to be in its first log.
    pub(crate) async fn make(self, world: &World, shard: usize) {
        let leader = world.cluster().leader(shard);
        let next = (leader + 1) % 3;
        match self {
            Self::HandOver => world.hand_over(shard, next).await.unwrap(),
            Self::Move => {
                let moved = world.cluster().move_shard(shard, next).unwrap();
                moved.await.unwrap();
            }
            Self::Election => world.displace(shard, next).await.unwrap(),
            Self::Crash => world.cluster().kill(leader, SECOND),
        }
    }
}

const fn without_directory(clients: usize) -> Setting {
    Setting {
        has_directory: false,
        ..Setting::new(3, clients)
    }
}

fn waiters_outlast_kills(setting: Setting) {
    setting.run(async |world| {
        let mut holder = world.begin(0).auto_renew(600 * SECOND);
        holder.write(0).await.unwrap();
        holder.prepare().await.unwrap();
        let waiter = |number| {
            world.spawn(async move |world| {
                world.sleep(139 * number as u64).await;
                let mut waiter = world.begin(number);
                waiter.write(0).await
            })
        };
        let waiters: Vec<_> = (1..=36).map(waiter).collect();
        for _ in 0..9 {
            world.sleep(5 * SECOND).await;
            let leader = world.cluster().leader(0);
            world.cluster().kill(leader, 3 * SECOND);
        }
        holder.commit().await.unwrap();
        let answers = Task::join(waiters).await;
        let errors: Vec<_> = answers.into_iter().filter_map(Result::err).collect();
        println!("{} of 36 waiters have failed", errors.len());
        assert_eq!(errors, []);
    });
}

#[test]
fn waiters_wait_on_while_the_leader_is_killed_every_5_s() {
    waiters_outlast_kills(without_directory(37));
}

#[test]
fn waiters_of_one_client_wait_on_while_the_leader_is_killed_every_5_s() {
    waiters_outlast_kills(without_directory(1));
}

fn follows_at_once(change: Change) {
    let delays = [100, 2_345, 7_777].map(|waited| {
        without_directory(2).run(async move |world| {
            let mut holder = world.begin(0);
            holder.write(0).await.unwrap();
            let waiter = world.spawn(async |world| world.begin(1).write(0).await);
            world.sleep(waited).await;
            change.make(world, 0).await;
            let changed = world.now();
            holder.commit().await.unwrap();
            waiter.await.unwrap();
            world.now() - changed
        })
    });
    println!("{change:?}: the waiter has the key after {delays:?} ms");
    assert!(delays.iter().all(|&delay| delay <= 50));
}

#[test]
fn a_waiter_follows_a_named_leader_at_once() {
    follows_at_once(Change::Election);
}

#[test]
fn a_waiter_follows_a_hand_over_at_once() {
    follows_at_once(Change::HandOver);
}

#[test]
fn a_waiter_follows_a_move_at_once() {
    follows_at_once(Change::Move);
}
