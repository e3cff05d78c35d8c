//! Host names, when the name server is slow or down.

use std::time::Duration;

use tenure::node::network::{Client, NetworkError};
use tenure_test_support::names::NameServer;
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::{LONG, NO_PEERS, SLOTS, assert_works, node, plain};

fn await_connection(client: &Client, is_connected: bool) {
    eventually("the connection to change", || {
        client.peers().iter().any(|peer| peer.is_connected) == is_connected
    });
}

#[test]
fn a_lookup_may_outlast_a_handshake_and_a_known_name_waits_for_none() {
    NameServer::run(|names| {
        let server = node().build().unwrap();
        server.open(0..SLOTS, 1).unwrap();
        let listen = |ip: &str, port: u16| {
            let network = plain().bind(format!("{ip}:{port}").parse().unwrap());
            let name = format!("node.test:{port}");
            network.listen(&server, name, NO_PEERS).unwrap()
        };
        let mut listener = listen("127.0.0.1", 0);
        let port = listener.local_address().port();

        names.fail();
        let impatient = plain().connect_timeout(Duration::from_millis(300));
        let error = impatient.discover([listener.address()]).wait().unwrap_err();
        assert!(matches!(error, NetworkError::Unreachable { .. }), "{error}");

        names.answer(6, "127.0.0.1");
        let network = plain().connect_timeout(TIMEOUT).patience(LONG);
        let client = network.discover([listener.address()]).wait().unwrap();
        assert_works(&client);

        let changes: [(&dyn Fn(), _); 3] = [
            (&|| names.hang(), "127.0.0.1"),
            (&|| names.fail(), "127.0.0.1"),
            (&|| names.answer(1, "127.0.0.2"), "127.0.0.2"),
        ];
        for (change, ip) in changes {
            change();
            drop(listener);
            await_connection(&client, false);
            listener = listen(ip, port);
            await_connection(&client, true);
            assert_works(&client);
        }
    });
}

/// The zone 1 is the loopback interface.
#[test]
fn an_ipv6_address_may_have_a_zone() {
    if std::net::TcpListener::bind("[::1]:0").is_err() {
        return;
    }
    let server = node().build().unwrap();
    server.open(0..SLOTS, 1).unwrap();
    let listener = plain().listen(&server, "[::1%1]:0", NO_PEERS).unwrap();
    assert!(listener.address().starts_with("[::1%1]:"));
    assert_works(&crate::connect(&plain(), listener.address()));
}
