//! The options of a run with remote callers, and its faults, decoded from bytes.
//!
//! A fault is skipped where it does not apply. So any part of a plan is a plan.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use tenure::Prevention;
use tenure::node::{Routing, Span};

use super::ambush::Aim;
use super::holders::{POSITIONS, Target, Tick};

/// The length of a tick on the nodes' clocks.
pub(super) const TICK: Duration = Duration::from_millis(250);

pub(super) fn duration(ticks: Tick) -> Duration {
    TICK * ticks as u32
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub setting: Setting,
    pub faults: Vec<Fault>,
}

#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// For the callers, the network and the logs.
    pub seed: u64,
    /// Those with logs. One more is a client.
    pub nodes: usize,
    /// Each group has a log, with a replica on each node.
    pub groups: usize,
    pub routing: Routing,
    pub prevention: Option<Prevention>,
    /// Each node with logs has a caller too. Otherwise it only serves, with the default options.
    pub servers_have_callers: bool,
    pub ttl: Tick,
    /// The number of the client's callers that run only transactions.
    pub transactions: usize,
    /// The number of those that hold only sessions and leases.
    pub sessions: usize,
    /// The number of those that use semaphores (`guards/quotas.rs`).
    pub tenants: usize,
    /// The callers ask for so many positions.
    pub positions: usize,
    /// The percentage of a transaction's locks that are ranges.
    pub ranges: u8,
    /// The percentage of ticks in which a node leaves its proposals for later.
    pub sloth: u8,
    /// The percentage of requests that go to any node.
    pub misroutes: u8,
    /// Of the replicas.
    pub timeout: Tick,
    /// See `liar.rs` for these two.
    pub hides_depositions: bool,
    pub mistakes: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    Pass(Tick),
    /// A fault for the next call of a coordinator that fits.
    Ambush(Aim),
    /// A node stands for election. The leader is not told.
    Elect {
        group: usize,
        node: usize,
    },
    /// The same for the node that has led before the present leader.
    Reelect {
        group: usize,
    },
    /// The leader hands its shards over, and then its lead.
    Transfer {
        group: usize,
        to: usize,
    },
    /// The node restarts after so many ticks, with its logs only.
    Kill(Victim, Tick),
    Pause(Victim, Tick),
    /// For so many ticks, the node reaches the client but no other node.
    CutOff(Victim, Tick),
    /// The percentage of messages that are lost, and of those that are duplicated or late.
    Weather {
        losses: u8,
        duplicates: u8,
    },
    Compact {
        group: usize,
        node: usize,
    },
    SplitBefore(usize),
    MergeBefore(usize),
    /// A position moves to another log, alone or with the rest of its shard.
    Move {
        position: usize,
        to: usize,
        is_alone: bool,
    },
    /// For so many ticks, the node is told that it leads.
    Lie {
        group: usize,
        node: usize,
        ticks: Tick,
    },
    /// For so many ticks, the node applies nothing.
    Lag {
        group: usize,
        victim: Victim,
        ticks: Tick,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Victim {
    Node(usize),
    LeaderOf(usize),
}

struct Decoder<'b>(&'b [u8]);

impl Decoder<'_> {
    fn below(&mut self, end: usize) -> usize {
        let byte = self.0.split_off_first();
        byte.map_or(0, |&byte| usize::from(byte) % end)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn setting(&mut self) -> Setting {
        let hashed = Routing::Hashed {
            slots: POSITIONS as u32,
        };
        let wounds = Some(Prevention::WoundWait);
        let seed = (0..8).fold(0, |seed, _| seed << 8 | self.below(256) as u64);
        let sessions = self.pick(&[0, 1, 2, 2]);
        Setting {
            seed,
            nodes: self.pick(&[3, 3, 5]),
            groups: self.pick(&[1, 2, 2, 3]),
            routing: self.pick(&[Routing::Ranges, Routing::Ranges, hashed]),
            prevention: self.pick(&[None, Some(Prevention::WaitDie), wounds, wounds]),
            servers_have_callers: self.pick(&[false, false, true]),
            ttl: self.pick(&[60, 120]),
            transactions: self.pick(&[2, 3, 4]),
            sessions,
            tenants: 0,
            positions: self.pick(&[1, 2, POSITIONS, POSITIONS]),
            ranges: self.pick(&[0, 0, 40, 100]),
            sloth: self.pick(&[0, 15, 35]),
            misroutes: self.pick(&[0, 2, 10]),
            timeout: self.pick(&[4, 12, 20]),
            hides_depositions: self.pick(&[false, false, true]),
            mistakes: self.pick(&[0, 3, 15]),
        }
    }

    /// A leader is deposed, returns for a moment with all that it remembers, and is deposed again.
    fn comeback(&mut self, setting: Setting) -> [Fault; 5] {
        let group = self.below(setting.groups);
        [
            Fault::Reelect { group },
            Fault::Pass(self.pick(&[30, setting.ttl + 20])),
            Fault::Reelect { group },
            Fault::Pass(self.pick(&[4, 6, 9, 25])),
            Fault::Elect {
                group,
                node: self.below(setting.nodes),
            },
        ]
    }

    fn fault(&mut self, kind: usize, setting: Setting) -> Fault {
        let group = self.below(setting.groups);
        let node = self.below(setting.nodes);
        let position = self.below(POSITIONS);
        let any = self.below(setting.nodes + 1);
        let victim = self.pick(&[Victim::Node(any), Victim::LeaderOf(group)]);
        let ticks = self.pick(&[3, 10, 25, setting.ttl / 2, 2 * setting.ttl]);
        match kind {
            0 => Fault::Elect { group, node },
            2 => Fault::Reelect { group },
            3 => Fault::Transfer { group, to: node },
            4 => Fault::Kill(victim, ticks),
            5 => Fault::Pause(victim, ticks),
            6 => Fault::CutOff(victim, ticks),
            7 => Fault::Weather {
                losses: self.pick(&[0, 0, 5, 20]),
                duplicates: self.pick(&[0, 5, 25]),
            },
            8 => Fault::Compact { group, node },
            9 => Fault::SplitBefore(position),
            10 => Fault::MergeBefore(position),
            11 => Fault::Lie { group, node, ticks },
            12 => Fault::Lag {
                group,
                victim,
                ticks,
            },
            _ => Fault::Move {
                position,
                to: group,
                is_alone: self.pick(&[false, true]),
            },
        }
    }
}

impl Plan {
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let mut decoder = Decoder(bytes);
        let setting = decoder.setting();
        // Each plan has a mix of its own, so that a few kinds of faults meet often.
        let mut kinds = vec![0, 1];
        for kind in 0..14 {
            kinds.extend(vec![kind; decoder.pick(&[0, 1, 1, 3])]);
        }
        let longest_pause = decoder.pick(&[20, 50, 50]);
        let mut faults = vec![];
        let mut aims = Rng::with_seed(setting.seed);
        let has_ambushes = aims.u8(..4) > 0;
        while !decoder.0.is_empty() {
            if has_ambushes {
                faults.push(Fault::Ambush(Aim::random(&mut aims)));
            }
            let kind = decoder.pick(&kinds);
            match kind {
                1 => faults.extend(decoder.comeback(setting)),
                _ => faults.push(decoder.fault(kind, setting)),
            }
            faults.push(Fault::Pass(decoder.below(longest_pause) as Tick));
        }
        Self { setting, faults }
    }
}

impl Setting {
    pub(super) fn has_callers(self, node: usize) -> bool {
        node == self.nodes || self.servers_have_callers
    }

    /// The bytes at which a position begins. The last one has no end.
    pub(super) fn bound(position: usize) -> &'static str {
        ["", "c", "e", "g", ""][position]
    }

    pub(super) fn span(self, positions: &Range<usize>) -> Span {
        match self.routing {
            Routing::Ranges => Span::keys(Self::bound(positions.start), Self::bound(positions.end)),
            _ => Span::slots(positions.start as u32..positions.end as u32),
        }
    }

    /// The positions whose shards have a lock. With slots, the whole index is in the first.
    pub(super) fn positions_of(self, target: Target) -> Range<usize> {
        match (target, self.routing) {
            (Target::Row(position), _) => position..position + 1,
            (Target::Range(first, end), Routing::Ranges) => first..end.max(first + 1),
            (Target::Range(..), _) => 0..1,
        }
    }
}
