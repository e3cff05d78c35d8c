//! A simulation of the rules: members take steps in a random order, under random one-sided
//! partitions and deaths. Evicted members that live join again.

use super::{Jury, Opinion};
use crate::node::cluster::SessionId;
use crate::node::cluster::map::format::{decode, encode};
use crate::node::cluster::map::{Map, MemberFitness, Membership};

struct World {
    map: Map,
    /// Of each process: its session, whether it lives, and the processes that it hears.
    sessions: Vec<SessionId>,
    lives: Vec<bool>,
    hears: Vec<Vec<bool>>,
    evictions: Vec<u32>,
    last_session: u64,
}

impl World {
    fn new(count: usize) -> Self {
        let mut world = Self {
            map: Map::default(),
            sessions: Vec::new(),
            lives: vec![true; count],
            hears: vec![vec![true; count]; count],
            evictions: vec![0; count],
            last_session: 0,
        };
        world.sessions = (0..count).map(|_| world.join(MemberFitness::Fit)).collect();
        world
    }

    fn join(&mut self, standing: MemberFitness) -> SessionId {
        self.last_session += 1;
        let session = SessionId::new(self.last_session).unwrap();
        let member = Membership {
            is_fenced: true,
            standing,
            ..Membership::default()
        };
        self.map.members.insert(session, member);
        session
    }

    fn hears(&self, own: usize, other: usize) -> bool {
        self.lives[own] && self.lives[other] && self.hears[own][other]
    }

    fn is_fit(&self, process: usize) -> bool {
        self.map.is_fit(self.sessions[process])
    }

    fn step(&mut self, process: usize) {
        let own = self.sessions[process];
        if !self.map.members.contains_key(&own) {
            self.sessions[process] = self.join(MemberFitness::Unfit);
            return;
        }
        let mut opinions = Vec::new();
        for (other, &session) in self.sessions.iter().enumerate() {
            if other != process && self.map.members.contains_key(&session) {
                opinions.push(Opinion {
                    session,
                    is_heard: self.hears(process, other),
                    is_accused: !self.hears(process, other),
                    is_overdue: !self.lives[other] && self.map.accuses(own, session),
                    hears_us: self.hears(other, process),
                });
            }
        }
        let jury = Jury {
            own,
            opinions: &opinions,
        };
        let mut draft = self.map.clone();
        jury.testify(&mut draft);
        jury.evict(&mut draft);
        if jury.is_heard_by_enough(&draft) != Some(false) {
            jury.set_standing(&mut draft, MemberFitness::Fit);
        }
        self.map = decode(&self.map, &encode(&self.map, &draft)).unwrap();
        assert_eq!(self.map, draft);
        for (other, session) in self.sessions.iter().enumerate() {
            if draft.members.get(session).map(|own| own.standing) == Some(MemberFitness::Evicted) {
                self.map.members.remove(session);
                self.evictions[other] += 1;
            }
        }
    }

    fn run(&mut self, random: &mut fastrand::Rng) {
        for _ in 0..200 {
            let process = random.usize(..self.lives.len());
            if self.lives[process] {
                self.step(process);
            }
        }
    }
}

#[test]
fn a_member_that_hears_no_other_evicts_none() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(random.usize(2..6));
        world.hears[0].fill(false);
        world.run(&mut random);
        assert!(world.evictions.iter().all(|&count| count == 0), "{seed}");
    }
}

#[test]
fn a_member_that_no_other_hears_is_evicted_once_and_is_fit_when_they_do() {
    for seed in 0..100 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut world = World::new(random.usize(3..6));
        world.hears.iter_mut().for_each(|own| own[0] = false);
        world.hears[0].fill(random.bool());
        world.run(&mut random);
        assert_eq!(world.evictions[0], 1, "{seed}");
        assert_eq!(world.evictions.iter().sum::<u32>(), 1, "{seed}");
        assert!(!world.is_fit(0), "{seed}");
        world.hears.iter_mut().for_each(|own| own.fill(true));
        world.run(&mut random);
        assert!(world.is_fit(0), "{seed}");
    }
}

#[test]
fn under_any_partition_the_dead_go_and_a_living_member_stays_fit() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let count = random.usize(2..6);
        let mut world = World::new(count);
        for process in 0..count {
            world.lives[process] = process == 0 || random.u8(..4) != 0;
            world.hears[process].fill_with(|| random.u8(..3) != 0);
        }
        world.run(&mut random);
        let settled = world.evictions.clone();
        world.run(&mut random);
        assert_eq!(world.evictions, settled, "seed {seed} never rests");
        for process in (0..count).filter(|&own| !world.lives[own]) {
            assert_eq!(world.evictions[process], 1, "{seed}");
        }
        assert!((0..count).any(|own| world.is_fit(own)), "{seed}");
    }
}
