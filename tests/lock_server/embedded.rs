//! `tenure::server` in a program's own process, with clients over the network. Real time.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tenure::server::{
    ErrorKind, GroupOptions, Server, ServerBuilder, ServerError, Storage, repair,
};
use tokio::runtime::{Builder, Runtime};

use super::group::SECRET as GROUP_SECRET;
use super::{Client, Nil, Number, eventually, is_error, own_address, text, wait_until};

const SECRET: &str = "hunter2";

fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime")
}

fn builder(storage: Storage) -> ServerBuilder {
    Server::builder(storage).listen(([127, 0, 0, 1], 0))
}

fn start(runtime: &Runtime, directory: &Path) -> Result<Server, ServerError> {
    runtime.block_on(builder(Storage::directory(directory)).start())
}

/// The founders of a group at these addresses.
pub(super) fn group_builders(directory: &Path, addresses: &[String; 3]) -> [ServerBuilder; 3] {
    [0, 1, 2].map(|node| {
        let options = GroupOptions::new("test", GROUP_SECRET).peers(addresses);
        let storage = Storage::group(directory.join(node.to_string()), options);
        let address: SocketAddr = addresses[node].parse().expect("an address");
        Server::builder(storage).listen(address)
    })
}

fn client(server: &Server) -> Client {
    Client::connect(server.local_addr())
}

fn is_closed(client: Client) -> bool {
    std::io::read_to_string(client.replies).is_ok_and(|rest| rest.is_empty())
}

#[test]
fn two_servers_in_one_process_share_nothing() {
    let runtime = runtime();
    let [one, other] = [(); 2].map(|()| {
        runtime
            .block_on(builder(Storage::in_memory()).start())
            .expect("it starts")
    });
    client(&one).assert_ok("SET lock a NX PX 60000");
    client(&other).assert_ok("SET lock b NX PX 60000");
    runtime.block_on(one.shutdown()).expect("it stops");
    client(&other).assert_reply("GET lock", "b");
}

#[test]
fn a_current_thread_runtime_serves_waiters_and_saves_locks() {
    let directory = tempfile::tempdir().expect("a directory");
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let server = start(&runtime, directory.path()).expect("it starts");
    let (mut a, mut b) = (client(&server), client(&server));
    let clients = runtime.spawn_blocking(move || {
        let first = a.token("TENURE.LOCK lock a PX 50");
        assert!(
            b.token("TENURE.LOCK lock b PX 60000 WAIT 30000") > first,
            "I2"
        );
    });
    let done = async { clients.await.expect("no panic") };
    runtime.block_on(server.run_until(done)).expect("saved");
    let server = start(&runtime, directory.path()).expect("it starts again");
    assert_eq!(server.recovery_wait(), Duration::ZERO);
}

#[test]
fn a_shutdown_frees_addresses_and_directory_for_a_restart() {
    let (runtime, directory) = (runtime(), tempfile::tempdir().expect("a directory"));
    let data = directory.path().join("data");
    let socket = directory.path().join("socket");
    let builder = builder(Storage::directory(&data))
        .unix_socket(&socket, None)
        .metrics(([127, 0, 0, 1], 0));
    let mut last = 0;
    for round in 0..5 {
        let server = runtime
            .block_on(builder.clone().start())
            .expect("it starts");
        assert_eq!(server.recovery_wait(), Duration::ZERO);
        let (mut holder, mut waiter) = (client(&server), client(&server));
        holder.assert_reply("EXISTS lock", Number((round > 0).into()));
        let token = holder.token("TENURE.LOCK lock mine PX 600000");
        assert!(round == 0 || token == last, "the token never changes");
        last = token;
        assert_eq!(
            start(&runtime, &data).expect_err("in use").kind(),
            ErrorKind::InUse
        );

        waiter.send("TENURE.LOCK lock other PX 1000 WAIT 600000");
        holder.wait_for_waiters(1);
        let metrics = server.metrics_addr().expect("they are served");
        let _idle = TcpStream::connect(metrics).expect("it listens");
        let reply = super::http_get(&metrics.to_string(), "/metrics");
        assert!(reply.contains("\ntenure_locks 1\n"), "{reply}");

        runtime.block_on(server.shutdown()).expect("saved");
        assert!(is_closed(holder) && is_closed(waiter) && !socket.exists());
    }
    wait_until(|| runtime.metrics().num_alive_tasks() == 0);
}

/// The client is still sending when the server closes the connection.
#[test]
fn a_pipelining_client_gets_the_reply_of_every_grant_at_a_shutdown() {
    let (runtime, directory) = (runtime(), tempfile::tempdir().expect("a directory"));
    let server = start(&runtime, directory.path()).expect("it starts");
    // A small window, so that most replies wait in the server's socket.
    let socket =
        socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    socket.set_recv_buffer_size(4096).expect("a size");
    socket
        .connect(&server.local_addr().into())
        .expect("it listens");
    let mut replies = TcpStream::from(socket);
    let mut requests = replies.try_clone().expect("a descriptor");
    let mut observer = client(&server);
    let acknowledged = std::thread::scope(|scope| {
        scope.spawn(move || {
            let batch = |at| {
                (0..1000)
                    .map(|number| format!("SET lock-{at}-{number} me PX 600000\r\n"))
                    .collect::<Vec<_>>()
                    .concat()
            };
            (0..u64::MAX).find(|&at| requests.write_all(batch(at).as_bytes()).is_err())
        });
        wait_until(|| observer.ask("EXISTS lock-5-0") == Number(1));
        let shutdown = runtime.spawn(server.shutdown());
        assert!(is_closed(observer));
        // Time for the server to close the other connection too.
        std::thread::sleep(Duration::from_millis(500));
        let mut received = vec![];
        let read = replies.read_to_end(&mut received);
        let _ = replies.shutdown(std::net::Shutdown::Both);
        read.expect("no reset");
        runtime
            .block_on(shutdown)
            .expect("no panic")
            .expect("saved");
        received.len() / "+OK\r\n".len()
    });
    let server = start(&runtime, directory.path()).expect("it starts again");
    client(&server).assert_reply(
        "DBSIZE",
        Number(i64::try_from(acknowledged).expect("in range")),
    );
}

#[test]
fn dropping_the_handle_shuts_down_gracefully() {
    let (runtime, directory) = (runtime(), tempfile::tempdir().expect("a directory"));
    let server = start(&runtime, directory.path()).expect("it starts");
    let mut holder = client(&server);
    holder.assert_ok("SET lock mine NX PX 600000");
    drop(server);
    assert!(is_closed(holder));
    wait_until(|| runtime.metrics().num_alive_tasks() == 0);
    let server = start(&runtime, directory.path()).expect("it starts again");
    assert_eq!(server.recovery_wait(), Duration::ZERO);
    client(&server).assert_reply("GET lock", "mine");
}

#[test]
fn a_cancelled_start_is_no_crash() {
    let (runtime, directory) = (runtime(), tempfile::tempdir().expect("a directory"));
    let server = start(&runtime, directory.path()).expect("it starts");
    client(&server).assert_ok("SET lock mine NX PX 600000");
    runtime.block_on(server.shutdown()).expect("saved");
    {
        let _runtime = runtime.enter();
        let started = pin!(builder(Storage::directory(directory.path())).start());
        let _ = started.poll(&mut Context::from_waker(Waker::noop()));
    }
    wait_until(|| runtime.metrics().num_alive_tasks() == 0);
    let server = start(&runtime, directory.path()).expect("it starts again");
    client(&server).assert_reply("GET lock", "mine");
}

#[test]
fn a_runtime_that_ends_first_costs_no_lock() {
    let (first, directory) = (runtime(), tempfile::tempdir().expect("a directory"));
    let server = start(&first, directory.path()).expect("it starts");
    client(&server).assert_ok("SET lock mine NX PX 600000");
    drop(first);
    let second = runtime();
    let error = second.block_on(server.shutdown()).expect_err("too late");
    assert_eq!(error.kind(), ErrorKind::Runtime);
    let server = start(&second, directory.path()).expect("it recovers");
    assert_eq!(server.recovery_wait(), Duration::ZERO);
    assert_eq!(client(&server).ask("SET lock other NX PX 1000"), Nil, "I1");
}

/// Raft has a thread of its own, which must have left the directory when the runtime has ended.
#[test]
fn a_group_whose_runtime_ends_first_restarts_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let addresses = [own_address(), own_address(), own_address()];
    for expected in [text("OK"), Nil, Nil] {
        let runtime = runtime();
        let nodes = group_builders(directory.path(), &addresses).map(|builder| {
            runtime
                .block_on(builder.start())
                .expect("the directory is free")
        });
        let reply = eventually(|| {
            Some(client(&nodes[0]).ask("SET lock mine NX PX 600000"))
                .filter(|reply| !is_error(reply, "CLUSTERDOWN"))
        });
        assert_eq!(reply, expected, "I1");
        drop(runtime);
    }
}

#[test]
fn a_damaged_directory_is_refused_until_it_is_repaired() {
    let (runtime, directory) = (runtime(), tempfile::tempdir().expect("a directory"));
    let path = directory.path();
    let server = start(&runtime, path).expect("it starts");
    let before = client(&server).token("TENURE.LOCK lock mine PX 1");
    let refusal = |why| repair(path, Duration::ZERO, None).expect_err(why).kind();
    assert_eq!(refusal("it runs"), ErrorKind::InUse);
    runtime.block_on(server.shutdown()).expect("saved");

    fs::remove_dir_all(path.join("log")).expect("removed");
    let error = start(&runtime, path).expect_err("tokens would restart");
    assert_eq!(error.kind(), ErrorKind::Damaged);
    assert!(error.to_string().contains("--repair"), "{error}");
    assert_eq!(refusal("no bound"), ErrorKind::Damaged);
    let report = repair(path, Duration::ZERO, Some(before.cast_unsigned())).expect("repaired");
    assert!(report.contains("entries.db is missing"), "{report}");
    let server = start(&runtime, path).expect("it starts");
    assert!(
        client(&server).token("TENURE.LOCK lock next PX 1 WAIT 30000") > before,
        "I2"
    );
}

#[test]
fn credentials_are_required_and_never_shown() {
    let runtime = runtime();
    let builder = builder(Storage::in_memory())
        .password(SECRET)
        .users([("ann", "old"), ("ann", "new")]);
    assert!(!format!("{builder:?}").contains(SECRET));
    let server = runtime.block_on(builder.start()).expect("it starts");
    client(&server).assert_error("GET lock", "NOAUTH");
    for (credentials, is_accepted) in [
        (SECRET, true),
        ("ann old", true),
        ("ann new", true),
        ("hunter", false),
        ("hunter22", false),
        ("ann hunter2", false),
        ("old", false),
    ] {
        let reply = client(&server).ask(&format!("AUTH {credentials}"));
        assert_eq!(reply == text("OK"), is_accepted, "{credentials}");
    }
}

#[test]
fn a_bad_option_is_a_typed_error_that_says_what_to_do() {
    use ErrorKind::{InvalidOption, Listen, Tls};

    let (runtime, directory) = (runtime(), tempfile::tempdir().expect("a directory"));
    let data = directory.path().join("data");
    let good = || builder(Storage::directory(&data));
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("it is bound");
    let missing = directory.path().join("missing/file");
    let refuses = |builder: ServerBuilder, kind, option, advice| {
        let error = runtime.block_on(builder.start()).expect_err(option);
        assert_eq!(
            (error.kind(), error.option()),
            (kind, Some(option)),
            "{error}"
        );
        let shown = format!("{error} {error:?}");
        assert!(shown.contains(advice) && !shown.contains(SECRET), "{shown}");
        assert!(!data.exists(), "{option}");
    };
    let invalid = |builder, option, advice| refuses(builder, InvalidOption, option, advice);
    invalid(good().password(""), "password", "give one");
    invalid(good().password("hunter2\nhunter2"), "password", "remove it");
    invalid(good().password("${PASSWORD}"), "password", "placeholder");
    invalid(good().users([("", ""); 0]), "user", "add one");
    let second_is_empty = good().users([("ann", "a"), (SECRET, "")]);
    invalid(second_is_empty, "user", "user 2 of 2");
    let default_twice = good().users([("default", "a")]).password(SECRET);
    invalid(default_twice, "user", "keep one");
    invalid(good().max_clients(0), "max-clients", "raise it");
    #[cfg(unix)]
    invalid(good().unix_socket("", None), "unix-socket", "name a file");
    invalid(good().max_argument(0), "max-argument", "raise it");
    let decimal_mode = good().unix_socket(&missing, Some(660));
    invalid(decimal_mode, "unix-socket-mode", "octal");
    invalid(builder(Storage::directory("")), "data", "empty");
    for path in ["~/locks", "$DATA/locks"] {
        invalid(builder(Storage::directory(path)), "data", "plain path");
    }
    refuses(good().listen(address), Listen, "listen", "can't listen");
    refuses(good().metrics(address), Listen, "metrics", "can't listen");
    refuses(
        good().unix_socket(&missing, None),
        Listen,
        "unix-socket",
        "missing/file",
    );
    refuses(
        good().tls(&missing, &missing),
        Tls,
        "tls-cert",
        "missing/file",
    );

    #[cfg(feature = "cluster")]
    {
        use tenure::server::ClusterOptions;

        let store = format!("postgres://ann:{SECRET}@{address}/locks");
        let cluster = || ClusterOptions::new("name", &store);
        assert!(!format!("{:?}", Storage::cluster(cluster())).contains(SECRET));
        for (cluster, option, advice) in [
            (ClusterOptions::new("name ", &store), "cluster", "remove it"),
            (
                ClusterOptions::new("name", format!("etcd://ann:{SECRET}@{address}")),
                "store",
                "not supported",
            ),
            (
                cluster().announce("0.0.0.0:1"),
                "announce",
                "write the host",
            ),
            (cluster().shards(0), "shards", "from 1 to"),
            (cluster().term(Duration::from_secs(1)), "term", "from 2 to"),
        ] {
            invalid(builder(Storage::cluster(cluster)), option, advice);
        }
    }
}

#[test]
fn the_largest_limits_mean_no_limit() {
    let (runtime, directory) = (runtime(), tempfile::tempdir().expect("a directory"));
    let builder = builder(Storage::directory(directory.path()))
        .idle_timeout(Duration::MAX)
        .max_argument(usize::MAX)
        .max_waiting(usize::MAX);
    let server = runtime.block_on(builder.start()).expect("it starts");
    client(&server).assert_ok("SET lock mine");
    runtime.block_on(server.shutdown()).expect("saved");
}

#[test]
fn a_start_outside_of_a_runtime_is_an_error() {
    let started = pin!(builder(Storage::in_memory()).start());
    let Poll::Ready(Err(error)) = started.poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("it has not failed");
    };
    assert_eq!(error.kind(), ErrorKind::Runtime);
}

#[cfg(feature = "cluster")]
#[test]
fn a_node_hands_its_locks_to_another_one_in_the_same_process() {
    use super::cluster::ask;
    use tenure_test_support::servers::{Etcd, unique};

    let (runtime, etcd) = (runtime(), Etcd::shared());
    let cluster =
        tenure::server::ClusterOptions::new(unique("embedded"), etcd.endpoint()).shards(2);
    cluster.clone().found().expect("it is new");
    let start = || {
        runtime
            .block_on(builder(Storage::cluster(cluster.clone())).start())
            .expect("it joins")
    };
    let first = start();
    let granted = ask(&mut client(&first), "SET lock mine NX PX 600000");
    assert_eq!(granted, text("OK"));
    let second = start();
    runtime.block_on(first.shutdown()).expect("it leaves");
    assert_eq!(ask(&mut client(&second), "GET lock"), text("mine"));
    runtime.block_on(second.shutdown()).expect("it leaves");
}

#[test]
fn a_check_needs_no_runtime_and_leaves_a_running_server_alone() {
    let (runtime, directory) = (runtime(), tempfile::tempdir().expect("a directory"));
    let server = start(&runtime, directory.path()).expect("it starts");
    let same = builder(Storage::directory(directory.path())).listen(server.local_addr());
    same.check().expect("it is valid");
    let error = same.tls("missing", "missing").check().expect_err("no file");
    assert_eq!(
        (error.kind(), error.option()),
        (ErrorKind::Tls, Some("tls-cert"))
    );
    client(&server).assert_ok("SET lock a");
}
