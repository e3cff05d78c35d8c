//! A listener's own certificate, and certificates that are renewed on disk.

use tenure::node::cluster::{ClusterError, Memory};
use tenure::node::network::{Network, NetworkError, Security};
use tenure_test_support::observed::assert_says;
use tenure_test_support::secured::{Certificates, Mount};
use tenure_test_support::timeout::{eventually, with_enough_time};

use crate::{ANY_PORT, NO_PEERS, assert_works, connect, join, member, node, server};

const HOUR: i64 = 3600;

fn following(mount: &Mount) -> Network {
    let [authorities, certificate, key] = mount.paths();
    Network::new(Security::tls_files(authorities, certificate, key).unwrap())
}

fn is_let_in(network: &Network, address: &str) -> bool {
    network.discover([address]).wait().is_ok()
}

#[test]
fn a_listener_refuses_a_certificate_that_its_peers_would_refuse() {
    let (ours, theirs) = (Certificates::new(), Certificates::new());
    ours.issue("expired", -2 * HOUR..-HOUR);
    ours.issue("early", HOUR..2 * HOUR);
    let server = node().build().unwrap();
    for (own, name, advice) in [
        (&ours, "client", "does not name 127.0.0.1"),
        (&ours, "expired", "has expired at"),
        (&ours, "early", "is not valid before"),
        (&theirs, "server", "not from one of the given authorities"),
    ] {
        let mount = Mount::new(&[&ours], own, name);
        let network = following(&mount);
        let error = network.listen(&server, ANY_PORT, NO_PEERS).unwrap_err();
        assert_says(&error.to_string(), &[advice]);
        let joined = member(Memory::new()).listen(&network).join().wait();
        let error = joined.unwrap_err();
        let is_typed = matches!(
            error,
            ClusterError::Network(NetworkError::Certificate { .. })
        );
        assert!(is_typed, "{error}");

        mount.swap(&[&ours], &ours, "server");
        drop(network.listen(&server, ANY_PORT, NO_PEERS).unwrap());
    }
}

#[test]
fn a_member_with_a_new_certificate_joins_after_all_others_have_expired_and_were_renewed() {
    let ours = Certificates::new();
    with_enough_time(std::time::Duration::from_secs(3), |lifetime| {
        ours.issue("brief", -HOUR..lifetime.as_secs().cast_signed());
        let (mount, store) = (Mount::new(&[&ours], &ours, "brief"), Memory::new());
        let start = || {
            let member = member(store.connect()).listen(&following(&mount));
            member.join().wait().map_err(|error| error.to_string())
        };
        let (first, second) = (start()?, start()?);
        first.rebalance().wait().unwrap();
        let renewed = Mount::new(&[&ours], &ours, "server");
        let renewed = following(&renewed);
        eventually("the expiry", || !is_let_in(&renewed, first.address()));
        second.leave().wait().unwrap();

        mount.swap(&[&ours], &ours, "server");
        eventually("the reload", || is_let_in(&renewed, first.address()));
        let second = join(member(store.connect()).listen(&renewed));
        // Each member calls the other one.
        for key in 0..64_u64 {
            for member in [&first, &second] {
                let lease = member.node().try_acquire(key, 1, crate::LONG).unwrap();
                lease.release().unwrap();
            }
        }
        Ok(())
    });
}

#[test]
fn the_authority_is_replaced_under_a_running_listener_and_client() {
    let (old, new) = (Certificates::new(), Certificates::new());
    let of_listener = Mount::new(&[&old], &old, "server");
    let of_client = Mount::new(&[&old], &old, "client");
    let listening = following(&of_listener);
    let (server, listener) = server(&listening);
    let address = listener.address().to_owned();
    let client = connect(&following(&of_client), &address);
    let only = |own| Mount::new(&[own], own, "client");
    let (only_old, only_new) = (only(&old), only(&new));

    of_listener.swap(&[&old, &new], &new, "server");
    eventually("the reload", || is_let_in(&following(&only_new), &address));
    assert!(!is_let_in(&following(&only_old), &address));
    assert_works(&client);

    // The client has to dial again, with another certificate and another authority.
    of_client.swap(&[&new], &new, "client");
    of_listener.swap(&[&new], &new, "server");
    drop(listener);
    let is_connected = || client.peers()[0].is_connected;
    eventually("the cut", || !is_connected());
    let _listener = listening.listen(&server, &address, NO_PEERS).unwrap();
    eventually("a new connection", is_connected);
    assert_works(&client);
    let of_old = Mount::new(&[&new], &old, "client");
    assert!(!is_let_in(&following(&of_old), &address));
}

#[test]
fn a_key_in_place_of_its_path_is_not_shown() {
    let ours = Certificates::new();
    let [authorities, certificate] = ["ca.pem", "server.pem"].map(|name| ours.path().join(name));
    let error = Security::tls_files(authorities, certificate, ours.read("server.key"));
    let error = error.unwrap_err().to_string();
    assert_says(&error, &["the file of the key", "check its path"]);
    assert!(!error.contains("BEGIN"), "{error}");
}
