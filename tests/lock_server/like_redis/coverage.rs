//! Every command of the server is compared, or has a reason why it is not.

use std::collections::BTreeSet;

use super::{Servers, blocking, cases, grammar, random, scripts, subscribers, words};

/// Redis 7.0 does not have these, or only as a sentinel. A name stands for its subcommands, too.
const NOT_IN_REDIS: &[&str] = &[
    "client|setinfo",
    "delex",
    "delifeq",
    "sentinel",
    "tenure.group",
    "tenure.lock",
    "tenure.locks",
    "tenure.renew",
    "tenure.token",
    "tenure.unlock",
];

/// The replies of these describe the server, its clock or its connections.
const OF_ONE_SERVER: &[&str] = &["client|id", "client|info", "command|count", "time"];

fn commands(servers: &Servers) -> BTreeSet<String> {
    let [_, list] = servers.connect(2).ask(&["COMMAND", "LIST"]);
    list.parts.into_iter().map(|name| name.body).collect()
}

fn is_among(names: &[&str], command: &str) -> bool {
    names.contains(&command)
        || command
            .split_once('|')
            .is_some_and(|parts| names.contains(&parts.0))
}

#[test]
fn every_command_is_compared_or_is_an_exception() {
    let others = [
        grammar::GENERIC,
        grammar::RARE,
        random::TRANSACTIONS,
        blocking::POPS,
        subscribers::FORMS,
        cases::OPTIONS,
        cases::CONNECTIONS,
        scripts::CACHE,
    ];
    let lists = grammar::FAMILIES
        .map(|family| family.1)
        .into_iter()
        .chain(others);
    let mut compared = BTreeSet::new();
    for command in lists.flatten().flat_map(|commands| commands.split("; ")) {
        let command = command.to_lowercase();
        let words = words(&command);
        compared.extend([words[0].to_owned(), words[..words.len().min(2)].join("|")]);
    }
    let commands = commands(&Servers::start());
    let exceptions = [NOT_IN_REDIS, OF_ONE_SERVER].concat();
    let left: Vec<_> = commands
        .iter()
        .filter(|name| !compared.contains(*name) && !is_among(&exceptions, name))
        .collect();
    assert!(left.is_empty(), "not compared: {left:?}");
    for exception in exceptions {
        assert!(commands.contains(exception), "{exception} is no command");
    }
}

/// Cluster clients route by the positions of the keys.
#[test]
fn every_command_has_the_arity_and_the_keys_that_it_has_in_redis() {
    let servers = Servers::start();
    let mut commands = commands(&servers);
    commands.retain(|name| !is_among(NOT_IN_REDIS, name));
    let requests: Vec<_> = commands
        .iter()
        .map(|name| format!("COMMAND INFO {name}"))
        .collect();
    servers.connect(2).compare(&requests.join("; "));
}
