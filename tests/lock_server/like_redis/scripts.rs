//! Scripts: the conversions between Lua and the protocol, errors, and the cache.

use super::{Servers, assert_none, compare, difference};

/// Runs each script with a key and two arguments, in both versions of the protocol.
#[track_caller]
fn compare_scripts(scripts: &[impl AsRef<str>]) {
    let (servers, mut differences) = (Servers::start(), vec![]);
    for protocol in [2, 3] {
        let mut both = servers.connect(protocol);
        for script in scripts.iter().map(AsRef::as_ref) {
            both.compare("FLUSHALL; SET k x; HSET h f v; SADD s m; ZADD z 1.5 m");
            let replies = both.ask(&["EVAL", script, "1", "k", "10", "a b"]);
            differences.extend(difference(&replies, script));
            differences.extend(difference(&both.ask(&["GET", "k"]), script));
        }
    }
    assert_none(&differences);
}

#[test]
fn values_of_lua_become_the_replies_that_they_do_in_redis() {
    let values = [
        "",
        "nil",
        "true, 2",
        "false",
        "{3.99, -3.99, 2^53, '3.99', 'a\\0\\255'}",
        "{KEYS, ARGV, #KEYS, #ARGV}",
        "{1, {2, {}}, true, false, nil, 3}",
        "{a = 1}",
        "{ok = 'fine'}",
        "{ok = 1}",
        "{ok = 'a\\r\\nb'}",
        "{err = 'MINE bad'}",
        "{err = 'bad', ok = 'fine'}",
        "{1, {err = 'inner'}, {ok = 'inner'}}",
        "{double = 1.5}",
        "{{double = 1/0}, {double = 0.1}, {double = 'x'}}",
        "{big_number = '123456789012345678901234567890'}",
        "{map = {a = 1}}",
        "{set = {a = true}}",
        "{verbatim_string = {format = 'txt', string = 'a'}}",
        "tostring",
        "redis.status_reply('fine')",
        "redis.error_reply('bad')",
        "redis.error_reply('-MINE bad')",
        "redis.error_reply(1)",
        "redis.sha1hex('')",
        "redis.replicate_commands()",
        "{tostring(1e15), tostring(0.1), 10 / 4 .. '', string.format('%d %5.2f %s', 3, 2.5, 'a')}",
        "{string.find(ARGV[2], '(%a) (%a)')}",
        "cjson.encode({1, 'a', {b = cjson.decode('[1.5, null]')}})",
        "{bit.band(12, 10), bit.tohex(255), bit.lshift(1, 31)}",
    ];
    let scripts = [2, 3]
        .map(|protocol| values.map(|value| format!("redis.setresp({protocol}) return {value}")));
    compare_scripts(scripts.as_flattened());
}

#[test]
fn replies_become_the_values_of_lua_that_they_do_in_redis() {
    let commands = [
        "'get', 'k'",
        "'get', 'none'",
        "'set', 'k', 'y'",
        "'set', 'k', 'y', 'nx'",
        "'strlen', 'k'",
        "'mget', 'k', 'none'",
        "'lpop', 'none', 1",
        "'hgetall', 'h'",
        "'smembers', 's'",
        "'zscore', 'z', 'm'",
        "'zrange', 'z', 0, -1, 'withscores'",
        "'info', 'none'",
        "'incr', 'k'",
        "'get', 'h'",
        "'set', 'k', 0.1",
        "'set', 'k', 1e15",
        "'set', 'k', 2^63",
        "'set', 'k', -7",
    ];
    let scripts = [2, 3].map(|protocol| {
        commands.map(|command| {
            format!(
                "redis.setresp({protocol}) local it = redis.pcall({command}) \
                 return {{type(it), cjson.encode(type(it) == 'table' and (it.err or it.verbatim_string and 1) or it)}}"
            )
        })
    });
    compare_scripts(scripts.as_flattened());
}

#[test]
fn errors_of_scripts_are_those_of_redis() {
    compare_scripts(&[
        "return (",
        "error('mine')",
        "error('mine', 0)",
        "error({err = 'MINE bad'})",
        "local a\n\nreturn a.b",
        "return ARGV[2] + 1",
        "return unknown",
        "global = 1",
        "redis.call = nil",
        "return os.time()",
        "return loadstring(string.dump(function() return 1 end))()",
        "redis.call('set', 'k', 'y') redis.call('incr', 'k') redis.call('del', 'k')",
        "redis.pcall('incr', 'k') return redis.call('del', 'k')",
        "return {pcall(redis.call, 'incr', 'k')}",
        "return redis.call()",
        "return redis.pcall()",
        "return redis.call('none')",
        "return redis.call('get')",
        "return redis.call('get', {})",
        "return redis.call('get', nil)",
        "return redis.call('set', 'k', true)",
        "return redis.call('pubsub', 'none')",
        "return redis.call('select', 1)",
        "return redis.setresp(4)",
        "return redis.sha1hex()",
        "return redis.log(9, 'x')",
        "#!lua flags=no-writes\nreturn redis.call('del', 'k')",
        "#!lua flags=no-writes\nreturn redis.call('publish', 'a', 'b')",
        "#!lua flags=none\nreturn 1",
        "#!lua name=x\nreturn 1",
        "#!other\nreturn 1",
        "#!lua",
    ]);
}

#[test]
fn scripts_may_run_the_commands_that_they_may_in_redis() {
    let commands = "MULTI; EXEC; DISCARD; WATCH k; UNWATCH; SUBSCRIBE a; UNSUBSCRIBE; PSUBSCRIBE a; SSUBSCRIBE a; \
                    BLPOP a 0; BRPOP a 0; EVAL x 0; EVALSHA x 0; EVAL_RO x 0; SCRIPT FLUSH; AUTH x; HELLO; RESET; QUIT; \
                    CLIENT ID; CONFIG GET save; ROLE; WAIT 0 0; CLUSTER INFO; CLUSTER KEYSLOT a; READONLY; ASKING; \
                    PUBSUB NUMPAT; COMMAND GETKEYS GET a; FLUSHALL; PING; ECHO a";
    let cases = commands
        .split("; ")
        .map(|command| format!("EVAL return(redis.call(unpack(ARGV))) 0 {command}"));
    compare(&cases.collect::<Vec<_>>());
}

/// `@` stands for the digest of `return(1)`.
pub(super) const CACHE: &[&str] = &[
    "SCRIPT FLUSH; SCRIPT EXISTS @ x; EVALSHA @ 0; SCRIPT LOAD return(1); SCRIPT EXISTS @ x; EVALSHA @ 0; EVALSHA_RO @ 0",
    "SCRIPT FLUSH ASYNC; EVAL_RO return(1) 0; EVALSHA @ 0; SCRIPT FLUSH SYNC; EVALSHA_RO @ 0; SCRIPT LOAD return(",
    "EVAL return(1) 0; EVALSHA @ 1; EVALSHA @ -1; EVALSHA @ x; EVALSHA x 1; EVAL return( 1",
    "SCRIPT FLUSH; MULTI; EVALSHA @ 0; SCRIPT LOAD return(1); EVALSHA @ 0; EVAL error() 1; SCRIPT FLUSH; EXEC",
];

#[test]
fn scripts_are_cached_as_by_redis() {
    let [digest, _] = Servers::start()
        .connect(2)
        .ask(&["SCRIPT", "LOAD", "return(1)"]);
    let cases = [digest.body.to_uppercase(), digest.body]
        .into_iter()
        .flat_map(|digest| CACHE.iter().map(move |case| case.replace('@', &digest)));
    compare(&cases.collect::<Vec<_>>());
}

/// The scripts of most lock clients, in some of their forms.
const SCRIPTS: [&str; 4] = [
    r#"if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end"#,
    "-- mine?\nif redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end return 0",
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('expire', KEYS[1], ARGV[2]) end",
    "return { redis.call('get', KEYS[1]), math.floor(redis.call('pttl', KEYS[1]) / 1e7 + 0.5) }",
];

#[test]
fn scripts_of_lock_clients_are_answered_as_by_redis_and_touch_only_the_keys_that_they_name() {
    let mut cases = vec![];
    for script in SCRIPTS {
        // Cases are split at spaces.
        let script = script.replace("-- mine?", "--mine?").replace(' ', "\t");
        for before in [
            "DEL a",
            "SET a x",
            "SET a x PX 300000000",
            "SET a y PX 300000000",
        ] {
            for arguments in ["x 500000000", "x 0", "x -1", "y 500000000", "z none"] {
                cases.extend(["1 a", "2 a b"].map(|keys| {
                    format!("SET b x; {before}; EVAL {script} {keys} {arguments}; MGET a b; PTTL a; PTTL b")
                }));
            }
        }
    }
    compare(&cases);
}
