//! A fenced value in Redis.

use tenure::resources::redis as fenced;
use tenure_test_support::servers;

use crate::{json, token};

#[test]
fn a_fenced_value_of_redis_is_read_and_refuses_stale_tokens() {
    // A separate server: the key has to keep its name.
    let server = servers::Redis::start();
    let mut client = redis::Client::open(server.url())
        .unwrap()
        .get_connection()
        .unwrap();
    for (key, fields) in json("format-1/redis.json").as_object().unwrap() {
        for (field, value) in fields.as_object().unwrap() {
            let mut set = redis::cmd("HSET");
            set.arg(key).arg(field).arg(value.as_str().unwrap());
            set.exec(&mut client).unwrap();
        }
    }
    let late = fenced::write(&mut client, "account/7", token(33), "110").unwrap_err();
    assert_eq!(late.stale().unwrap().highest, token(34));
    let value: Option<String> = fenced::read(&mut client, "account/7", token(34)).unwrap();
    assert_eq!(value.as_deref(), Some("125"));
    fenced::write(&mut client, "account/7", token(35), "135").unwrap();
}
