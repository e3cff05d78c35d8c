//! Publish and subscribe: all that each of several connections receives.

use super::grammar::Grammar;
use super::reply::Frame;
use super::{Both, Servers, assert_none, difference, words};

pub(super) const FORMS: &[&str] = &[
    "SUBSCRIBE a/b/ab a/b/c?",
    "PSUBSCRIBE a*/*b/[ab] *,a?",
    "SSUBSCRIBE a/b a/c?",
    "UNSUBSCRIBE a/b/ab? a/c?",
    "PUNSUBSCRIBE a*/*b/[ab]? *,a?",
    "SUNSUBSCRIBE a/b? a/c?",
    "PUBLISH a/b/ab/c value",
    "PUBLISH a/b/ab/c value",
    "SPUBLISH a/b/c value",
    "EVAL return(redis.call('publish',ARGV[1],1)+redis.call('spublish',ARGV[1],2)) 0 a/b",
    "PUBSUB CHANNELS pattern?",
    "PUBSUB SHARDCHANNELS pattern?",
    "PUBSUB NUMSUB a? b,a,none?",
    "PUBSUB SHARDNUMSUB a? b,none?",
    "PUBSUB NUMPAT",
    "PING value?",
    "GET a",
];

const END: &str = "the end";

/// All that has been sent to a client. The replies of Redis give their number, so the test needs no
/// timeout.
fn received(both: &mut Both, command: &[&str]) -> [Vec<Frame>; 2] {
    let is_end = |frame: &Frame| frame.parts.last().unwrap_or(frame).body == END;
    let [redis, server] = &mut both.sides;
    redis.send(&["PING", END]);
    let expected: Vec<_> = std::iter::repeat_with(|| redis.read())
        .take_while(|frame| !is_end(frame))
        .collect();
    let mut answer: Vec<_> = expected.iter().map(|_| server.read()).collect();
    server.send(&["PING", END]);
    answer.extend(std::iter::repeat_with(|| server.read()).take_while(|frame| !is_end(frame)));
    [expected, answer].map(|mut frames| {
        normalize(&mut frames, command);
        frames
    })
}

/// The messages of each subscription keep their order.
fn normalize(frames: &mut [Frame], command: &[&str]) {
    frames.sort_by_key(|frame| match &frame.parts[..] {
        [kind, name, ..] if kind.body.ends_with("message") => Some([kind.clone(), name.clone()]),
        _ => None,
    });
    if let [reply] = frames {
        reply.normalize(command);
    } else if matches!(command, [name] if name.ends_with("UNSUBSCRIBE")) {
        let mut names: Vec<_> = frames.iter().map(|frame| frame.parts[1].clone()).collect();
        names.sort();
        for (frame, name) in frames.iter_mut().zip(names) {
            frame.parts[1] = name;
        }
    }
}

/// Sends commands on the first connection, and compares what all connections get.
fn exchange(clients: &mut [Both], commands: &[Vec<&str>], context: &str) {
    for command in commands {
        clients[0].send(command);
    }
    for (number, client) in clients.iter_mut().enumerate() {
        let frames = received(client, if number == 0 { &commands[0] } else { &[] });
        let request = format_args!("{context}: {commands:?}, at client {number}");
        assert_none(difference(&frames, request).as_slice());
    }
}

#[test]
fn random_subscribers_receive_what_they_do_from_redis() {
    let servers = Servers::start();
    for seed in 0..20 {
        let mut clients = [2, 2, 3, 3].map(|protocol| servers.connect(protocol));
        let mut grammar = Grammar::new(seed);
        for step in 0..60 {
            grammar.random.shuffle(&mut clients);
            let form = grammar.choose(FORMS);
            let command = match words(form)[..] {
                // The commas of a script do not separate words.
                ["EVAL", script, count, channel] => [
                    ["EVAL", script, count].map(String::from).into(),
                    grammar.expand(channel),
                ]
                .concat(),
                _ => grammar.expand(form),
            };
            let command = command.iter().map(|word| &**word).collect();
            exchange(
                &mut clients,
                &[command],
                &format!("seed {seed}, step {step}"),
            );
        }
        for client in &mut clients {
            client.compare("RESET");
        }
    }
}

#[test]
fn transactions_subscribe_and_publish_as_in_redis() {
    let servers = Servers::start();
    for protocol in [2, 3] {
        let mut clients = [protocol, 2, 3].map(|protocol| servers.connect(protocol));
        for (client, commands) in [
            (
                1,
                "SUBSCRIBE a; PSUBSCRIBE *; SSUBSCRIBE a; MULTI; RESET; SUBSCRIBE a",
            ),
            (2, "PSUBSCRIBE a*; SSUBSCRIBE a; SET k x; GET k"),
            (
                0,
                "MULTI; PUBLISH a 1; SPUBLISH a 2; PUBLISH a 3; PUBSUB NUMSUB a; EXEC",
            ),
            (
                0,
                "MULTI; PUBLISH a 1; DISCARD; MULTI; PUBLISH a 2; NONE; EXEC",
            ),
            (0, "EVAL redis.call('publish','a',1)error('late') 0"),
            (0, "MULTI; SSUBSCRIBE a; SUNSUBSCRIBE a; UNSUBSCRIBE; EXEC"),
            (
                0,
                "MULTI; SUBSCRIBE b; PSUBSCRIBE c; GET k; PING; EXEC; GET k; RESET",
            ),
            (
                0,
                "PUBSUB CHANNELS a b; PUBSUB NUMPAT a; PUBSUB NONE; SUBSCRIBE; PUBLISH a",
            ),
        ] {
            clients.swap(0, client);
            let commands: Vec<_> = commands.split("; ").map(words).collect();
            exchange(&mut clients, &commands, &format!("RESP{protocol}"));
            clients.swap(0, client);
        }
        for client in &mut clients {
            client.compare("RESET");
        }
    }
}
