//! `reservation::Etcd` against a real etcd, which each test starts itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use etcd_client::{Client, GetOptions};
use tenure::reservation::conformance::{self, Failure, Options};
use tenure::reservation::{Block, ConnectError, Etcd, EtcdOptions, Reservation, ReservationError};
use tenure_test_support::servers::{self, Control};
use tokio::runtime::Runtime;

use crate::authority::{
    self, Backend, SLACK, TERM, TIMEOUT, assert_corrupt, assert_unavailable, backend_error, tokens,
    winner,
};

/// One shard on a server.
struct Shard {
    server: Arc<servers::Etcd>,
    name: String,
}

impl Shard {
    fn of(server: Arc<servers::Etcd>) -> Self {
        let name = servers::unique("shard");
        Self { server, name }
    }

    fn options(&self) -> EtcdOptions {
        Etcd::options([self.server.endpoint()], &self.name)
            .term(TERM)
            .timeout(TIMEOUT)
    }

    /// The full name of the shard's key with that suffix.
    fn key(&self, end: &str) -> String {
        format!("tenure/{}/{end}", self.name)
    }
}

/// A shard on the shared server, which no test kills or pauses.
fn shared() -> Shard {
    Shard::of(servers::Etcd::shared())
}

fn own() -> Shard {
    Shard::of(Arc::new(servers::Etcd::start()))
}

impl Backend for Shard {
    type Client = Etcd;

    fn open(&self, name: &str) -> Result<Etcd, ReservationError> {
        self.options().name(name).connect().map_err(backend_error)
    }

    fn open_through(&self, port: u16) -> Etcd {
        let options =
            Etcd::options([format!("http://127.0.0.1:{port}")], &self.name).timeout(TIMEOUT);
        options.term(Duration::from_secs(20)).connect().unwrap()
    }

    fn port(&self) -> u16 {
        let endpoint = self.server.endpoint();
        endpoint.rsplit(':').next().unwrap().parse().unwrap()
    }

    fn server(&self) -> &dyn Control {
        &*self.server
    }
}

/// A client that bypasses the backend.
struct RawClient {
    runtime: Runtime,
    client: Client,
}

fn connect(shard: &Shard) -> (Runtime, Client) {
    let runtime = Runtime::new().unwrap();
    let client = runtime.block_on(Client::connect([shard.server.endpoint()], None));
    (runtime, client.unwrap())
}

impl RawClient {
    fn get(&mut self, key: &str) -> Option<String> {
        let got = self.runtime.block_on(self.client.get(key, None)).unwrap();
        let value = got.kvs().first()?.value_str().unwrap();
        Some(value.to_owned())
    }

    fn put(&mut self, key: &str, value: &str) {
        let put = self.client.put(key, value, None);
        self.runtime.block_on(put).unwrap();
    }

    fn delete(&mut self, key: &str) {
        self.runtime
            .block_on(self.client.delete(key, None))
            .unwrap();
    }

    /// Revokes the etcd lease that the key is attached to.
    fn revoke(&mut self, key: &str) {
        self.runtime.block_on(async {
            let got = self.client.get(key, None).await.unwrap();
            let lease = got.kvs().first().unwrap().lease();
            assert_ne!(lease, 0, "{key} hangs on no lease");
            self.client.lease_revoke(lease).await.unwrap();
        });
    }
}

fn raw_client(shard: &Shard) -> RawClient {
    let (runtime, client) = connect(shard);
    RawClient { runtime, client }
}

authority::backend_tests!();

#[test]
fn all_that_every_reservation_promises_is_kept() -> Result<(), Failure> {
    let shard = shared();
    // etcd checks for expired leases twice a second.
    conformance::run(&Options::elected(TERM).slack(SLACK).rounds(8), || {
        shard.options().connect().map_err(backend_error)
    })
}

#[test]
fn a_waiting_candidate_sends_few_requests() {
    // A separate server, so that no other test raises its revision.
    authority::a_waiting_candidate_sends_few_requests(&own());
}

/// The lease of a candidate may end before it has put its key there, if it is paused meanwhile.
#[test]
fn a_lease_that_ends_before_its_use_is_replaced() {
    let shard = own();
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (runtime, mut client) = connect(&shard);
            runtime.block_on(async {
                while !over.load(Ordering::SeqCst) {
                    for lease in client.leases().await.unwrap().leases() {
                        // It may be gone by now.
                        let _ = client.lease_revoke(lease.id()).await;
                    }
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            });
        });
        let mut client = shard.open("candidate").unwrap();
        let lost: Vec<_> = (0..40)
            .filter_map(|_| client.campaign(Duration::ZERO).err())
            .collect();
        over.store(true, Ordering::SeqCst);
        assert_eq!(lost, [], "nobody else had the shard");
    });
}

#[test]
fn a_holder_that_has_lost_its_lease_or_its_key_gets_an_error() {
    let shard = shared();
    let mut raw_client = raw_client(&shard);
    let leader = shard.key("leader");
    for call in 0..2 {
        for remove in [RawClient::revoke, RawClient::delete] {
            let mut holder = winner(&shard, "holder");
            holder.reserve(tokens(1)).unwrap();
            remove(&mut raw_client, &leader);
            let mut next = winner(&shard, "next");
            next.reserve(tokens(1)).unwrap();
            let result = match call {
                0 => holder.keep_alive().map(drop),
                _ => holder.reserve(tokens(1)).map(drop),
            };
            assert_eq!(result, Err(ReservationError::Lost));
            // Neither does its resignation harm the next.
            holder.resign();
            next.reserve(tokens(1)).unwrap();
            next.resign();
        }
    }
}

#[test]
fn a_lease_that_ends_between_two_calls_is_reported_even_if_nobody_took_the_shard() {
    let shard = shared();
    let mut holder = winner(&shard, "holder");
    raw_client(&shard).revoke(&shard.key("leader"));
    assert_eq!(holder.reserve(tokens(1)), Err(ReservationError::Lost));
    assert_eq!(holder.keep_alive(), Err(ReservationError::Lost));
    holder.campaign(Duration::ZERO).unwrap();
    holder.reserve(tokens(1)).unwrap();
    holder.resign();
}

#[test]
fn a_mark_outlives_the_lease_under_which_it_was_set() {
    let shard = shared();
    let mut holder = winner(&shard, "holder");
    let last = holder.reserve(tokens(7)).unwrap().last();
    holder.resign();
    let mut raw_client = raw_client(&shard);
    assert_eq!(raw_client.get(&shard.key("leader")), None);
    assert_eq!(raw_client.get(&shard.key("mark")), Some(last.to_string()));
}

#[test]
fn a_mark_that_makes_no_sense_is_corrupt_and_left_as_it_is() {
    let shard = shared();
    let mut raw_client = raw_client(&shard);
    let mark = shard.key("mark");
    let mut holder = winner(&shard, "holder");
    let last = holder.reserve(tokens(100)).unwrap().last();
    for foreign in ["", "one", "-1", "+7", "007", "9223372036854775808"] {
        raw_client.put(&mark, foreign);
        assert_corrupt(&holder.reserve(tokens(1)));
        // A new client does not start from zero.
        let opened = shard.options().connect().map_err(backend_error);
        assert_corrupt(&opened);
        assert_eq!(raw_client.get(&mark).as_deref(), Some(foreign));
    }
    // It fell, or went away: a client that has seen it reports that.
    raw_client.put(&mark, "99");
    let answer = holder.reserve(tokens(1));
    assert_corrupt(&answer);
    let assert_mentions = |answer: Result<Block, ReservationError>, words: &str| {
        let text = answer.map(drop).unwrap_err().to_string();
        assert!(text.contains(words), "{text}");
    };
    assert_mentions(answer, &format!("is 99, and was {last}"));
    raw_client.delete(&mark);
    let answer = holder.reserve(tokens(1));
    assert_corrupt(&answer);
    assert_mentions(answer, &format!("is missing, and was {last}"));
    assert_eq!(raw_client.get(&mark), None);
    // The holder continues once the high-water mark is repaired by hand, above all tokens so far.
    raw_client.put(&mark, "200");
    assert!(holder.reserve(tokens(1)).unwrap().first() > last);
    holder.resign();
}

#[test]
fn the_reported_term_is_the_servers() {
    let shard = shared();
    let mut holder = shard
        .options()
        .term(Duration::from_secs(7))
        .connect()
        .unwrap();
    holder.campaign(Duration::ZERO).unwrap();
    for _ in 0..3 {
        assert_eq!(holder.keep_alive(), Ok(Some(Duration::from_secs(7))));
    }
    holder.resign();
}

#[test]
fn nothing_but_the_mark_stays_behind() {
    let shard = shared();
    let mut holder = winner(&shard, "holder");
    let mut contender = shard.open("contender").unwrap();
    contender.campaign(Duration::from_millis(50)).unwrap_err();
    holder.reserve(tokens(1)).unwrap();
    contender.resign();
    holder.resign();
    let (runtime, mut client) = connect(&shard);
    let all = client.get(
        format!("tenure/{}/", shard.name),
        Some(GetOptions::new().with_prefix()),
    );
    let keys = runtime.block_on(all).unwrap();
    let keys: Vec<_> = keys
        .kvs()
        .iter()
        .map(|pair| pair.key_str().unwrap())
        .collect();
    assert_eq!(keys, [shard.key("mark")]);
}

#[test]
fn another_server_is_asked_if_one_is_silent() {
    let shard = shared();
    // It accepts connections, and never replies.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = format!("http://{}", silent.local_addr().unwrap());
    // And no server listens there.
    let closed = "http://127.0.0.1:9".to_owned();
    let endpoints = [silent, closed, shard.server.endpoint()];
    let mut holder = Etcd::options(endpoints, &shard.name)
        .term(Duration::from_secs(20))
        .timeout(Duration::from_secs(4))
        .connect()
        .unwrap();
    // It stays with the one that answered.
    let began = Instant::now();
    holder.campaign(Duration::ZERO).unwrap();
    holder.keep_alive().unwrap();
    holder.reserve(tokens(1)).unwrap();
    let took = began.elapsed();
    assert!(took < Duration::from_secs(2), "{took:?}");
    holder.resign();
}

#[test]
fn options_that_cannot_work_are_refused_before_anything_is_asked() {
    let options = || Etcd::options(["http://127.0.0.1:9"], "shard");
    for term in [0, 1, 2500, 90_000_000] {
        let refused = options().term(Duration::from_millis(term)).connect();
        assert!(matches!(refused, Err(ConnectError::Term { .. })), "{term}");
    }
    let refused = options().timeout(Duration::from_secs(10)).connect();
    assert!(matches!(refused, Err(ConnectError::Timeout { .. })));
    let none: [&str; 0] = [];
    for refused in [
        options().name("").connect(),
        options().prefix("a\nb").connect(),
        Etcd::options(["http://127.0.0.1:9"], "").connect(),
        Etcd::options(none, "shard").connect(),
    ] {
        assert!(
            matches!(refused, Err(ConnectError::Name { .. })),
            "{refused:?}"
        );
    }
    let nobody = options().timeout(Duration::from_millis(200)).connect();
    assert_unavailable(nobody.map_err(backend_error));
}

#[test]
fn of_several_servers_those_that_answer_are_asked_for_their_version() {
    let shard = shared();
    let closed = "http://127.0.0.1:9".to_owned();
    let endpoints = [closed, shard.server.endpoint()];
    let opened = Etcd::options(endpoints, &shard.name).connect().unwrap();
    let alone = shard.options().connect().unwrap();
    assert_eq!(opened.check_servers(), alone.check_servers());
    let own = own();
    let opened = own.options().connect().unwrap();
    own.server.kill();
    assert_unavailable(opened.check_servers().map_err(backend_error));
}

/// A token of the kind `jwt` is good until any user, role or password is changed.
#[test]
fn a_change_of_users_is_no_end_of_the_authority() {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("key");
    std::fs::write(&key, "no secret").unwrap();
    let kind = format!("jwt,sign-method=HS256,priv-key={}", key.display());
    let server = servers::Etcd::start_with(&["--auth-token", &kind, "--bcrypt-cost", "4"]);
    let shard = Shard::of(Arc::new(server));
    let (runtime, mut client) = connect(&shard);
    runtime.block_on(async {
        client.user_add("root", "secret", None).await.unwrap();
        client.role_add("root").await.unwrap();
        client.user_grant_role("root", "root").await.unwrap();
        client.auth_enable().await.unwrap();
    });
    let user = || etcd_client::ConnectOptions::new().with_user("root", "secret");
    let root = Client::connect([shard.server.endpoint()], Some(user()));
    let mut root = runtime.block_on(root).unwrap();
    let mut holder = shard.options().connect_options(user()).connect().unwrap();
    holder.campaign(Duration::ZERO).unwrap();
    let before = holder.reserve(tokens(1)).unwrap();
    for (number, call) in ["reserve", "keep alive", "campaign"].iter().enumerate() {
        let name = format!("somebody {number}");
        runtime.block_on(root.user_add(name, "new", None)).unwrap();
        let answer = match number {
            0 => holder.reserve(tokens(1)).map(drop),
            1 => holder.keep_alive().map(drop),
            _ => holder.campaign(Duration::ZERO),
        };
        assert_eq!(answer, Ok(()), "{call}");
        // Its own token is old by now, too.
        root = runtime
            .block_on(Client::connect([shard.server.endpoint()], Some(user())))
            .unwrap();
    }
    assert!(holder.reserve(tokens(1)).unwrap().first() > before.last());
    holder.resign();
}

#[test]
fn it_prints_no_password() {
    let secret = etcd_client::ConnectOptions::new().with_user("user", "opensesame");
    let options = shared().options().connect_options(secret);
    assert!(!format!("{options:?}").contains("opensesame"));
}
