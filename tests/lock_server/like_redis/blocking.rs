//! Blocking pops: which client gets which item.

use std::time::Instant;

use super::grammar::Grammar;
use super::reply::Frame;
use super::{Both, Servers, assert_none, difference, words};

pub(super) const POPS: &[&str] = &[
    "BLPOP a/b/c a/b/c? 0",
    "BRPOP a/b/c a/b/c? 0",
    "BLMOVE a/b/c a/b/d LEFT/RIGHT LEFT/RIGHT 0",
    "BRPOPLPUSH a/b/c a/b/c 0",
];

const WRITES: &[&str] = &[
    "LPUSH a/b/c member+",
    "RPUSH a/b/c member",
    "RPUSH a/b/c/d member member",
    "LMOVE a/b/d a/b/c LEFT/RIGHT LEFT/RIGHT",
    "LPOP a/b/c",
    "DEL a/b/c",
    "SET a/b/c x",
];

/// Returns when both servers have that many blocked clients.
fn await_blocked(control: &mut Both, count: usize) {
    let (line, began) = (format!("blocked_clients:{count}\\r"), Instant::now());
    let has_line = |reply: &Frame| reply.body.contains(&line);
    while !control.ask(&["INFO", "clients"]).iter().all(has_line) {
        assert!(began.elapsed().as_secs() < 60, "not {count} are blocked");
    }
}

#[test]
fn blocked_clients_are_served_as_by_redis() {
    let servers = Servers::start();
    let mut control = servers.connect(2);
    let mut waiters = [2, 3, 2, 3].map(|protocol| servers.connect(protocol));
    for seed in 0..150 {
        let (mut grammar, mut history) = (Grammar::new(seed), vec![]);
        control.compare("FLUSHALL");
        for (before, waiter) in waiters.iter_mut().enumerate() {
            let form = grammar.choose(POPS);
            let pop = grammar.expand(form).join(" ");
            waiter.send(&words(&pop));
            await_blocked(&mut control, before + 1);
            history.push(pop);
        }
        let mut commands: Vec<_> = (0..4)
            .map(|_| {
                let form = grammar.choose(WRITES);
                grammar.expand(form).join(" ")
            })
            .collect();
        if grammar.one_in(2) {
            commands.insert(0, "MULTI".to_owned());
            commands.push("EXEC".to_owned());
        }
        // The last commands serve all that still wait.
        commands.extend(["a", "b", "c"].map(|key| {
            format!("LRANGE {key} 0 -1; DEL {key}; RPUSH {key} 1 2 3 4; LRANGE {key} 0 -1")
        }));
        let mut differences = control.differences(&commands.join("; "));
        for (waiter, pop) in waiters.iter_mut().zip(&history) {
            let request = format_args!("seed {seed}: {pop} of {history:?} before {commands:?}");
            differences.extend(difference(&waiter.read(), request));
        }
        assert_none(&differences);
    }
}

#[test]
fn a_script_serves_blocked_clients_only_at_its_end() {
    let servers = Servers::start();
    let (mut control, mut waiter) = (servers.connect(2), servers.connect(3));
    waiter.send(&words("BLPOP a 0"));
    await_blocked(&mut control, 1);
    control.compare(
        "EVAL redis.call('rpush','a',1)return(redis.call('lpop','a')) 0; \
         EVAL redis.call('rpush','a',2)return(redis.call('lpush','a',3)) 0; LRANGE a 0 -1",
    );
    let [expected, answer] = waiter.read();
    assert_eq!(answer, expected);
}
