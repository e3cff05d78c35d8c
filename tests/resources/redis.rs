//! Redis: the scripts.

use std::sync::Arc;

use redis::{Client, Connection, TypedCommands, Value};
use tenure::resources::ResourceError;
use tenure::resources::redis::{
    NotDurable, READ, WRITE, read, read_assuming_durable, require_durable, write,
    write_assuming_durable,
};
use tenure::{FencingToken, StaleToken};
use tenure_test_support::servers::{Control, Redis, unique};

use crate::scenarios::{Access, Number, resource_tests, stale};
use crate::token;

struct Writer {
    connection: Connection,
    key: String,
    _server: Arc<Redis>,
}

/// A key for each run.
fn begin() -> impl Fn() -> Writer {
    let server = Redis::shared();
    let key = unique("account");
    move || Writer {
        connection: connect(&server),
        key: key.clone(),
        _server: Arc::clone(&server),
    }
}

fn new_key() -> (Arc<Redis>, Connection, String) {
    let server = Redis::shared();
    let connection = connect(&server);
    (server, connection, unique("account"))
}

impl Number for Writer {
    fn read(&mut self, access: Access, token: FencingToken) -> Result<u64, StaleToken> {
        match access {
            Access::Fenced => {
                stale(read(&mut self.connection, &self.key, token)).map(Option::unwrap_or_default)
            }
            Access::Unfenced => {
                let value = self.connection.hget(&self.key, "value").unwrap();
                Ok(value.map_or(0, |value| value.parse().unwrap()))
            }
        }
    }

    fn write(&mut self, access: Access, token: FencingToken, new: u64) -> Result<(), StaleToken> {
        match access {
            Access::Fenced => stale(write(&mut self.connection, &self.key, token, new)),
            Access::Unfenced => {
                self.connection.hset(&self.key, "value", new).unwrap();
                Ok(())
            }
        }
    }
}

resource_tests!(with_the_scripts, |_| begin());

#[test]
fn an_empty_value_differs_from_none() {
    let (_server, mut connection, key) = new_key();
    let nothing: Option<String> = read(&mut connection, &key, token(34)).unwrap();
    assert_eq!(nothing, None);
    write(&mut connection, &key, token(34), "").unwrap();
    let empty: Option<String> = read(&mut connection, &key, token(34)).unwrap();
    assert_eq!(empty.as_deref(), Some(""));
}

/// Runs the scripts with a plain `EVAL`, as users do that have copied them.
#[test]
fn the_scripts_say_by_their_answers_what_their_documentation_says() {
    let (_server, mut connection, key) = new_key();
    let mut run = |script: &str, arguments: &[&str]| -> redis::RedisResult<Value> {
        let mut command = redis::cmd("EVAL");
        command.arg(script).arg(1).arg(&key).arg(arguments);
        command.query(&mut connection)
    };
    let text = |text: &str| Value::BulkString(text.as_bytes().to_vec());
    for (script, arguments, expected) in [
        (READ, &["34"][..], vec![text("34"), Value::Nil]),
        (WRITE, &["34", "x"], vec![text("34")]),
        (WRITE, &["33", "y"], vec![text("34")]),
        (READ, &["33"], vec![text("34")]),
        (READ, &["35"], vec![text("35"), text("x")]),
    ] {
        assert_eq!(run(script, arguments).unwrap(), Value::Array(expected));
    }
    // A text that is no token must not become a fence, even if it looks like a higher one.
    for nonsense in ["", "0", "035", "-36", "36.0", "4e2", "x"] {
        let error = run(WRITE, &[nonsense, "z"]).unwrap_err();
        assert!(error.to_string().contains("fencing token"), "{error}");
    }
}

#[test]
fn a_server_that_has_forgotten_its_scripts_is_given_them_again() {
    let (_server, mut connection, key) = new_key();
    write(&mut connection, &key, token(34), "x").unwrap();
    redis::cmd("SCRIPT")
        .arg("FLUSH")
        .exec(&mut connection)
        .unwrap();
    let kept: Option<String> = read(&mut connection, &key, token(34)).unwrap();
    assert_eq!(kept.as_deref(), Some("x"));
}

#[test]
fn other_errors_are_distinct_from_stale_tokens() {
    let (_server, mut connection, key) = new_key();
    connection.set(&key, "a value without a fence").unwrap();
    let error = write(&mut connection, &key, token(34), "x").unwrap_err();
    assert_eq!(error.stale(), None);
    assert!(error.to_string().contains("WRONGTYPE"), "{error}");
}

fn connect(server: &Redis) -> Connection {
    let client = Client::open(server.url()).unwrap();
    client.get_connection().expect("the server of this test")
}

fn configure(connection: &mut Connection, setting: &str, value: &str) {
    let mut command = redis::cmd("CONFIG");
    command.arg("SET").arg(setting).arg(value);
    command.exec(connection).unwrap();
}

/// Writes with token 34, ends the server, starts it again, and tries token 33.
fn late_write_after_a_restart(server: &Redis, key: &str) -> Result<(), StaleToken> {
    write(&mut connect(server), key, token(34), "kept").unwrap();
    // The log reaches the system at the end of the event loop's turn, before the answer.
    server.restart();
    stale(write(&mut connect(server), key, token(33), "late"))
}

#[test]
fn a_server_that_logs_its_writes_refuses_a_stale_token_after_a_restart() {
    let server = Redis::start();
    let late = late_write_after_a_restart(&server, "account/7");
    assert_eq!(late.unwrap_err().highest, token(34));
}

#[test]
fn a_server_that_forgets_tokens_takes_no_read_and_no_write() {
    let server = Redis::start();
    let mut connection = connect(&server);
    configure(&mut connection, "maxmemory-policy", "allkeys-lru");
    write(&mut connection, "kept", token(34), "x").unwrap();
    for (setting, value, why) in [
        ("maxmemory", "100mb", NotDurable::EvictsKeys),
        ("appendonly", "no", NotDurable::AppendOnlyOff),
    ] {
        configure(&mut connection, setting, value);
        for refused in [
            write(&mut connection, "account/7", token(34), "x"),
            read::<String>(&mut connection, "account/7", token(34)).map(drop),
        ] {
            let is_refused =
                matches!(refused, Err(ResourceError::NotDurable(found)) if found == why);
            assert!(is_refused, "{refused:?}");
        }
        assert!(!connection.exists("account/7").unwrap());
    }
    write_assuming_durable(&mut connection, "kept", token(35), "y").unwrap();
    let value = read_assuming_durable(&mut connection, "kept", token(35));
    assert_eq!(value.unwrap(), Some("y".to_owned()));
    let late = write_assuming_durable(&mut connection, "kept", token(34), "z");
    assert_eq!(stale(late).unwrap_err().highest, token(35));
}

fn durable(connection: &mut Connection) -> Result<(), NotDurable> {
    match require_durable(connection) {
        Ok(()) => Ok(()),
        Err(ResourceError::NotDurable(why)) => Err(why),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_server_that_forgets_tokens_is_refused_with_the_setting_to_change() {
    let server = Redis::start();
    let mut connection = connect(&server);
    assert_eq!(durable(&mut connection), Ok(()));

    configure(&mut connection, "appendonly", "no");
    let why = durable(&mut connection).unwrap_err();
    assert_eq!(why, NotDurable::AppendOnlyOff);
    assert!(why.to_string().contains("appendonly yes"), "{why}");
    configure(&mut connection, "appendonly", "yes");
    assert_eq!(durable(&mut connection), Ok(()));

    // Eviction matters as soon as there is a limit.
    configure(&mut connection, "maxmemory-policy", "allkeys-lru");
    assert_eq!(durable(&mut connection), Ok(()));
    configure(&mut connection, "maxmemory", "100mb");
    let why = durable(&mut connection).unwrap_err();
    assert_eq!(why, NotDurable::EvictsKeys);
    assert!(why.to_string().contains("noeviction"), "{why}");
    configure(&mut connection, "maxmemory-policy", "volatile-lru");
    assert_eq!(durable(&mut connection), Ok(()));
}

#[test]
fn a_user_that_may_not_use_config_or_info_is_answered_by_the_other() {
    let server = Redis::start();
    let mut connection = connect(&server);
    for log in ["yes", "no"] {
        configure(&mut connection, "appendonly", log);
        for (forbidden, can_ask) in [
            (&["-config"][..], true),
            (&["-info"], true),
            (&["-config", "-info"], false),
        ] {
            let mut command = redis::cmd("ACL");
            command.arg("SETUSER").arg("plain").arg("reset").arg("on");
            command.arg(">secret").arg("+@all").arg("~*").arg(forbidden);
            command.exec(&mut connection).unwrap();
            let url = server.url().replace("redis://", "redis://plain:secret@");
            let client = Client::open(url).unwrap();
            let mut plain = client.get_connection().unwrap();
            let written = write(&mut plain, "account/7", token(34), "x");
            assert_eq!(written.is_ok(), can_ask && log == "yes", "{written:?}");
            match require_durable(&mut plain) {
                Ok(()) => assert!(can_ask && log == "yes"),
                Err(ResourceError::NotDurable(why)) => {
                    assert!(can_ask && log == "no");
                    assert_eq!(why, NotDurable::AppendOnlyOff);
                }
                Err(error) => {
                    assert!(!can_ask, "{error}");
                    assert!(error.to_string().contains("no permissions"), "{error}");
                }
            }
        }
    }
}
