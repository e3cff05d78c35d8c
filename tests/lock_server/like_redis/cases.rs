//! Chosen cases: the edges of numbers, options and the protocol.

use super::{Servers, compare};

#[test]
fn credentials_are_an_error_if_no_password_is_set() {
    compare(&["AUTH x; AUTH default x; AUTH ann x; AUTH a b c; AUTH; HELLO 3 AUTH ann x; GET a"]);
}

#[test]
fn nothing_runs_or_is_queued_before_the_password() {
    let servers = Servers::with(&["--requirepass", "secret"], &["--password", "secret"]);
    servers.connect(2).compare(
        "MULTI; SET a x; EXEC; WATCH a; GET; NONE; COMMAND; AUTH x; AUTH secret; AUTH x; GET a; MULTI; SET a x; \
         RESET; EXEC; GET a; AUTH default secret; GET a",
    );
}

#[test]
fn a_command_that_is_refused_or_discarded_has_no_effect() {
    compare(&[
        "SET k x; MULTI; DEL k; EXEC; GET k",
        "SET k x; MULTI; DEL k; DISCARD; GET k; EXEC; DISCARD",
        "SET k x; MULTI; DEL k; NONE a b; EXEC; MULTI; GET; DEL k; EXEC; MULTI; DEL k; CLIENT NONE; EXEC; GET k",
        "SET k x; MULTI; DEL k; EXEC now; EXEC; MULTI; DEL k; RESET; EXEC; GET k",
        "MULTI; MULTI; WATCH k; UNWATCH; SET k x PX 0; PING a b; SELECT 1; SET k y; BLPOP s 0; EXEC; GET k",
        "WATCH k; SET k x; DEL k; MULTI; EXEC; WATCH k; FLUSHALL; MULTI; EXEC",
        "WATCH k; EXEC; DISCARD; SET k x; WATCH k; MULTI; UNWATCH; EXEC",
    ]);
}

#[test]
fn a_flush_with_a_wrong_argument_deletes_nothing() {
    compare(&["SET k x; FLUSHDB 5; FLUSHALL 0; FLUSHDB SYNC x; GET k; FLUSHDB async; GET k"]);
}

#[test]
fn ttls_are_read_as_by_redis() {
    let numbers = "9223372036854775807 9223372036854775808 -9223372036854775808 9000000000000000000 \
                   9223372036854775 20000000000000 0 -0 -1 +500000 0500000 500000.0 5e5 x ";
    let commands = [
        "SET k y PX #",
        "SET k y EX #",
        "SET k y NX PX #",
        "SETEX k # y",
        "PSETEX k # y",
        "GETEX k EX #",
        "GETEX none PX #",
        "PEXPIRE k #",
        "EXPIRE k #",
        "EXPIRE none #",
        "SELECT #",
    ];
    let cases = numbers.split(' ').flat_map(|number| {
        commands.map(|command| format!("SET k x; {}; GET k; TTL k", command.replace('#', number)))
    });
    compare(&cases.collect::<Vec<_>>());
}

#[test]
fn the_largest_integers_are_read_as_by_redis() {
    let numbers = "9223372036854775807 9223372036854775808 -9223372036854775807 -9223372036854775808 4294967296";
    let commands = [
        "SET k #; INCR k; DECR k; DECR k; INCRBY k #; DECRBY k #; DECRBY k #; GET k",
        "HSET k a # b 1; HINCRBY k a 1; HINCRBY k a -2; HINCRBY k b #; HGETALL k",
        "SET k abc; GETRANGE k 0 #; GETRANGE k # -1; GETRANGE k # #",
        "RPUSH k a b a c d; LINDEX k #; LRANGE k 0 #; LRANGE k # -1; LTRIM k 1 #; LTRIM k # -2; LPOP k #; LLEN k",
        "ZADD k 1 a 2 b 3 c; ZRANGE k 0 #; ZREVRANGE k # -1; ZRANGEBYSCORE k 0 # LIMIT 1 #; \
         ZRANGEBYSCORE k 0 9 LIMIT # 1; ZREMRANGEBYRANK k 2 #; ZPOPMAX k #; ZINTERSTORE k # k",
        "SET k x; EXPIREAT k #; EXISTS k; SET k x; PEXPIREAT k #; EXISTS k; SET k x; GETEX k PXAT #; EXISTS k",
    ];
    let cases = numbers
        .split(' ')
        .flat_map(|number| commands.map(|command| command.replace('#', number)));
    compare(&cases.collect::<Vec<_>>());
}

#[test]
fn scores_are_read_and_written_as_by_redis() {
    let numbers = "0 -0 +1 01 1. .5 . 1e 1E2 1e+2 0.1 0.30000000000000004 1e15 1e16 1e17 123456789012345678 1e-4 1e-5 \
                   9007199254740993 4.9e-324 1.7976931348623157e308 1e309 -1e309 1e-400 0e999 inf +INF -Infinity infx \
                   nan -nan \t1 1\t ( (1 ((1 1_0 ";
    let case = "ZADD k # a; ZSCORE k a; ZINCRBY k # a; ZADD k 1 b; ZCOUNT k # inf; ZRANGEBYSCORE k -inf (# WITHSCORES; \
                ZINTERSTORE j 1 k WEIGHTS #; ZRANGE j 0 -1 WITHSCORES";
    let cases = numbers.split(' ').map(|number| case.replace('#', number));
    compare(&cases.collect::<Vec<_>>());
}

/// Redis defines the result only if all scores are equal.
#[test]
fn ranges_of_members_are_read_as_by_redis() {
    let bounds = ["-", "+", "[b", "(b", "[bb", "(i", "[", "(", "b", "+a", ""];
    let mut cases = vec![];
    for members in ["0 a 0 b 0 c", "0 a 0 b 0 ba 0 c 0 d 0 e 0 f 0 g 0 h 0 i 0 "] {
        let mut commands = vec![format!("ZADD k {members}")];
        for (min, max) in bounds.iter().flat_map(|min| bounds.map(|max| (min, max))) {
            let options = ["", " REV", " LIMIT 1 2", " REV LIMIT 1 -1"];
            commands.extend(options.map(|option| format!("ZRANGE k {min} {max} BYLEX{option}")));
        }
        cases.push(commands.join("; "));
    }
    compare(&cases);
}

pub(super) const OPTIONS: &[&str] = &[
    "SET k x PXAT 1; EXISTS k; SET k x; SET k y NX EXAT 1; SET k y EXAT 1 GET; GET k; SET k x PXAT 0",
    "SET k x PXAT 9223372036854775807; SET k y EXAT 9223372036854775807; GET k; PERSIST k",
    "SET k x PX 5 px 600000000; TTL k; SET k x PX 5 EX 5; SET k x PX x none; SET k x KEEPTTL PX x; SET k x NX NX",
    "SET k x EX 10000; EXPIRE k 30000 XX GT; EXPIRE k x none; EXPIRE k 1 NX XX; EXPIRE k 1 GT LT; TTL k",
    "BLMOVE a b LEFT UP 0; BLMOVE a b LEFT LEFT x; BLMOVE a b LEFT LEFT 0.01; BRPOPLPUSH a b 0.01; MULTI; BRPOPLPUSH a b 0; EXEC; SET b x; RPUSH a 1; BRPOPLPUSH a b 0; BRPOPLPUSH b a 0",
    "BLPOP a x; BLPOP a -1; BLPOP a nan; BLPOP a b 0.01; SET b x; BLPOP a b 0",
    "HELLO x; HELLO 4; HELLO 2 AUTH a; HELLO 2 none; HELLO 2 SETNAME a\tb; RESET now; ECHO; INFO none; INFO cluster",
    "CLIENT; CLIENT GETNAME; CLIENT SETNAME; CLIENT SETNAME é; CLIENT SETNAME a; CLIENT GETNAME; RESET; CLIENT GETNAME",
    "SCRIPT none; SCRIPT EXISTS; SCRIPT FLUSH x; SCRIPT LOAD; SCRIPT KILL; EVAL x -1; EVAL x 1; EVALSHA x x",
    "CONFIG; CONFIG GET; CONFIG GET databases; CONFIG GET none; CLUSTER INFO; READONLY; AVeryLongUnknownCommand a",
    "COMMAND none; COMMAND INFO none; COMMAND GETKEYS DEL a b; COMMAND GETKEYS none a; COMMAND GETKEYS PING a",
    "ZRANGE k - + BYLEX WITHSCORES; ZRANGE k - + BYLEX BYSCORE; ZRANGE k 0 1 REV REV; ZREVRANGE k - + BYLEX",
    "ZADD k 1 a; ZINTERSTORE j 1 k WITHSCORES; ZINTERSTORE j 1 k AGGREGATE x; ZINTERSTORE j 1 k WEIGHTS; ZINCRBY k NX a",
    "ZADD a 0.1 m 1 n 1 o; ZADD b 0.2 m 1 n; ZADD c 0.3 m; ZINTERSTORE k 3 a b c; ZSCORE k m",
    "ZADD a inf m; ZADD b 5 m; ZINTERSTORE k 2 b a WEIGHTS 1 0; ZSCORE k m; ZINTERSTORE k 2 a b WEIGHTS 0 1; ZSCORE k m",
    "RPUSH a 1 2 3; BLPOP b a 0; BRPOP a b 1.5; MULTI; BRPOP a 0; BRPOP a 0; EXEC; BRPOP a 0.001; BLPOP a 1e400",
    "SET k x; GETEX k PERSIST PERSIST; GETEX k EX 5 EX 10000; TTL k; GETEX k EX 5 PX 5; GETEX k NX; GETEX k KEEPTTL",
    "SCAN  COUNT 10000; SCAN 0 COUNT 0; SCAN 0 MATCH; SCAN 0 TYPE none; SCAN 18446744073709551616; HSCAN k 0 NONE",
];

#[test]
fn options_and_subcommands_are_read_as_by_redis() {
    compare(OPTIONS);
}

pub(super) const CONNECTIONS: &[&str] = &[
    "HELLO; HELLO 3 SETNAME a; CLIENT GETNAME; HELLO; HELLO 2; AUTH x; FLUSHALL SYNC; QUIT",
    "ROLE; WAIT 0 1; WAIT x 0; WAIT 0 x; WAIT 0 -1; MULTI; WAIT 0 0; WAIT 1 0; EXEC; TIME now",
    "CLIENT LIST TYPE master; CLIENT LIST TYPE x; CLIENT LIST ID x; CLIENT LIST ID 999999; CLIENT LIST x",
    "CLIENT KILL x; CLIENT KILL ID 999999; CLIENT KILL ID 0; CLIENT KILL ID x; CLIENT KILL TYPE x; CLIENT KILL a b; \
     CLIENT KILL SKIPME x; CLIENT KILL ID 999999 x; CLIENT KILL TYPE pubsub; CLIENT KILL USER nobody",
    "CONFIG GET DATABASES; CONFIG GET save timeout maxmemory-pol*; CONFIG GET save save; COMMAND DOCS none",
    "COMMAND GETKEYS EVAL x 2 a b c; COMMAND GETKEYS EVAL x 0; COMMAND GETKEYS EVAL x 3 a; COMMAND GETKEYS MSET a 1 b 2; \
     COMMAND GETKEYS ZINTERSTORE a 2 b c; COMMAND GETKEYS ZINTERSTORE a 3 b; COMMAND GETKEYS GET a b; \
     COMMAND GETKEYS SPUBLISH a b; COMMAND GETKEYS SSUBSCRIBE a; COMMAND GETKEYS PUBLISH a; COMMAND GETKEYS GET",
    "COMMAND LIST FILTERBY PATTERN HGETA*; COMMAND LIST FILTERBY PATTERN script|l*; COMMAND LIST x",
    "FUNCTION FLUSH; FUNCTION FLUSH async; FUNCTION FLUSH x; FUNCTION",
    "CLUSTER SLOTS; CLUSTER SHARDS; CLUSTER NODES; CLUSTER MYID; CLUSTER KEYSLOT a; ASKING; READWRITE",
];

#[test]
fn commands_about_the_connection_and_the_server_are_answered_as_by_redis() {
    compare(CONNECTIONS);
}

#[test]
fn patterns_are_read_as_by_redis() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut word = |letters: &str, most| -> String {
        (0..random.usize(..=most))
            .filter_map(|_| random.choice(letters.bytes()).map(char::from))
            .collect()
    };
    let mut commands = vec!["SET k x; KEYS [k]".to_owned()];
    commands.extend((0..60).map(|_| format!("SET {} x", word("aabck[]^-\\*", 3))));
    commands.extend((0..2_000).map(|_| format!("KEYS {}", word("ack[[]]^-\\**?", 7))));
    compare(&[commands.join("; ")]);
}

#[test]
fn quotes_and_malformed_requests_are_read_as_by_redis() {
    let servers = Servers::start();
    let mut random = fastrand::Rng::with_seed(1);
    let pieces = ["\"", "\"", "'", "\\", " ", "a", "n", "\\x41", "\\x4"];
    let lines = (0..500).map(|_| {
        let line: String = (0..random.usize(..7))
            .filter_map(|_| random.choice(pieces))
            .collect();
        format!("ECHO {line}")
    });
    let chosen = [
        r#"ECHO "a\x41\n\" b""#,
        r"ECHO 'a\'\n'",
        "*x",
        "*+1",
        "*1\r\n$04\r\nPING",
        "*1\r\n:1",
    ];
    for request in chosen.map(String::from).into_iter().chain(lines) {
        let [expected, answer] = servers.connect(2).sides.map(|mut side| {
            side.write(&format!("{request}\r\nQUIT\r\n"));
            std::io::read_to_string(side.0).expect("it is closed")
        });
        assert_eq!(answer, expected, "{request}");
    }
}

#[test]
fn requests_with_many_arguments() {
    let words = |count: usize| {
        (0..count)
            .map(|number| format!("w{number}"))
            .collect::<Vec<_>>()
            .join(" ")
    };
    let many = words(20_000);
    let mut cases = vec![
        format!("MSET {many}; EXISTS {many}; MGET {many}; DEL {many}"),
        format!("SADD k {many}; SMISMEMBER k {many}; SREM k {many}"),
        format!("EVAL return{{#KEYS,#ARGV,ARGV[#ARGV]}} 10000 {many}"),
    ];
    // Lua's stack has 8,000 slots.
    for count in [7900, 8000] {
        let script = "return(redis.call('sadd',KEYS[1],unpack(ARGV)))";
        cases.push(format!("EVAL {script} 1 k {}", words(count)));
    }
    compare(&cases);
}
