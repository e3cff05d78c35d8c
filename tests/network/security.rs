//! The peers that a listener lets in.

use std::net::TcpListener;
use std::time::Duration;

use tenure::node::cluster::{Cluster, ClusterError, Memory};
use tenure::node::network::{Network, NetworkError, Security};
use tenure::node::{Node, Routing};
use tenure_test_support::observed::assert_says;
use tenure_test_support::secured::{Certificates, closed};

use crate::proxy::Proxy;
use crate::{ANY_PORT, LONG, NO_PEERS, SECRET, assert_works, connect, node, plain, server};

const OTHER_SECRET: &str = "fedcba9876543210";
const RANDOM_SECRET: &str = "5c1e0b97d4a3f8626e19";

fn with_secrets(secrets: &[&str]) -> Network {
    Network::new(Security::secrets(secrets).unwrap())
}

/// Trusts the authority of `trusted`, and shows that certificate of `own`.
fn with_tls(trusted: &Certificates, own: &Certificates, name: &str) -> Network {
    let [certificate, key] = ["pem", "key"].map(|end| own.read(&format!("{name}.{end}")));
    Network::new(Security::tls(trusted.read("ca.pem"), certificate, key).unwrap())
}

/// With a timeout that no test outlasts, so the refusal has to come by itself.
fn refusal(network: &Network, address: &str) -> NetworkError {
    let network = network.clone().connect_timeout(LONG);
    network.discover([address]).wait().unwrap_err()
}

#[test]
fn a_client_is_let_in_only_with_the_security_of_the_listener() {
    let (ours, theirs) = (Certificates::new(), Certificates::new());
    let kinds = [
        plain(),
        with_secrets(&[SECRET]),
        with_secrets(&[OTHER_SECRET]),
        with_tls(&ours, &ours, "server"),
        with_tls(&theirs, &theirs, "server"),
    ];
    for (own, network) in kinds.iter().enumerate() {
        let (_server, listener) = server(network);
        for (_, other) in kinds.iter().enumerate().filter(|(index, _)| *index != own) {
            let error = refusal(other, listener.address());
            let is_refused = matches!(error, NetworkError::Refused { .. });
            assert!(is_refused, "{other:?} at {network:?}: {error}");
        }
        assert_works(&connect(network, listener.address()));
    }
}

#[test]
fn a_listener_checks_a_client_that_trusts_it() {
    let (ours, theirs) = (Certificates::new(), Certificates::new());
    for (listening, stranger) in [
        (
            with_secrets(&[SECRET]),
            with_secrets(&[OTHER_SECRET, SECRET]),
        ),
        (
            with_tls(&ours, &ours, "server"),
            with_tls(&ours, &theirs, "client"),
        ),
    ] {
        let (_server, listener) = server(&listening);
        let error = refusal(&stranger, listener.address());
        assert!(matches!(error, NetworkError::Refused { .. }), "{error}");
    }
}

#[test]
fn a_client_checks_a_listener_that_trusts_it() {
    let ours = Certificates::new();
    let (_server, impostor) = server(&with_secrets(&[OTHER_SECRET, SECRET]));
    let error = refusal(&with_secrets(&[SECRET]), impostor.address());
    assert!(matches!(error, NetworkError::Refused { .. }), "{error}");

    let (_server, listener) = server(&with_tls(&ours, &ours, "server"));
    let unnamed = listener.address().replace("127.0.0.1", "localhost");
    let error = refusal(&with_tls(&ours, &ours, "client"), &unnamed);
    assert_says(&error.to_string(), &["not valid for name"]);
    assert_works(&connect(
        &with_tls(&ours, &ours, "client"),
        listener.address(),
    ));
}

#[test]
fn each_step_of_a_change_of_the_secret_works_with_the_next() {
    let from_a_file = format!("{SECRET}\r\n");
    let steps: [&[&str]; 4] = [
        &[&from_a_file],
        &[SECRET, OTHER_SECRET],
        &[OTHER_SECRET, SECRET],
        &[OTHER_SECRET],
    ];
    for pair in steps.map(with_secrets).windows(2) {
        for (one, other) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
            let (_server, listener) = server(one);
            assert_works(&connect(other, listener.address()));
        }
    }
}

#[test]
fn a_secret_hides_itself_and_the_keys_on_the_wire() {
    let has = |bytes: &[u8], text: &str| bytes.windows(text.len()).any(|at| at == text.as_bytes());
    for (network, is_readable) in [(plain(), true), (with_secrets(&[SECRET]), false)] {
        let (_server, listener) = server(&network);
        let proxy = Proxy::to(listener.local_address());
        let bytes = proxy.record(|| assert_works(&connect(&network, &proxy.address)));
        assert_eq!(has(&bytes, "probe"), is_readable);
        assert!(!has(&bytes, SECRET));
        assert!(!format!("{network:?}").contains(SECRET));
    }
}

#[test]
fn a_listener_beyond_loopback_needs_security_or_to_be_asked_for_by_name() {
    let server = node().build().unwrap();
    let all = "0.0.0.0:0";
    for (network, address) in [
        (plain(), all),
        (plain().bind(all.parse().unwrap()), ANY_PORT),
    ] {
        let error = network.listen(&server, address, NO_PEERS).unwrap_err();
        assert!(matches!(error, NetworkError::Exposed { .. }), "{error}");
        assert_says(&error.to_string(), &["Security::secret", "open_to_anyone"]);
        let member = Cluster::builder(node(), Memory::new(), address).listen(&network);
        let error = member.join().wait().unwrap_err();
        let is_exposed = matches!(error, ClusterError::Network(NetworkError::Exposed { .. }));
        assert!(is_exposed, "{error}");
    }
    // The node has no shard, and each listener is closed at once.
    for network in [
        Network::new(Security::open_to_anyone()),
        with_secrets(&[RANDOM_SECRET]),
    ] {
        let listener = network.listen(&server, all, NO_PEERS).unwrap();
        assert!(listener.local_address().ip().is_unspecified());
    }
}

#[test]
fn a_secret_that_anyone_can_guess_is_refused_beyond_loopback() {
    let server = node().build().unwrap();
    for secret in [
        "${NETWORK_SECRET}",
        "0000000000000000\n",
        "\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
        "16 random bytes, or more",
    ] {
        let network = with_secrets(&[RANDOM_SECRET, secret]);
        let on_all = network.clone().bind("0.0.0.0:0".parse().unwrap());
        let error = on_all.listen(&server, ANY_PORT, NO_PEERS);
        assert_says(&error.unwrap_err().to_string(), &["guess", "openssl rand"]);
        drop(network.listen(&server, ANY_PORT, NO_PEERS).unwrap());
    }
}

#[test]
fn a_secret_is_the_same_however_its_file_was_saved() {
    let (_server, listener) = server(&with_secrets(&[SECRET]));
    for saved in [format!("\u{feff}{SECRET}\r\n"), format!("{SECRET} \u{a0}")] {
        let discovered = with_secrets(&[&saved]).discover([listener.address()]);
        discovered.wait().unwrap();
    }
}

#[test]
fn random_bytes_are_a_secret_with_white_space_at_their_ends() {
    let bytes = *b" \x9f\x03\xc1\x77\xe0\x15\xb2\x48\xfa\x6d\x81\x2c\xd9\x5e\n";
    Security::secret(bytes).unwrap();
    let longer = [&bytes[..], b"\x01\x02 "].concat();
    let (_server, listener) = server(&Network::new(Security::secret(&longer).unwrap()));
    let cut = Network::new(Security::secret(longer.trim_ascii()).unwrap());
    let error = refusal(&cut, listener.address());
    assert!(matches!(error, NetworkError::Refused { .. }), "{error}");
}

#[test]
fn a_member_with_another_secret_gets_no_shard() {
    let store = Memory::new();
    let member = |secret| {
        let member = Cluster::builder(node(), store.connect(), ANY_PORT);
        member.listen(&with_secrets(&[secret])).join().wait()
    };
    let first = member(SECRET).unwrap();
    let error = member(OTHER_SECRET).unwrap_err();
    assert_says(&error.to_string(), &["another secret"]);
    first.served().wait().unwrap();
    assert_eq!(first.routes().members().len(), 1);
    member(SECRET).unwrap();
}

#[test]
fn a_member_does_not_publish_an_address_that_nobody_can_call() {
    let member = Cluster::builder(node(), Memory::new(), "0.0.0.0:0");
    let joined = member.listen(&with_secrets(&[RANDOM_SECRET])).join().wait();
    assert_says(&joined.unwrap_err().to_string(), &["Network::bind"]);
}

#[test]
fn a_client_of_another_cluster_is_told_so() {
    let (_server, listener) = server(&plain());
    let other = Node::builder("shop", Routing::Ranges);
    let connecting = plain()
        .connect_timeout(LONG)
        .connect(other, [listener.address()]);
    let error = connecting.wait().unwrap_err();
    assert!(matches!(&error, NetworkError::OtherCluster { name, .. } if name == "bank"));
}

#[test]
fn bad_secrets_certificates_options_and_addresses_say_what_to_do() {
    let says = |error: NetworkError, part| assert_says(&error.to_string(), &[part]);
    for short in ["", "password", "password                \n"] {
        says(Security::secret(short).unwrap_err(), "16 bytes");
    }
    says(Security::secrets(NO_PEERS).unwrap_err(), "16 bytes");
    let ours = Certificates::new();
    let [ca, chain, key] = ["ca.pem", "server.pem", "server.key"].map(|name| ours.read(name));
    says(
        Security::tls("ca.pem", &chain, &key).unwrap_err(),
        "not its path",
    );
    says(
        Security::tls(&ca, &key, &key).unwrap_err(),
        "no certificate",
    );
    says(
        Security::tls(&ca, &chain, &chain).unwrap_err(),
        "private key",
    );
    let other_key = ours.read("client.key");
    says(
        Security::tls(&ca, &chain, other_key).unwrap_err(),
        "its key",
    );

    let failure = |network: Network, addresses: &[&str]| {
        network.connect(node(), addresses).wait().unwrap_err()
    };
    for address in [
        "",
        "db",
        "db:",
        "db:70000",
        "::1:7000",
        "a:1,b:2",
        "http://u:hunter2@db:1",
    ] {
        let error = failure(plain(), &[address]);
        assert!(!error.to_string().contains("hunter2"));
        says(error, "10.0.0.1:7000");
    }
    says(failure(plain(), &[]), "one node or more");
    says(failure(plain(), &[ANY_PORT]), "give the port");
    let (_socket, port) = closed();
    let nobody = format!("127.0.0.1:{port}");
    says(failure(plain().threads(0), &[&nobody]), "`threads`");
    let impatient = plain().connect_timeout(Duration::from_millis(200));
    says(failure(impatient, &[&nobody]), "check that a node listens");

    let taken = TcpListener::bind(ANY_PORT).unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let refused = plain().listen(&node().build().unwrap(), address, NO_PEERS);
    says(refused.unwrap_err(), "free port");
}
