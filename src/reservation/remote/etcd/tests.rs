use super::*;

#[test]
fn what_the_server_says_is_told_apart_by_what_helps() {
    const UNAVAILABLE: i32 = 14;
    for code in [UNAVAILABLE, NOT_FOUND] {
        let meant = classify(code, "said");
        assert!(matches!(&meant, Fault::Transient(_)), "{code}: {meant:?}");
    }
    let reason = || "etcd: said".to_owned();
    for code in [INVALID_ARGUMENT, PERMISSION_DENIED, UNIMPLEMENTED] {
        let meant = classify(code, "said");
        let unavailable = unavailable(reason());
        assert!(
            matches!(&meant, Fault::Final(error) if *error == unavailable),
            "{code}: {meant:?}"
        );
    }
    // The codes stand for more than one thing each. (The texts are etcd's own.)
    for (code, text) in [
        (RESOURCE_EXHAUSTED, "etcdserver: too many requests"),
        (RESOURCE_EXHAUSTED, "too many pings"),
        (
            INVALID_ARGUMENT,
            "etcdserver: revision of auth store is old",
        ),
    ] {
        let meant = classify(code, text);
        assert!(matches!(&meant, Fault::Transient(_)), "{text}: {meant:?}");
    }
    let meant = classify(
        RESOURCE_EXHAUSTED,
        "etcdserver: mvcc: database space exceeded",
    );
    assert!(
        matches!(&meant, Fault::Final(ReservationError::Storage { .. })),
        "{meant:?}"
    );
    // Not from a server: no other attempt is better.
    let meant = Fault::from(Error::InvalidArgs("said".to_owned()));
    assert!(
        matches!(meant, Fault::Final(ReservationError::Unavailable { .. })),
        "{meant:?}"
    );
}

#[test]
fn endpoints_get_their_scheme_and_port() {
    for (given, meant) in [
        ("etcd://a,[::1]:2/", ["a:2379", "[::1]:2"]),
        ("etcds://a, [::1]", ["https://a:2379", "https://[::1]:2379"]),
        ("http://a,HTTPS://b", ["http://a:80", "https://b:443"]),
    ] {
        assert_eq!(
            EtcdServers::new([given]).checked().unwrap().endpoints,
            meant
        );
    }
}

#[test]
fn one_server_after_the_other_is_asked_and_a_majority_of_them_in_time() {
    let limit = Duration::from_secs(3);
    let mut connection = EtcdConnection::new(EtcdServers::new(["a", "b", "c", "d", "e"]), limit);
    assert_eq!(connection.attempt_timeout(), Duration::from_secs(1));
    let mut next = || {
        connection.disconnect();
        connection.server
    };
    assert_eq!([next(), next(), next(), next(), next()], [1, 2, 3, 4, 0]);
    connection.servers.endpoints.truncate(1);
    assert_eq!(connection.attempt_timeout(), limit);
}
