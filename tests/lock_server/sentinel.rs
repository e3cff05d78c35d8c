//! A group as the clients of Redis Sentinel see it, and the roles of its nodes. Real time.
//! `tests/lock_server_clients` has real clients.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{sleep, spawn};
use std::time::Duration;

use rustix::process::Signal;

use super::embedded::group_builders;
use super::group::{Group, LONG_LEADER_TIMEOUT};
use super::{
    Array, Client, Nil, Number, Reply, Server, Text, encoded, eventually, is_error, own_address,
    text, wait_until,
};

const ADDRESS: &str = "SENTINEL get-master-addr-by-name test";

type Fields = BTreeMap<String, String>;

fn items(reply: Reply) -> Vec<Reply> {
    match reply {
        Array(items) => items,
        other => panic!("{other:?}"),
    }
}

fn fields(reply: Reply) -> Fields {
    let pair = |pair: &[Reply]| match pair {
        [Text(name), Text(value)] => (name.clone(), value.clone()),
        other => panic!("{other:?}"),
    };
    items(reply).chunks(2).map(pair).collect()
}

fn host_and_port(group: &Group, node: usize) -> (&str, &str) {
    group.addresses[node].rsplit_once(':').expect("a port")
}

fn address(group: &Group, node: usize) -> Reply {
    let (host, port) = host_and_port(group, node);
    Array(vec![text(host), text(port)])
}

/// The address as events have it.
fn words(group: &Group, node: usize) -> String {
    group.addresses[node].replace(':', " ")
}

/// The replicas or sentinels that a node lists, by their numbers in the group.
fn listed(group: &Group, node: usize, kind: &str) -> BTreeMap<usize, Fields> {
    let numbered = |fields: Fields| {
        let address = format!("{}:{}", fields["ip"], fields["port"]);
        let number = group.addresses.iter().position(|known| *known == address);
        (number.expect("a member"), fields)
    };
    let list = items(group.ask(node, &format!("SENTINEL {kind} test")));
    list.into_iter().map(fields).map(numbered).collect()
}

/// The leader and the followers, once each node sees all as online.
fn settled(group: &Group) -> [usize; 3] {
    for node in 0..3 {
        eventually(|| {
            let reply = group.client(node).ask("SENTINEL CKQUORUM test");
            matches!(reply, Text(status) if status.starts_with("OK 3 usable")).then_some(())
        });
    }
    group.roles()
}

fn subscriber(group: &Group, node: usize, channel: &str) -> Client {
    let mut client = group.client(node);
    client.ask(&format!("SUBSCRIBE {channel}"));
    client
}

/// Skips other events: on a busy machine, nodes may count as down for a moment.
fn expect_event(subscriber: &mut Client, channel: &str, event: &str) {
    let expected = Array(vec![text("message"), text(channel), text(event)]);
    while subscriber.read() != expected {}
}

fn role_in_hello(client: &mut Client) -> Reply {
    let hello = items(client.ask("HELLO 2"));
    let role = hello.chunks(2).find(|pair| pair[0] == text("role"));
    role.expect("a role")[1].clone()
}

#[test]
fn each_node_names_the_leader_the_replicas_and_the_other_sentinels() {
    let group = Group::founded();
    let [leader, one, other] = settled(&group);
    let (host, port) = host_and_port(&group, leader);
    for node in 0..3 {
        let mut client = group.client(node);
        client.assert_reply(ADDRESS, address(&group, leader));
        let master = client.ask("SENTINEL MASTER test");
        client.assert_reply("SENTINEL MASTERS", Array(vec![master.clone()]));
        let master = fields(master);
        let names = ["name", "ip", "port", "flags", "quorum"];
        assert_eq!(
            names.map(|name| &*master[name]),
            ["test", host, port, "master", "2"]
        );
        assert_eq!(master["num-other-sentinels"], "2");
        assert_eq!(master["config-epoch"], group.status(node, "term"));

        let replicas = listed(&group, node, "REPLICAS");
        assert_eq!(replicas, listed(&group, node, "SLAVES"));
        assert!(replicas.keys().eq(&[one.min(other), one.max(other)]));
        let names = ["flags", "master-link-status", "master-host", "master-port"];
        for replica in replicas.values() {
            assert_eq!(
                names.map(|name| &*replica[name]),
                ["slave", "ok", host, port]
            );
        }
        let sentinels = listed(&group, node, "SENTINELS");
        assert!(
            sentinels
                .keys()
                .copied()
                .eq((0..3).filter(|peer| *peer != node))
        );
        for (peer, sentinel) in sentinels {
            assert_eq!(sentinel["flags"], "sentinel");
            group.assert_reply(peer, "SENTINEL MYID", text(&sentinel["runid"]));
        }
    }

    let mut stream = group.client(one).replies.into_inner();
    write!(
        stream,
        "HELLO 3\r\nSENTINEL MASTERS\r\n{ADDRESS}s\r\nQUIT\r\n"
    )
    .expect("it is connected");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).expect("text");
    assert!(replies.contains("*1\r\n%10\r\n$4\r\nname\r\n"), "{replies}");
    assert!(replies.ends_with("\r\n_\r\n+OK\r\n"), "{replies}");
}

#[test]
fn other_names_and_other_servers_are_refused() {
    let group = Group::founded();
    let mut client = group.client(group.roles()[1]);
    client.assert_reply("SENTINEL GET-MASTER-ADDR-BY-NAME TEST", Nil);
    for question in ["MASTER", "REPLICAS", "SENTINELS", "CKQUORUM", "FAILOVER"] {
        client.assert_error(&format!("SENTINEL {question} other"), "ERR No such master");
    }
    for word in ["GET-MASTER-ADDR-", "GET-MASTER-ADDR-BY-NAMES", ""] {
        client.assert_error(&format!("SENTINEL {word} test"), "ERR unknown subcommand");
    }
    assert!(items(client.ask("SENTINEL HELP")).contains(&text("SENTINEL MASTERS")));

    let server = Server::in_memory();
    for command in [ADDRESS, "SENTINEL MASTERS", "SENTINEL FAILOVER test"] {
        server.client().assert_error(command, "ERR unknown command");
    }
}

#[test]
fn only_a_leader_with_a_majority_says_that_it_is_the_master() {
    let mut group = Group::founded();
    let [leader, one, other] = settled(&group);
    let (mut master, mut replica) = (group.client(leader), group.client(one));
    let replication = |client: &mut Client| {
        ["role", "master_host", "master_port", "master_link_status"]
            .map(|name| client.field("INFO replication", name))
    };
    let (host, port) = host_and_port(&group, leader);
    replica.assert_ok("SET lock mine NX");
    assert_eq!(replication(&mut replica), ["slave", host, port, "up"]);
    let port = Number(port.parse().expect("a number"));
    assert_eq!(
        items(replica.ask("ROLE"))[..4],
        [text("slave"), text(host), port, text("connected")]
    );
    assert_eq!(role_in_hello(&mut replica), text("replica"));
    assert_eq!(replication(&mut master), ["master", "", "", ""]);
    assert_eq!(master.field("INFO", "connected_slaves"), "2");
    assert_eq!(role_in_hello(&mut master), text("master"));

    group.take(other).kill();
    wait_until(|| master.field("INFO", "connected_slaves") == "1");
    let (host, port) = host_and_port(&group, one);
    let line = master.field("INFO", "slave0");
    assert!(line.starts_with(&format!("ip={host},port={port},state=online")));
    let replicas = Array(vec![Array(vec![text(host), text(port), text("0")])]);
    assert_eq!(
        items(master.ask("ROLE")),
        [text("master"), Number(0), replicas]
    );

    let mut events = subscriber(&group, leader, "+sdown");
    group.take(one).kill();
    let event = format!("master test {}", words(&group, leader));
    expect_event(&mut events, "+sdown", &event);
    // From then on, it reports to no client that the other sentinels are down.
    for command in ["SENTINEL SENTINELS test", "SENTINEL MASTER test", ADDRESS] {
        master.assert_error(command, "CLUSTERDOWN");
    }
    wait_until(|| replication(&mut master) == ["slave", "?", "0", "down"]);
    assert_eq!(items(master.ask("ROLE"))[3], text("connect"));
    assert_eq!(role_in_hello(&mut master), text("replica"));
    master.assert_reply("SENTINEL MASTERS", Array(vec![]));
    master.assert_error("SENTINEL CKQUORUM test", "NOQUORUM");
}

#[test]
fn the_survivors_announce_a_new_leader_and_the_return_of_the_old_one() {
    let mut group = Group::founded();
    let [old, one, other] = settled(&group);
    let mut subscribers =
        [one, other].map(|node| subscriber(&group, node, "+switch-master +sdown -sdown"));
    group.take(old).kill();
    let new = group.leader();
    let (from, to) = (words(&group, old), words(&group, new));
    let replica = format!("slave {} {from} @ test {to}", group.addresses[old]);
    for (node, events) in [one, other].into_iter().zip(&mut subscribers) {
        expect_event(events, "+switch-master", &format!("test {from} {to}"));
        group.assert_reply(node, ADDRESS, address(&group, new));
        expect_event(events, "+sdown", &replica);
        for kind in ["REPLICAS", "SENTINELS"] {
            assert!(listed(&group, node, kind)[&old]["flags"].contains("s_down"));
        }
    }
    group.start(old, &[]);
    for events in &mut subscribers {
        expect_event(events, "-sdown", &replica);
    }
}

#[test]
fn a_leader_that_shuts_down_announces_its_successor() {
    let mut group = Group::founded();
    let [old, ..] = settled(&group);
    let mut events = subscriber(&group, old, "+switch-master");
    group.take(old).end();
    let (from, to) = (words(&group, old), words(&group, group.leader()));
    expect_event(&mut events, "+switch-master", &format!("test {from} {to}"));
}

#[test]
fn a_new_member_is_announced_by_its_host_name() {
    let mut group = Group::founded();
    let [leader, follower, _] = settled(&group);
    let mut events = subscriber(&group, follower, "+slave +sentinel");
    let port = own_address().rsplit_once(':').expect("a port").1.to_owned();
    group.addresses[3] = format!("127.0.0.1:{port}");
    group.start(3, &[]);
    group.addresses[3] = format!("localhost:{port}");
    let add = format!("TENURE.GROUP ADD localhost:{port}");
    wait_until(|| group.ask(leader, &add) == text("OK"));
    let rest = format!("localhost {port} @ test {}", words(&group, leader));
    let replica = format!("slave localhost:{port} {rest}");
    expect_event(&mut events, "+slave", &replica);
    let id = &listed(&group, follower, "SENTINELS")[&3]["runid"];
    expect_event(&mut events, "+sentinel", &format!("sentinel {id} {rest}"));
}

#[test]
fn a_failover_at_a_follower_moves_the_leadership_with_its_locks() {
    let group = Group::founded();
    let [old, follower, _] = settled(&group);
    let mut client = group.client(old);
    client.assert_ok("SET lock mine NX");
    group.assert_ok(follower, "SENTINEL FAILOVER test");
    let new = eventually(|| Some(group.leader()).filter(|leader| *leader != old));
    wait_until(|| client.ask(ADDRESS) == address(&group, new));
    assert_eq!(client.field("INFO", "role"), "slave");
    client.assert_reply("GET lock", "mine");
}

/// A client of the node that holds a lock, once pings have reported it to the other nodes.
fn holder_at(group: &Group, node: usize) -> Client {
    let mut holder = group.client(node);
    holder.assert_ok("SET lock mine NX");
    sleep(Duration::from_secs(2));
    holder
}

#[test]
fn the_master_stays_through_changes_of_the_leader_until_its_clients_have_gone() {
    let mut group = Group::new().found_with(LONG_LEADER_TIMEOUT);
    let [master, ..] = settled(&group);
    let mut holder = holder_at(&group, master);
    let second = group.depose(master, |_| {});
    let third = 3 - master - second;
    wait_until(|| group.ask(second, &group.command("TRANSFER", third)) == text("OK"));
    holder.assert_reply("GET lock", "mine");
    for node in 0..3 {
        group.assert_reply(node, ADDRESS, address(&group, master));
        let role = group.client(node).field("INFO", "role");
        assert_eq!(role == "master", node == master);
    }
    drop(holder);
    for node in 0..3 {
        wait_until(|| group.ask(node, ADDRESS) == address(&group, group.leader()));
    }
}

#[test]
fn a_master_that_has_to_yield_does_not_take_its_own_stall_for_a_pause_of_its_clients() {
    let group = Group::new().found_with(LONG_LEADER_TIMEOUT);
    let [master, follower, _] = settled(&group);
    let mut holder = group.client(master);
    let (stop, stopped) = mpsc::channel::<()>();
    let busy = spawn(move || {
        while stopped.try_recv() == Err(TryRecvError::Empty) {
            holder.assert_ok("SET lock mine PX 30000");
        }
    });
    // Pings report the client meanwhile.
    sleep(Duration::from_secs(2));
    group.assert_ok(follower, "SENTINEL FAILOVER test");
    wait_until(|| group.leader() != master);
    // After each stall, a ping and the client's next command race.
    for _ in 0..4 {
        group.server(master).signal(Signal::STOP);
        sleep(Duration::from_millis(1_500));
        group.server(master).signal(Signal::CONT);
        sleep(Duration::from_millis(500));
    }
    wait_until(|| group.ask(group.leader(), ADDRESS) == address(&group, master));
    drop(stop);
    busy.join().expect("it has got every reply");
}

#[test]
fn a_master_with_clients_is_replaced_if_it_hangs_or_is_killed() {
    // A killed one is not waited for.
    for (signal, timeout) in [(Signal::STOP, "3s"), (Signal::KILL, "10m")] {
        let mut group = Group::new().found_with(&["--leader-timeout", timeout]);
        let [master, one, other] = settled(&group);
        let _holder = holder_at(&group, master);
        let failed = group.take(master);
        failed.signal(signal);
        for node in [one, other] {
            wait_until(|| group.ask(node, ADDRESS) == address(&group, group.leader()));
        }
    }
}

#[test]
fn a_probe_for_wait_finds_none_however_it_arrives() {
    let server = Server::in_memory();
    let mut client = server.client();
    let (wait, waitaof) = (encoded("WAIT 0 0"), encoded("WAITAOF 0 0 0"));
    for cut in 0..=waitaof.len() {
        let (first, second) = waitaof.split_at(cut);
        let first = wait.clone() + first;
        client.write(&first).expect("it is connected");
        assert!(is_error(&client.read(), "ERR unknown command 'WAIT'"));
        client.write(second).expect("it is connected");
        assert!(is_error(&client.read(), "ERR unknown command 'WAITAOF'"));
    }
    let inline = client.pipeline(["wait 0 0"]);
    assert!(is_error(&inline[0], "ERR unknown command 'WAIT'"));

    client.assert_reply("WAIT 0 1", 0);
    client.assert_reply("WAIT 1 0", 0);
    client.pipeline(["MULTI", "WAIT 0 0"]);
    client.assert_reply("EXEC", Array(vec![0.into()]));
}

#[test]
fn a_library_that_names_itself_may_wait_for_no_replica() {
    let server = Server::in_memory();
    let mut client = server.client();
    client.assert_ok("CLIENT SETINFO LIB-NAME redis-py");
    client.assert_reply("WAIT 0 0", 0);
    client.assert_ok("CLIENT SETINFO LIB-NAME Redisson");
    let replies = client.pipeline(["WAIT 0 0"]);
    assert!(is_error(&replies[0], "ERR unknown command 'WAIT'"));
}

#[test]
fn sentinels_need_the_password_and_a_failover_needs_the_operator() {
    let directory = tempfile::tempdir().expect("a directory");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let addresses = [own_address(), own_address(), own_address()];
    let nodes = group_builders(directory.path(), &addresses).map(|builder| {
        let builder = builder
            .password("for-clients")
            .operator_password("for-operators");
        runtime.block_on(builder.start()).expect("it starts")
    });
    for node in &nodes {
        let mut client = Client::connect(node.local_addr());
        client.assert_error(ADDRESS, "NOAUTH");
        client.ask("AUTH for-clients");
        wait_until(|| matches!(client.ask(ADDRESS), Array(_)));
        client.assert_error("SENTINEL FAILOVER test", "NOPERM");
    }
    eventually(|| {
        let mut operators = nodes.iter().map(|node| Client::connect(node.local_addr()));
        operators.find_map(|mut operator| {
            operator.ask("AUTH operator for-operators");
            (operator.ask("SENTINEL FAILOVER test") == text("OK")).then_some(())
        })
    });
}
