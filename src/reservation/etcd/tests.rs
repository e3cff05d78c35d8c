use super::*;

#[test]
fn what_is_printed_names_the_shard_and_no_password() {
    let connect = ConnectOptions::new().with_user("me", "hunter2");
    let options = Etcd::options(["127.0.0.1:2379"], "orders/7").user("me", "hunter2");
    let options = options.name("node 3").connect_options(connect);
    let etcd = Etcd {
        client: Box::new(options.clone().client().unwrap()),
    };
    for printed in [format!("{options:?}"), format!("{etcd:?}")] {
        for part in ["Etcd", "127.0.0.1:2379", "orders/7", "node 3"] {
            assert!(printed.contains(part), "{printed} does not say {part}");
        }
        assert!(!printed.contains("hunter2"), "{printed}");
    }
}
