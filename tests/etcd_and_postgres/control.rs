//! The control of servers that other tests rely on: start, kill, pause and restart. Real time.

/// The first bytes that a server answers with; an error if it does not within the time.
fn ask(port: u16, question: &[u8], timeout: std::time::Duration) -> std::io::Result<[u8; 5]> {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(question)?;
    let mut answer = [0; 5];
    stream.read_exact(&mut answer)?;
    Ok(answer)
}

mod redis {
    use std::io::ErrorKind;
    use std::time::Duration;

    use super::ask;
    use tenure_test_support::servers::{Control as _, Redis};

    const LONG: Duration = Duration::from_secs(10);
    const SHORT: Duration = Duration::from_millis(200);

    fn port(server: &Redis) -> u16 {
        let (_, port) = server
            .url()
            .trim_end_matches('/')
            .rsplit_once(':')
            .map(|(a, b)| (a.to_owned(), b.to_owned()))
            .unwrap();
        port.parse().unwrap()
    }

    #[test]
    fn a_write_survives_a_kill_and_a_restart() {
        let server = Redis::start();
        let port = port(&server);
        assert_eq!(ask(port, b"SET key value\r\n", LONG).unwrap(), *b"+OK\r\n");
        server.kill();
        assert!(ask(port, b"PING\r\n", LONG).is_err(), "still there");
        server.restart();
        // "$5", the length of what follows.
        assert!(ask(port, b"GET key\r\n", LONG).unwrap().starts_with(b"$5"));
    }

    #[test]
    fn a_server_that_is_stopped_answers_nothing_until_it_is_resumed() {
        let server = Redis::start();
        let port = port(&server);
        server.pause();
        let error = ask(port, b"PING\r\n", SHORT).unwrap_err();
        assert!(
            matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut),
            "{error}"
        );
        server.resume();
        assert_eq!(ask(port, b"PING\r\n", LONG).unwrap(), *b"+PONG");
    }

    #[test]
    fn a_server_is_gone_when_it_is_dropped_and_the_shared_one_with_its_last_user() {
        let server = Redis::start();
        let gone = port(&server);
        // Even one that is stopped.
        server.pause();
        drop(server);
        assert!(ask(gone, b"PING\r\n", LONG).is_err());

        let (first, second) = (Redis::shared(), Redis::shared());
        assert_eq!(first.url(), second.url());
    }
}

mod postgres {
    use std::time::Duration;

    use tenure_test_support::servers::{Control as _, Postgres};

    use crate::{block_on, connect};

    #[test]
    fn a_commit_survives_a_kill_and_a_restart() {
        block_on(async {
            let server = Postgres::start();
            let client = connect(&server.config()).await;
            client
                .batch_execute("CREATE TABLE kept (x int); INSERT INTO kept VALUES (7)")
                .await
                .unwrap();
            server.kill();
            assert!(client.query("SELECT x FROM kept", &[]).await.is_err());
            server.restart();
            let client = connect(&server.config()).await;
            let row = client.query_one("SELECT x FROM kept", &[]).await.unwrap();
            assert_eq!(row.get::<_, i32>(0), 7);
        });
    }

    #[test]
    fn a_session_is_stopped_with_its_server() {
        block_on(async {
            let server = Postgres::start();
            let client = connect(&server.config()).await;
            server.pause();
            // The process that serves this session is a child of the server's.
            let asked = client.query_one("SELECT 1", &[]);
            let mut asked = Box::pin(asked);
            let early = tokio::time::timeout(Duration::from_millis(200), &mut asked).await;
            assert!(early.is_err(), "answered though stopped");
            server.resume();
            asked.await.unwrap();
        });
    }
}

mod etcd {
    use std::time::Duration;

    use super::ask;
    use tenure_test_support::servers::{Control as _, Etcd};

    #[test]
    fn a_killed_node_answers_again_at_the_same_address() {
        let server = Etcd::start();
        let endpoint = server.endpoint();
        let port = endpoint.rsplit_once(':').unwrap().1.parse().unwrap();
        let health = b"GET /health HTTP/1.0\r\n\r\n";
        let long = Duration::from_secs(10);
        assert_eq!(ask(port, health, long).unwrap(), *b"HTTP/");
        server.kill();
        assert!(ask(port, health, long).is_err());
        server.restart();
        assert_eq!(ask(port, health, long).unwrap(), *b"HTTP/");
    }
}
