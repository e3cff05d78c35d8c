//! A coordinator's requests and their replies in format 1 under each routing, as d0c58f8f wrote
//! them.
//!
//! During an upgrade, a node serves older coordinators, and its own coordinator asks older nodes.

#[path = "d0c58f8f/scenes.rs"]
mod scenes;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::{Mutex, mpsc};

use tenure::FencingToken;
use tenure::node::Forwarded;

use self::scenes::{Event, SCENES, Scene, Servers, Stage, Surroundings, decode};
use crate::holders::{SECOND, Setup, V0_3, setups_of};
use crate::json;
use crate::messages::{Item, Reply, Request, Verdict};

fn for_each_recording(test: impl Fn(&Setup, &Scene, &[Event])) {
    for setup in setups_of(V0_3) {
        let events: Vec<Event> =
            serde_json::from_value(json(&setup.file("-coordinator.json"))).unwrap();
        let recordings: Vec<_> = events[1..]
            .split(|it| matches!(it, Event::Scene(_)))
            .collect();
        assert_eq!(recordings.len(), SCENES.len());
        for (scene, events) in SCENES.iter().zip(recordings) {
            test(&setup, scene, events);
        }
    }
}

/// This version's token for each key and recorded token. It may grant other ones.
#[derive(Default)]
struct Tokens(BTreeMap<(Vec<u8>, u64), u64>);

impl Tokens {
    fn of(&self, item: &Item, old: u64) -> u64 {
        *self.0.get(&(item.key.clone(), old)).unwrap_or(&old)
    }

    /// Whether the old coordinator would tell its caller the same. Notes a grant.
    fn agree(&mut self, item: &Item, old: &Verdict, new: &Verdict) -> bool {
        let has_token =
            if let ("granted", Some(recorded), Some(own)) = (old.kind, old.token, new.token) {
                self.0.insert((old.fields.clone(), recorded), own);
                // I2
                let mut of_key = self.0.iter().filter(|((key, _), _)| *key == old.fields);
                of_key.all(|((_, earlier), token)| earlier.cmp(&recorded) == token.cmp(&own))
            } else {
                new.token == old.token.map(|token| self.of(item, token))
            };
        has_token
            && (new.kind, &new.fields, &new.next) == (old.kind, &old.fields, &old.next)
            && new.lasts.abs_diff(old.lasts) <= SECOND / 10
            && (new.is_durable || !old.is_durable)
    }
}

/// Sends the recorded requests to servers of this version.
fn assert_served(setup: &Setup, scene: &Scene, events: &[Event], restarts_from_old_data: bool) {
    let servers = Servers::new(setup, scene);
    let (network, arrived) = mpsc::channel();
    let mut requests = BTreeMap::new();
    let mut replies = BTreeMap::new();
    let mut tokens = Tokens::default();
    for (line, event) in events.iter().enumerate() {
        let place = format!("{}: {}: event {line}", setup.name, scene.name);
        match event {
            Event::Request(index, bytes) => {
                let request = Request::read(&decode(bytes));
                let bytes = request.with_tokens(|item| tokens.of(item, item.token));
                let network = network.clone();
                servers.receive(*index, &bytes, move |reply| _ = network.send(reply));
                requests.insert(request.head.clone(), request);
            }
            Event::Reply(_, bytes) => {
                let all = arrived.try_iter().map(|bytes| Reply::read(&bytes));
                replies.extend(all.map(|reply| (reply.head.clone(), reply)));
                let old = Reply::read(&decode(bytes));
                let new = replies.get(&old.head).expect(&place);
                if old.is_final() {
                    assert_eq!(new.verdicts.len(), old.verdicts.len(), "{place}");
                    let verdicts = old.verdicts.iter().zip(&new.verdicts);
                    for (item, (old, new)) in requests[&old.head].items.iter().zip(verdicts) {
                        assert!(
                            tokens.agree(item, old, new),
                            "{place}: {new:?}, not {old:?}"
                        );
                    }
                }
            }
            Event::Step(locks) => assert_eq!(servers.locks(), *locks, "{place}"),
            Event::Restart(_) if restarts_from_old_data => {
                for ((_, recorded), own) in &mut tokens.0 {
                    *own = *recorded;
                }
                servers.undergo(event);
            }
            Event::Restart(_) => servers.undergo(&Event::Restart(servers.store())),
            _ => servers.undergo(event),
        }
    }
}

#[test]
fn the_requests_of_an_old_coordinator_have_their_old_answers_and_effects() {
    for_each_recording(|setup, scene, events| assert_served(setup, scene, events, false));
}

#[test]
fn the_guards_of_an_old_coordinator_go_on_with_the_data_of_old_servers() {
    for_each_recording(|setup, scene, events| {
        if scene.name == "restart" {
            assert_served(setup, scene, events, true);
        }
    });
}

/// One item of a request, without the numbers that its coordinator has chosen.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Question {
    step: usize,
    server: usize,
    operation: u64,
    owner: u64,
    key: Vec<u8>,
    span: Vec<u8>,
}

fn questions(step: usize, server: usize, request: &Request) -> impl Iterator<Item = Question> {
    request.items.iter().map(move |item| Question {
        step,
        server,
        operation: request.operation,
        owner: item.owner,
        key: item.key.clone(),
        span: item.span.clone(),
    })
}

/// Stands in for the old servers. An item gets the verdicts that it got during the same call of the
/// client, so this version may batch, order and repeat its requests in another way.
#[derive(Default)]
struct Playback {
    step: usize,
    /// Each reply, with the index of the item.
    replies: BTreeMap<Question, VecDeque<(Reply, usize)>>,
    told: VecDeque<FencingToken>,
    /// These calls get their replies at a later step.
    waiting: Vec<(usize, Forwarded)>,
}

impl Playback {
    fn of(events: &[Event]) -> Self {
        let mut playback = Self::default();
        let mut requests = BTreeMap::new();
        let mut step = 0;
        for event in events {
            match event {
                Event::Step(_) => step += 1,
                Event::Told(token) => playback.told.push_back(*token),
                Event::Request(_, bytes) => {
                    let request = Request::read(&decode(bytes));
                    requests.insert(request.head.clone(), request);
                }
                Event::Reply(server, bytes) => {
                    let reply = Reply::read(&decode(bytes));
                    for (at, question) in
                        questions(step, *server, &requests[&reply.head]).enumerate()
                    {
                        playback
                            .replies
                            .entry(question)
                            .or_default()
                            .push_back((reply.clone(), at));
                    }
                }
                _ => {}
            }
        }
        playback
    }

    fn reply(&mut self, server: usize, request: &Request) -> Option<Vec<u8>> {
        // An envelope, which an old server takes for a probe. Its verdict does not matter.
        if request.operation == 6 && request.items[0].owner == 0 {
            let own = self
                .replies
                .iter()
                .filter(|(question, _)| question.server == server);
            let mut replies = own.flat_map(|(_, replies)| replies);
            return Some(
                replies
                    .find(|(reply, _)| reply.is_final())?
                    .0
                    .to(request, &[]),
            );
        }
        let mut verdicts = Vec::new();
        let mut last = None;
        for question in questions(self.step, server, request) {
            let replies = self.replies.get_mut(&question)?;
            let (reply, at) = replies[0].clone();
            // The last one stays for repeats.
            if replies.len() > 1 {
                replies.pop_front();
            }
            verdicts.extend(reply.verdicts.get(at).cloned());
            last = Some(reply);
        }
        Some(last?.to(request, &verdicts))
    }
}

impl Surroundings for Mutex<Playback> {
    fn send(&self, index: usize, call: Forwarded) {
        let reply = self
            .lock()
            .unwrap()
            .reply(index, &Request::read(call.bytes()));
        match reply {
            Some(reply) => call.answer(&reply).unwrap(),
            None => self.lock().unwrap().waiting.push((index, call)),
        }
    }

    fn happen(&self, event: Event) {
        match event {
            Event::Step(_) => self.lock().unwrap().step += 1,
            Event::Told(token) => {
                let recorded = self.lock().unwrap().told.pop_front();
                assert_eq!(Some(token), recorded);
            }
            Event::Pass(_) => {
                let waiting = mem::take(&mut self.lock().unwrap().waiting);
                for (index, call) in waiting {
                    self.send(index, call);
                }
            }
            _ => {}
        }
    }
}

#[test]
fn the_replies_of_old_servers_reach_the_guards() {
    // A call by token blocks its thread, and no timeout of the manual clock would end it.
    let (done, has_ended) = mpsc::channel();
    std::thread::spawn(move || {
        for_each_recording(|setup, scene, events| {
            // Its replies have the random ids of the old client. `released/upgrade_0_3.rs` has it.
            if scene.name != "deadlock across nodes" {
                Stage::play(setup, scene, Mutex::new(Playback::of(events)));
            }
        });
        done.send(())
    });
    has_ended.recv_timeout(300 * SECOND).unwrap();
}
