//! The messages between coordinators and the nodes that serve them.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::holders::Tick;
use super::log::Links;

/// A request, or its answer.
#[derive(Clone)]
pub(super) struct Message {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) bytes: Vec<u8>,
    /// That of the ambush which follows it.
    pub(super) tag: Option<u64>,
}

pub(super) struct Network {
    pub(super) links: Links,
    /// By the tick of their arrival.
    under_way: BTreeMap<Tick, Vec<Message>>,
    /// No duplicate takes longer.
    longest_delay: Tick,
    rng: Rng,
}

impl Network {
    pub(super) fn new(nodes: usize, longest_delay: Tick, rng: Rng) -> Self {
        let links = Links {
            stopped_until: vec![0; nodes + 1],
            cut_off_until: vec![0; nodes + 1],
            ..Links::default()
        };
        Self {
            links,
            under_way: BTreeMap::new(),
            longest_delay,
            rng,
        }
    }

    pub(super) fn send(&mut self, message: &Message) {
        for arrival in self.links.arrivals(&mut self.rng, self.longest_delay) {
            self.under_way
                .entry(arrival)
                .or_default()
                .push(message.clone());
        }
    }

    /// Sends one copy that arrives at that tick.
    pub(super) fn send_late(&mut self, message: Message, arrival: Tick) {
        self.under_way.entry(arrival).or_default().push(message);
    }

    /// Begins the next tick, and returns the messages that arrive in it.
    pub(super) fn tick(&mut self) -> Vec<Message> {
        self.links.now += 1;
        let links = &self.links;
        // The last node has no log. It reaches the nodes that are cut off.
        let client = links.stopped_until.len() - 1;
        let mut due = self.under_way.remove(&links.now).unwrap_or_default();
        due.retain(|&Message { from, to, .. }| {
            if from == client || to == client {
                links.is_running(to) && links.cut_off_until[client] <= links.now
            } else {
                links.connects(from, to)
            }
        });
        self.rng.shuffle(&mut due);
        due
    }
}
