//! Scripts where they differ from those of Redis: limits, the undo, and loaded scripts that last.
//! Real time.

use super::options::flags;
use super::transactions::transact;
use super::{Array, Client, Nil, Number, Reply, Server, Text, is_error, text, wait_until};

/// `EVAL` of a script. The test's client splits commands at spaces.
pub(super) fn eval(script: &str, rest: &str) -> String {
    format!("EVAL {} {rest}", script.replace(' ', "\t"))
}

/// Returns the SHA-1.
pub(super) fn load(client: &mut Client, script: &str) -> String {
    match client.ask(&format!("SCRIPT LOAD {}", script.replace(' ', "\t"))) {
        Text(sha) => sha,
        other => panic!("{other:?}"),
    }
}

/// All names of two databases, with their holders and tokens, and whether each has a TTL.
pub(super) fn contents(client: &mut Client) -> Vec<String> {
    let mut lines = vec![];
    for db in [1, 0] {
        client.ask(&format!("SELECT {db}"));
        let Array(page) = client.ask("TENURE.LOCKS 0 COUNT 1000") else {
            panic!("no page")
        };
        let [_, Array(entries)] = &page[..] else {
            panic!("{page:?}")
        };
        lines.extend(
            entries
                .iter()
                .map(|entry| format!("{db} {:?}", without_times(entry))),
        );
    }
    lines.sort();
    lines
}

fn without_times(reply: &Reply) -> Reply {
    match reply {
        Array(parts) => match &parts[..] {
            [holder, token, Number(left)] => {
                Array(vec![holder.clone(), token.clone(), Number(left.signum())])
            }
            parts => Array(parts.iter().map(without_times).collect()),
        },
        other => other.clone(),
    }
}

/// A name of each type.
pub(super) const FILL: [&str; 9] = [
    "SET {k}lock a PX 3600000",
    "INCRBY {k}counter 7",
    "HSET {k}hash a 1 b 2",
    "PEXPIRE {k}hash 3600000",
    "SADD {k}set a b c d e f g h i j",
    "ZADD {k}zset 2 a 1 b",
    "RPUSH {k}list a b a",
    "LPOP {k}list",
    "HINCRBY {k}hash a 1",
];

const CHANGES: &str = "redis.call('del', '{k}lock', '{k}set'); redis.call('incr', '{k}counter'); \
    redis.call('hdel', '{k}hash', 'a'); redis.call('persist', '{k}hash'); redis.call('zadd', '{k}zset', 3, 'b', 4, 'c'); \
    redis.call('lpop', '{k}list', 2); redis.call('publish', 'news', 'undone'); redis.call('flushall'); \
    redis.call('select', 1); redis.call('set', 'new', 'x');";

#[test]
fn a_script_that_is_stopped_leaves_no_effect_in_the_table_in_the_log_or_with_other_clients() {
    let data = tempfile::tempdir().expect("a directory");
    let server = Server::start(
        data.path(),
        &["--script-memory", "8m", "--max-memory", "64m"],
    );
    let [mut client, mut watcher, mut waiter, mut subscriber] = [(); 4].map(|()| server.client());
    client.pipeline(FILL);
    waiter.send("TENURE.LOCK {k}lock b PX 60000 WAIT 60000");
    client.wait_for_waiters(1);
    let before = contents(&mut client);
    watcher.ask("WATCH {k}lock {k}hash");
    subscriber.ask("SUBSCRIBE news");
    let endings = [
        "while true do pcall(function() while true do end end) end",
        "return string.find(string.rep('a', 1e5), '.-.-.-.-b')",
        "local t = {} while true do pcall(function() t[#t + 1] = string.rep('x', 1e6) .. #t end) end",
        "local v = string.rep('v', 6e4) for i = 1, 1e6 do redis.pcall('set', 'big', v .. i) end",
        "local v = string.rep('v', 6e4) for i = 1, 1e6 do redis.pcall('publish', 'news', v) end",
        "for i = 1, 40 do redis.call('set', string.rep('a', 3e4) .. i, 'x') end \
         while true do redis.pcall('keys', '*' .. string.rep('a', 1e4) .. 'b') end",
    ];
    for ending in endings {
        let reply = client.ask(&eval(&format!("{CHANGES} {ending}"), "0"));
        assert!(
            matches!(&reply, Reply::Error(why) if why.contains("no effect")),
            "{ending}: {reply:?}"
        );
        assert_eq!(
            client.ask("GET {k}counter"),
            text("7"),
            "in its own database"
        );
        assert_eq!(contents(&mut client), before, "{ending}");
    }
    assert_eq!(
        client.field("INFO", "tenure_stopped_scripts"),
        endings.len().to_string()
    );
    assert_eq!(transact(&mut watcher, &["PING"]), Array(vec![text("PONG")]));
    // The other commands of a transaction stay.
    transact(
        &mut client,
        &[
            "PUBLISH news kept",
            &eval(&format!("{CHANGES} while true do end"), "0"),
            "PUBLISH news too",
        ],
    );
    for message in ["kept", "too"] {
        assert_eq!(
            subscriber.read(),
            Array(["message", "news", message].map(text).into())
        );
    }
    drop(waiter);
    client.wait_for_waiters(0);
    let before = contents(&mut client);
    server.kill();
    assert_eq!(
        contents(&mut Server::start(data.path(), &[]).client()),
        before
    );
}

#[test]
fn neither_a_pipeline_nor_a_transaction_of_slow_scripts_blocks_other_clients() {
    let server = Server::temporary(&["--in-memory", "--threads=1", "--script-time-limit=20ms"]);
    let (mut slow, mut other) = (server.client(), server.client());
    let script = "EVAL \"while redis.call('exists', 'go') == 0 do end return 1\" 0\r\n";
    slow.write(&script.repeat(200)).expect("it is connected");
    assert!(is_error(&slow.read(), "ERR"));
    let endless = eval("while true do end", "0");
    let Array(replies) = transact(&mut other, &[endless.as_str(); 20]) else {
        panic!("it has run")
    };
    assert!(
        is_error(&replies[19], "ERR the transaction has taken too long"),
        "{replies:?}"
    );
    other.ask("SET go 1");
    assert!((1..200).any(|_| slow.read() == Number(1)));
}

/// The time is counted in the slow scripts that end meanwhile.
#[test]
fn a_large_renewal_overtakes_the_slow_scripts_of_many_clients() {
    let server = Server::temporary(&["--script-time-limit=1s"]);
    let mut holder = server.client();
    holder.assert_ok("SET job me PX 600000");
    let _slow = [(); 10].map(|()| {
        let mut client = server.client();
        (0..5).for_each(|_| client.send(&eval("while true do end", "0")));
        client
    });
    let renewal = eval(
        "redis.call('pexpire', KEYS[1], 600000) \
         return tonumber(string.match(redis.call('info', 'stats'), 'stopped_scripts:(%d+)'))",
        &format!(
            "1 job {}",
            ["an-argument-that-is-as-long-as-a-holder's-name"; 100].join(" ")
        ),
    );
    let mut stopped = 0;
    wait_until(|| {
        let before = std::mem::replace(&mut stopped, holder.token(&renewal));
        assert!(stopped <= before + 2, "from {before} to {stopped}");
        stopped >= 4
    });
}

#[test]
fn a_script_that_is_preempted_has_its_effects_once() {
    let server = Server::temporary(&["--script-time-limit=60s"]);
    let mut subscriber = server.client();
    subscriber.ask("SUBSCRIBE news");
    let script = "local count = redis.call('incr', 'count') redis.call('publish', 'news', count) \
                  for i = 1, 1e7 do end return count";
    let mut clients = [(); 4].map(|()| server.client());
    for client in &mut clients {
        client.send(&eval(script, "0"));
    }
    let replies = clients.each_mut().map(Client::read);
    for count in 1..=4 {
        assert!(replies.contains(&Number(count)), "{replies:?}");
        assert_eq!(
            subscriber.read(),
            Array(["message", "news", &count.to_string()].map(text).into())
        );
    }
    let token = clients[0].token("TENURE.TOKEN count 4");
    assert!(token > 4, "each run that was undone has used a token");
    assert_eq!(clients[0].field("INFO", "tenure_stopped_scripts"), "0");
}

#[test]
fn a_transaction_that_is_preempted_has_its_effects_once_also_in_the_log() {
    let data = tempfile::tempdir().expect("a directory");
    let server = Server::start(data.path(), &["--script-time-limit=60s"]);
    let mut subscriber = server.client();
    subscriber.ask("SUBSCRIBE news");
    let quick = eval("return redis.call('incr', 'count')", "0");
    let slow = eval("redis.call('incr', 'count') for i = 1, 1e7 do end", "0");
    let commands = [
        "INCR count",
        &quick,
        "INCR count",
        "PUBLISH news once",
        "SELECT 1",
        &slow,
    ];
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let reply = transact(&mut server.client(), &commands);
                assert!(matches!(reply, Array(replies) if replies.len() == commands.len()));
            });
        }
    });
    let mut client = server.client();
    client.assert_reply("PUBLISH news end", 1);
    for news in ["once", "once", "once", "once", "end"] {
        assert_eq!(
            subscriber.read(),
            Array(["message", "news", news].map(text).into())
        );
    }
    assert!(
        client.token("TENURE.TOKEN count 12") > 16,
        "each run that was undone has used tokens"
    );
    let before = contents(&mut client);
    server.kill();
    assert_eq!(
        contents(&mut Server::start(data.path(), &[]).client()),
        before
    );
}

#[test]
fn collections_and_loaded_scripts_survive_a_crash_with_their_tokens() {
    let data = tempfile::tempdir().expect("a directory");
    let server = Server::start(data.path(), &[]);
    let mut client = server.client();
    client.pipeline(FILL);
    let before = contents(&mut client);
    let sha = load(&mut client, "return redis.call('incr', KEYS[1])");
    assert_eq!(before.len(), 6);
    server.kill();

    let server = Server::start(data.path(), &[]);
    let (mut client, run) = (server.client(), format!("EVALSHA {sha} 1 {{k}}counter"));
    assert_eq!(contents(&mut client), before);
    client.assert_reply(
        "ZRANGE {k}zset 0 -1 WITHSCORES",
        Array(["b", "1", "a", "2"].map(text).into()),
    );
    client.assert_reply(&run, 8);
    client.ask("FLUSHALL");
    client.assert_reply(&run, 1);
    client.ask("SCRIPT FLUSH");
    server.kill();
    Server::start(data.path(), &[])
        .client()
        .assert_error(&run, "NOSCRIPT");
}

#[test]
fn a_field_or_member_keeps_its_token_until_it_is_removed_and_the_next_one_is_higher() {
    let server = Server::in_memory();
    let mut client = server.client();
    for (add, again, remove) in [
        ("HINCRBY k @ 1", "HINCRBY k @ 1", "HDEL k @"),
        ("SADD k @", "SADD k @", "SREM k @"),
        ("ZADD k 1 @", "ZADD k 2 @", "ZREMRANGEBYSCORE k 2 2"),
        ("ZADD k 1 @", "ZINTERSTORE k 2 k k", "ZREM k @"),
    ] {
        client.ask("DEL k");
        client.ask(&add.replace('@', "other"));
        let mut last = client.token("TENURE.TOKEN k other");
        for _ in 0..2 {
            client.ask(&add.replace('@', "me"));
            let token = client.token("TENURE.TOKEN k me");
            assert!(token > std::mem::replace(&mut last, token), "I2");
            client.pipeline([again.replace('@', "me"), "PEXPIRE k 60000".to_owned()]);
            assert_eq!(client.ask("TENURE.TOKEN k me"), Number(token), "{again}");
            client.ask(&remove.replace('@', "me"));
            client.assert_reply("TENURE.TOKEN k me", Nil);
        }
    }
}

#[test]
fn at_the_memory_limit_a_script_can_release_but_not_acquire() {
    let server = Server::temporary(&["--in-memory", "--max-memory", "1m"]);
    let mut client = server.client();
    let acquire =
        "redis.pcall('hincrby', KEYS[1], 'me', 1); return redis.call('pexpire', KEYS[1], 60000)";
    let mut acquire = (0..).map(|number| client.ask(&eval(acquire, &format!("1 lock{number}"))));
    let refusal = acquire.find(|reply| *reply != Number(1));
    let refusal = refusal.expect("it is endless");
    assert!(is_error(&refusal, "OOM"), "`pcall` does not hide it");
    let value = "v".repeat(2000);
    for command in [
        "HSET lock0 you",
        "HSET lock0 me",
        "RPUSH list",
        "ZADD zset 1",
        "MSET a 1 b",
    ] {
        client.assert_error(&format!("{command} {value}"), "OOM");
    }
    let semaphore =
        "redis.call('zremrangebyscore', KEYS[1], 0, 1); redis.call('zadd', KEYS[1], 2, ARGV[1])";
    client.assert_error(&eval(semaphore, &format!("1 zset {value}")), "OOM");
    client.assert_reply("EXISTS list zset a", 0);
    client.assert_reply("HINCRBY lock0 me 1000", 1001);
    let release =
        "redis.call('hincrby', KEYS[1], 'me', -1); return redis.call('set', KEYS[2], ARGV[1])";
    let mut replies =
        (0..).map(|number| client.ask(&eval(release, &format!("2 lock0 latch{number} {value}"))));
    let released = replies
        .position(|reply| reply != text("OK"))
        .expect("it is endless");
    assert!(
        (20..40).contains(&released),
        "the reserve is a sixteenth: {released}"
    );
    assert_eq!(
        client.ask("HGET lock0 me"),
        text(&(1001 - released).to_string()),
        "the last one is undone"
    );
}

/// A server whose next token is `last + 2`.
fn with_tokens_above(last: i64) -> (Server, tempfile::TempDir) {
    let data = tempfile::tempdir().expect("a directory");
    flags(&["--data", data.path().to_str().expect("text")])
        .flags(&["--repair", "1ms", "--tokens-above", &last.to_string()])
        .exits(0, "Start the server");
    let server = Server::start(data.path(), &[]);
    server.client().token("TENURE.LOCK first a PX 1 WAIT 30000");
    (server, data)
}

/// I2. The tokens of `--clock-tokens` and of a restore pass 10^14 in March 2029.
#[test]
fn a_script_turns_a_long_token_into_all_its_digits() {
    let ways = [
        "t .. ''",
        "'' .. t",
        "'' .. t + 1 - 1 .. ''",
        "'' .. tonumber(('%d'):format(t))",
        "tostring(t)",
        "tostring(-t):sub(2)",
        "string.format('%s', t)",
        "string.format('%d', t)",
        "('%s%q'):format('', t):sub(2, -2)",
        "table.concat({t})",
        "table.concat({1, t, 2}, ',', 2, 2)",
        "table.concat({'', ''}, t)",
        "cjson.encode(t)",
        "cjson.encode({token = t}):match('%d+')",
        "cjson.encode({[t] = true, a = true}):match('%d+')",
        "redis.call('echo', t)",
        "string.sub(t, 1, string.len(t))",
        "string.upper(t)",
        "string.rep(t, 1)",
        "string.match(t, '.*')",
        "string.gsub('x', 'x', t)",
        "string.gsub('x', 'x', {x = t})",
        "redis.sha1hex(t) == redis.sha1hex(('%d'):format(t)) and ('%d'):format(t)",
        "select(2, pcall(error, t)):match('%d+$')",
        "select(2, pcall(assert, false, t)):match('%d+$')",
        "loadstring('return ... .. [[]]')(t)",
    ];
    let mut wrong = vec![];
    for last in [10_i64.pow(14) - 2, (1 << 53) - 100] {
        let (server, _data) = with_tokens_above(last);
        let mut client = server.client();
        for way in ways {
            let script = format!(
                "redis.call('del', 'job') \
                 local t = redis.call('tenure.lock', 'job', 'a', 'px', 600000) return {way}"
            );
            let reply = client.ask(&eval(&script, "0"));
            if reply != Text(client.token("TENURE.TOKEN job a").to_string()) {
                wrong.push(format!("{way}: {reply:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_script_that_gets_the_first_long_token_prints_it_exactly_and_has_its_effects_once() {
    let script = "local t = redis.call('tenure.lock', 'first', 'a', 'px', 600000) \
        redis.call('tenure.renew', 'first', 'a', 'px', 600000, 'token', t, 'atleast', 2e14) \
        return redis.call('incr', 'runs') .. ':' .. redis.call('tenure.lock', 'job', 'a', 'px', 600000)";
    let server = Server::in_memory();
    let mut client = server.client();
    let replies = transact(&mut client, &["INCR runs", &eval(script, "0")]);
    let token = client.token("TENURE.TOKEN job a");
    assert_eq!(replies, Array(vec![Number(1), Text(format!("2:{token}"))]));
}

#[test]
fn long_tokens_change_nothing_else_in_a_script() {
    let scripts = [
        "return 1 .. 2 .. 0.1 .. 1e-5 ..1e+20 .. 0xA..'' .. .5 .. 1/3 .. 1e14 + 0.5",
        "return -2 ^ 2 .. #'ab' * 3 .. 7 % 4 == '-463' and'a'..1 or 2",
        r#"return 'a..\'..b' .. "..\\" .. [==[..]]..]==] --[[ .. ' ]] .. 1 -- .. ""#,
        "local a = 1 -- '\rreturn a --\n.. --\na",
        "local t = {a = {'x'}, [1 .. 2] = 3 .. 4; 5 .. 6} return t.a[1]:rep(2):upper() .. t['12']",
        "return type{} .. type'' .. type[[]] .. #{1 .. 2} .. unpack{1, 2}",
        "local a, b = 1 .. 2, 3 a = a .. b b = b .. a return b",
        "local a = 1 .. 2\n(function() end)() return a",
        "return 1 .. (function(...) for i = 1, 2 do if i .. '' then return ... .. i end end end)(3)",
        "local a = '' repeat a = a .. 1 until a .. 2 == '112' return a",
        "local t = setmetatable({}, {__concat = function(a, b) return type(a) .. type(b) end}) \
         return {1 .. t, not t .. t, t .. function() do end end, t .. {}, t .. nil}",
        "return 1 .. .. 2",
        "return 1 ..\n{}",
        "local function f() error('x', 2) end\nf()",
        "error('x')",
        "error('x', 0)",
        "error({err = 'MY x'})",
        "assert(false, 'x')",
        "return {assert(1, 2e14, 3)}",
        "table.concat({1, {}})",
        "string.sub()",
        "tostring()",
        "local t = {2e14} table.concat(t) return t",
    ];
    let short = Server::in_memory();
    let (long, _data) = with_tokens_above(10_i64.pow(14));
    for script in scripts {
        let [expected, found] =
            [&short, &long].map(|server| server.client().ask(&eval(script, "0")));
        assert_eq!(found, expected, "{script}");
    }
}
