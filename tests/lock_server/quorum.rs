//! Locks on a majority of real servers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use rustix::process::Signal;
use tenure::recipes::{Quorum, QuorumError, Server as Node};
use tokio::runtime::{Builder, Runtime};

use super::{Nil, Server, wait_until};

const TTL: Duration = Duration::from_secs(20);

#[test]
fn three_servers_agree_on_a_token_and_one_may_be_lost() {
    let directory = tempfile::tempdir().expect("a directory");
    // Two of them have been started before, and are a block of tokens ahead.
    let start = |number: usize| {
        let data = directory.path().join(number.to_string());
        if number > 0 {
            let server = Server::start(&data, &[]);
            server.client().assert_ok("SET other x PX 1");
            server.end();
        }
        Server::start(&data, &[])
    };
    let mut servers: Vec<Server> = (0..3).map(start).collect();

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let config = ConnectionManagerConfig::new()
            .set_response_timeout(Some(Duration::from_secs(2)))
            .set_number_of_retries(0);
        let connect = |server: &Server| {
            let client = redis::Client::open(format!("redis://{}", server.address));
            let client = client.expect("an address");
            let connection = ConnectionManager::new_lazy_with_config(client, config.clone());
            Node::new(connection.expect("it connects later"))
        };
        let quorum = Quorum::new(servers.iter().map(connect));
        let mut last = None;
        for _ in 0..20 {
            let lock = quorum.acquire("a", TTL, tokio::time::sleep).await;
            let lock = lock.expect("all are up");
            assert!(Some(lock.token()) > last, "I2");
            last = Some(lock.token());
            lock.release().await;
        }

        let mut lock = quorum.try_acquire("a", TTL).await.expect("free");
        let held = quorum.try_acquire("a", TTL).await;
        assert!(matches!(held, Err(QuorumError::Held { .. })));
        lock.renew().await.expect("all are up, and take part now");
        servers.remove(0).kill();
        lock.renew().await.expect("two are left");
        servers.remove(0).kill();
        let failed = lock.renew().await;
        assert!(matches!(failed, Err(QuorumError::Unavailable { .. })));
    });
}

/// Longer than any test.
const LONG: Duration = Duration::from_secs(600);

/// Three servers, on sockets that keep their names over a restart, and the runtime of their
/// clients.
struct Three {
    servers: Vec<Server>,
    runtime: Runtime,
    directory: tempfile::TempDir,
}

fn socket(directory: &Path, number: usize) -> PathBuf {
    directory.join(format!("{number}.socket"))
}

fn start(directory: &Path, number: usize, options: &[&str]) -> Server {
    let socket = socket(directory, number);
    let listen = ["--unix-socket", socket.to_str().expect("text")];
    let server = Server::start(
        &directory.join(number.to_string()),
        &[&listen, options].concat(),
    );
    wait_until(|| std::os::unix::net::UnixStream::connect(&socket).is_ok());
    server
}

fn quorum_at(urls: [String; 3], runtime: &Runtime) -> Quorum<Node<ConnectionManager>> {
    let config = ConnectionManagerConfig::new()
        .set_connection_timeout(Some(TTL))
        .set_response_timeout(Some(TTL))
        .set_number_of_retries(0);
    let connections = urls.map(|url| {
        let _inside = runtime.enter();
        let client = redis::Client::open(url).expect("an address");
        ConnectionManager::new_lazy_with_config(client, config.clone()).expect("it connects later")
    });
    Quorum::new(connections.map(Node::new))
}

impl Three {
    fn start(options: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        Self {
            servers: (0..3)
                .map(|number| start(directory.path(), number, options))
                .collect(),
            runtime: Runtime::new().expect("a runtime"),
            directory,
        }
    }

    fn quorum(&self) -> Quorum<Node<ConnectionManager>> {
        let url = |number| format!("unix://{}", socket(self.directory.path(), number).display());
        quorum_at([0, 1, 2].map(url), &self.runtime)
    }

    fn urls(&self, numbers: [usize; 3]) -> [String; 3] {
        numbers.map(|number| format!("redis://{}", self.servers[number].address))
    }

    fn restart(&mut self, number: usize, stop: impl FnOnce(Server)) {
        stop(self.servers.remove(number));
        self.servers
            .insert(number, start(self.directory.path(), number, &[]));
    }

    fn signal(&self, number: usize, signal: Signal) {
        self.servers[number].signal(signal);
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }
}

#[test]
fn a_server_may_die_or_restart_before_the_first_renewal() {
    let faults: [fn(&mut Three); 4] = [
        |three| three.servers.remove(0).kill(),
        |three| three.signal(0, Signal::STOP),
        |three| three.restart(0, Server::kill),
        |three| (0..3).for_each(|number| three.restart(number, Server::end)),
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut three = Three::start(&[]);
        let quorum = three.quorum();
        three.signal(2, Signal::STOP);
        let mut lock = three
            .run(quorum.try_acquire("a", LONG))
            .expect("two answer");
        three.signal(2, Signal::CONT);
        fault(&mut three);
        for _ in 0..2 {
            assert_eq!(three.run(lock.renew()), Ok(()), "fault {number}");
        }
        let held = three.run(quorum.try_acquire("a", LONG)).map(drop);
        assert_eq!(held, Err(QuorumError::Held { majority: 2 }), "I1");
    }
}

#[test]
fn a_server_that_was_down_at_the_start_takes_part_when_it_is_back() {
    let mut three = Three::start(&[]);
    let (quorum, runtime) = (three.quorum(), three.runtime.handle().clone());
    let mut lock = None;
    three.restart(2, |server| {
        server.end();
        lock = runtime.block_on(quorum.try_acquire("a", LONG)).ok();
    });
    let mut lock = lock.expect("two were up");
    three.servers.remove(0).kill();
    assert_eq!(three.run(lock.renew()), Ok(()));
    let token = lock.token();
    three.run(lock.release());
    let next = three.run(quorum.try_acquire("a", LONG)).expect("free");
    assert!(next.token() > token, "I2");
}

/// I4.
#[test]
fn a_dead_server_does_not_hide_that_another_client_has_had_the_lock() {
    let mut three = Three::start(&[]);
    let quorum = three.quorum();
    let mut lock = three.run(quorum.try_acquire("a", LONG)).expect("free");
    three.run(lock.renew()).expect("all take part now");
    for server in &three.servers[..2] {
        server.client().ask("DEL a");
    }
    let other = three.run(quorum.try_acquire("a", LONG)).expect("deleted");
    three.run(other.release());
    three.servers.remove(0).kill();
    assert!(three.run(lock.renew()).is_err());
}

#[test]
fn connections_that_were_closed_as_idle_are_replaced() {
    let three = Three::start(&["--idle-timeout", "2s"]);
    let quorum = quorum_at(three.urls([0, 1, 2]), &three.runtime);
    let idle = || {
        for server in &three.servers {
            wait_until(|| server.client().field("INFO", "connected_clients") == "1");
        }
    };
    let lock = three.run(quorum.try_acquire("other", LONG)).expect("free");
    three.run(lock.release());
    idle();
    let lock = three.run(quorum.try_acquire("a", LONG)).expect("free");
    idle();
    three.run(lock.release());
    let is_free = |server: &&Server| server.client().ask("GET a") == Nil;
    assert!(three.servers.iter().filter(is_free).count() >= 2);
}

#[test]
fn a_thread_outside_tokio_can_wait_for_servers() {
    let three = Three::start(&[]);
    let idle = Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    for (name, runtime) in [("a", &three.runtime), ("b", &idle)] {
        let quorum = quorum_at(three.urls([0, 1, 2]), runtime);
        let mut lock = quorum.try_acquire(name, LONG).wait().expect("free");
        assert_eq!(lock.renew().wait(), Ok(()));
        lock.release().wait();
    }
}

#[test]
fn a_server_that_is_named_three_times_is_no_majority() {
    let three = Three::start(&[]);
    let quorum = quorum_at(three.urls([0, 0, 0]), &three.runtime);
    let refused = three
        .run(quorum.try_acquire("a", LONG))
        .expect_err("one vote");
    assert!(refused.to_string().contains("twice"), "{refused}");
}
