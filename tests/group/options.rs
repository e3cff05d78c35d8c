//! Options that are wrong, or differ between members; the kinds of security.

use std::assert_matches;
use std::net::TcpListener;
use std::time::Duration;

use tenure::node::group::{Admin, Group, GroupError};
use tenure::node::network::{Network, NetworkError, Security};
use tenure::node::{Node, Routing};
use tenure_test_support::observed::assert_says;
use tenure_test_support::secured::{Certificates, Mount};
use tenure_test_support::timeout::TIMEOUT;

use crate::members::{Members, Witness};
use crate::{SHORT, node};

pub(crate) fn with_another_secret() -> Network {
    Network::new(Security::secret("fedcba9876543210").unwrap())
}

#[test]
fn a_bad_option_is_refused_before_a_directory_is_made() {
    let members = Members::new(1);
    let builder = || members.builder(0);
    let at = |address: &str| Group::builder(node(), members.directory(0), address);
    for builder in [
        builder().election_timeout(Duration::ZERO),
        builder().election_timeout(Duration::MAX),
        builder().peers(std::iter::repeat(&members.addresses[1])),
        Group::builder(node(), "", &members.addresses[0]),
    ] {
        let joined = builder.join(&members.network).wait();
        assert_matches!(joined, Err(GroupError::BadOption { .. }));
    }
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let no_slots = Node::builder("bank", Routing::Hashed { slots: 0 });
    for builder in [
        at(""),
        at("no port"),
        at(&taken.local_addr().unwrap().to_string()),
        builder().peers(["no port"]),
        Group::builder(no_slots, members.directory(0), &members.addresses[0]),
    ] {
        let joined = builder.join(&members.network).wait();
        assert_matches!(joined, Err(GroupError::Network(_)));
    }
    assert!(!members.directory(0).exists());
    assert_matches!(
        Admin::new(&members.network, [""; 0]),
        Err(GroupError::BadOption { .. })
    );

    std::fs::write(members.directory(0), "a file").unwrap();
    assert_matches!(
        Group::found(members.directory(0)),
        Err(GroupError::Storage(_))
    );
    assert_matches!(members.join(0).wait(), Err(GroupError::Storage(_)));
}

#[test]
fn a_member_with_another_name_routing_or_secret_is_told_so_and_is_not_added() {
    let members = Members::founded(1);
    let hashed = Node::builder("bank", Routing::Hashed { slots: 16 });
    let strangers = [
        (
            1,
            Node::builder("shop", Routing::Ranges),
            members.network.clone(),
            "name",
        ),
        (2, hashed, members.network.clone(), "routing"),
        (3, node(), with_another_secret(), "secret"),
    ];
    let joining = strangers.map(|(host, node, network, difference)| {
        let address = &members.addresses[host];
        let builder = Group::builder(node, members.directory(host), address);
        let builder = builder.peers([&members.addresses[0]]).join_timeout(SHORT);
        let joining = builder.join(&network);
        let added = members.admin().add(address).wait();
        assert_says(&added.unwrap_err().to_string(), &[difference]);
        // A member compares the routing only when it is called as a member.
        let advice = if host == 2 { "add it" } else { difference };
        (joining, advice)
    });
    for (joining, advice) in joining {
        assert_says(&joining.wait().unwrap_err().to_string(), &[advice]);
    }
    assert_eq!(members.get(0).status().members.len(), 1);
}

#[test]
fn an_operator_needs_the_secret() {
    let members = Members::founded(1);
    for network in [with_another_secret(), Network::new(Security::none())] {
        let admin = Admin::new(&network.connect_timeout(SHORT), [&members.addresses[0]]).unwrap();
        let status = admin.status().wait();
        assert_matches!(
            status,
            Err(GroupError::Network(NetworkError::Refused { .. }))
        );
        assert_matches!(admin.hand_over(None).wait(), Err(GroupError::Network(_)));
    }
}

#[test]
fn a_group_fails_over_with_certificates_and_without_security() {
    let ours = Certificates::new();
    let mount = Mount::new(&[&ours], &ours, "server");
    let [authorities, certificate, key] = mount.paths();
    let certificates = Security::tls_files(authorities, certificate, key).unwrap();
    for security in [certificates, Security::none()] {
        let mut members = Members::new(3);
        members.network = Network::new(security).patience(TIMEOUT);
        let mut members = members.found();
        let client = members.client();
        let witness = Witness::take(&client, "a");
        members.crash_leader();
        witness.assert_kept(&client);
    }
}

#[test]
fn a_member_alone_may_get_another_port_at_each_start() {
    let members = Members::new(1);
    Group::found(members.directory(0)).unwrap();
    let join = || {
        let builder = Group::builder(node(), members.directory(0), "127.0.0.1:0");
        builder.join(&members.network).wait().unwrap()
    };
    let first = join();
    let witness = Witness::take(first.node(), "a");
    first.shutdown().wait().unwrap();
    let second = join();
    let client = members.network.connect(node(), [second.address()]);
    witness.assert_kept(&client.wait().unwrap());
}
