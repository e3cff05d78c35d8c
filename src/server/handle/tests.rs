use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;

/// Sends requests, and reads until the server closes the connection.
async fn exchange(address: SocketAddr, requests: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    stream
        .write_all(requests.as_bytes())
        .await
        .expect("connected");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).await.expect("text");
    replies
}

#[tokio::test]
async fn a_failed_commit_stops_the_server_and_no_client_sees_its_changes() {
    let directory = tempfile::tempdir().expect("a directory");
    let backend = || Backend::Directory(directory.path().to_owned());
    let mut config = Config {
        listen: ([127, 0, 0, 1], 0).into(),
        ..Config::default()
    };

    let (listeners, address) = Listeners::bind(&config).await.expect("a port");
    let opened = backend()
        .open(&mut config, address)
        .await
        .expect("it is new");
    let shard = Arc::downgrade(opened.router.default_shard());
    opened.router.default_shard().keyspace.fail_commits();
    let (node, failures) = Node::new(config.clone(), opened.router);
    let (shutdown, _) = watch::channel(false);
    let supervisor = Supervisor {
        node: Arc::new(node),
        listeners,
        background: JoinSet::new(),
        shutdown,
        failures,
        leave: opened.leave,
    };
    let (_stop, stopped) = oneshot::channel();
    let task = tokio::spawn(supervisor.run(stopped));

    let replies = exchange(
        address,
        "SET kept v\nMULTI\nSET lost v\nDEL kept\nEXEC\nGET lost\n",
    )
    .await;
    assert_eq!(replies, "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    let error = task.await.expect("no panic").expect_err("it stops");
    assert_eq!(error.kind(), ErrorKind::Storage);
    assert!(shard.upgrade().is_none());

    let server = Server::start(backend(), config).await.expect("it recovers");
    let replies = exchange(server.local_addr(), "EXISTS kept\nEXISTS lost\nQUIT\n").await;
    assert_eq!(replies, ":1\r\n:0\r\n+OK\r\n");
    server.shutdown().await.expect("saved");
}
