//! Requests as large as libraries make them, the memory that they may take, and the reports of
//! refusals. Real time.

use std::thread;
use std::time::Duration;

use super::group::Group;
use super::options::command_line;
use super::scripts::eval;
use super::transactions::transact;
use super::{
    Array, Client, Number, Reply, Server, is_error, metric, own_address, text, wait_until,
};

/// For tests of other limits, since a debug build is slow.
const SLOW_SCRIPTS: [&str; 2] = ["--script-time-limit", "60s"];

/// As long as the names by which Redisson tells threads apart.
fn holders(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{number:040}")).collect()
}

/// Gives each reader a key with a TTL of ten minutes, and renews all of them for an hour, in one
/// script.
fn take_and_renew(client: &mut Client, readers: usize) {
    let readers = holders(readers);
    let taken = client.pipeline(
        readers
            .iter()
            .map(|reader| format!("SET {reader} 1 EX 600")),
    );
    assert!(taken.iter().all(|reply| *reply == text("OK")));
    let renew = "local n = 0 for _, it in ipairs(KEYS) do n = n + redis.call('expire', it, 3600) end return n";
    let keys = format!("{} {}", readers.len(), readers.join(" "));
    client.assert_reply(&eval(renew, &keys), number(readers.len()));
    let last = client.ask(&format!("TTL {}", readers[readers.len() - 1]));
    assert!(matches!(last, Number(601..)), "{last:?}");
}

/// Arguments that are these numbers with a suffix, each after a space.
fn numbered(numbers: std::ops::Range<usize>, suffix: &str) -> String {
    let words = numbers.map(|number| format!(" {number}{suffix}"));
    words.collect::<Vec<_>>().concat()
}

fn number(count: usize) -> Reply {
    Number(count.try_into().expect("it is small"))
}

/// A request with that many empty arguments, without its end.
fn unfinished(count: usize) -> String {
    let head = format!("*{}\r\n$6\r\nEXISTS\r\n", count + 2);
    head + &"$0\r\n\r\n".repeat(count)
}

/// The server may close the connection before it has read all.
fn write(client: &mut Client, bytes: &str) {
    let _ = client.write(bytes);
}

#[test]
fn one_script_renews_thousands_of_locks_with_the_default_limits() {
    let server = Server::temporary(&[]);
    take_and_renew(&mut server.client(), 5000);
}

#[test]
fn a_follower_forwards_large_renewals_commands_and_transactions() {
    let group = Group::founded();
    let mut client = group.client(group.roles()[1]);
    let names: Vec<_> = (0..5000).map(|number| format!("{number:0250}")).collect();
    let (last, names) = (&names[4999], names.join(" "));
    take_and_renew(&mut client, 5000);
    client.ask(&format!("SET {last} me EX 600"));
    let exists = format!("EXISTS {names}");
    client.assert_reply(&exists, 1);
    client.ask("MULTI");
    client.ask(&exists);
    client.assert_reply("EXEC", Array(vec![Number(1)]));
}

/// The script keeps the leader busy for longer than a follower waits for a heartbeat, and a new
/// client for an election.
#[test]
fn a_long_script_causes_no_election_and_fails_no_client() {
    for threads in ["1", "2"] {
        let group = Group::new().found_with(&["--script-time-limit", "4s", "--threads", threads]);
        let [leader, one, other] = group.roles();
        let (mut slow, mut holder) = (group.client(one), group.client(other));
        holder.assert_ok("SET lock me NX EX 600");
        let term = || group.metric(leader, "tenure_term").to_string();
        let before = term();
        let script = thread::spawn(move || slow.ask(&eval("while true do end", "0")));
        let keep_renewing = |ask: &mut dyn FnMut(&str) -> Reply| {
            while !script.is_finished() {
                assert_eq!(ask("EXPIRE lock 600"), Number(1));
                thread::sleep(Duration::from_millis(20));
            }
        };
        let address = group.addresses[other].parse().expect("an address");
        thread::scope(|scope| {
            scope.spawn(|| keep_renewing(&mut |command| holder.ask(command)));
            keep_renewing(&mut |command| Client::connect(address).ask(command));
        });
        let stopped = script.join().expect("the client has got a reply");
        assert!(
            is_error(&stopped, "ERR The script was stopped"),
            "{stopped:?}"
        );
        holder.assert_reply("EXPIRE lock 600", 1);
        assert_eq!(term(), before);
    }
}

/// The renewal writes more than the 4 MiB that the new locks of one script may take here.
#[test]
fn locks_that_were_taken_one_by_one_are_renewed_at_once_with_little_memory() {
    let options = [&["--max-memory", "16m"][..], &SLOW_SCRIPTS].concat();
    let server = Server::temporary(&options);
    take_and_renew(&mut server.client(), 38_000);
}

#[test]
fn one_lock_of_fifty_thousand_values_is_taken_survives_a_crash_and_is_released() {
    let data = tempfile::tempdir().expect("a directory");
    let options = [&["--max-memory", "1g"][..], &SLOW_SCRIPTS].concat();
    let each = |command: &str| {
        let script = format!(
            "local n = 0 for _, it in ipairs(ARGV) do n = n + redis.call({command}) end return n"
        );
        eval(&script, &format!("1 multi {}", holders(50_000).join(" ")))
    };
    let server = Server::start(data.path(), &options);
    let take = each("'hset', KEYS[1], it, 'me', it .. ':until', 1, it .. ':count', 1");
    server.client().assert_reply(&take, 150_000);
    server.kill();
    let server = Server::start(data.path(), &options);
    let release = each("'hdel', KEYS[1], it, it .. ':until', it .. ':count'");
    server.client().assert_reply(&release, 150_000);
}

/// The first command fills the open batch, and the others arrive before it has been written.
#[test]
fn a_command_behind_a_full_batch_waits_and_is_not_refused() {
    let options = [&["--max-memory", "16m"][..], &SLOW_SCRIPTS].concat();
    let server = Server::temporary(&options);
    let mut clients: Vec<_> = (0..6).map(|_| server.client()).collect();
    clients[0].ask(&format!("SET lock {}", "v".repeat(60_000)));
    let renew = "for i = 1, 100 do redis.call('pexpire', KEYS[1], 600000 + i) end return 1";
    let renew = eval(renew, "1 lock");
    for client in &mut clients[1..] {
        client.send(&renew);
    }
    let renewed = transact(&mut clients[0], &["PEXPIRE lock 600000"]);
    assert_eq!(renewed, Array(vec![Number(1)]));
    for client in &mut clients[1..] {
        assert_eq!(client.read(), Number(1));
    }
}

#[test]
fn empty_arguments_count_against_the_size_of_a_request() {
    let server = Server::temporary(&["--in-memory", "--max-memory", "64m"]);
    let mut client = server.client();
    write(&mut client, &(unfinished(400_000) + "$0\r\n\r\n"));
    assert_eq!(client.read(), Number(0));
    write(&mut client, &unfinished(500_000));
    let error = "ERR Protocol error: a command of more than 16777216 bytes: split it";
    assert!(is_error(&client.read(), error));
}

#[test]
fn unfinished_requests_share_a_budget_and_small_ones_go_on() {
    let server = Server::temporary(&["--in-memory", "--max-memory", "64m"]);
    let word = format!("$60000\r\n{}\r\n", "a".repeat(60_000));
    let large = format!("*252\r\n$6\r\nEXISTS\r\n{}", word.repeat(250));
    let mut clients: Vec<_> = (0..5).map(|_| server.client()).collect();
    for client in &mut clients {
        write(client, &large);
    }
    let mut other = server.client();
    wait_until(|| other.field("INFO", "tenure_refusals").parse().ok() >= Some(2_u8));
    other.assert_reply(&format!("EXISTS{}", " a".repeat(9000)), 0);
    let mut answered = 0;
    for client in &mut clients {
        write(client, &word);
        match client.read() {
            Number(0) => answered += 1,
            other => assert!(is_error(&other, "OOM the buffers of all"), "{other:?}"),
        }
    }
    assert!((2..=3).contains(&answered), "the budget is 48 MiB");
    write(&mut other, &(large + &word));
    assert_eq!(other.read(), Number(0), "the budget is free again");
}

#[test]
fn many_arguments_can_not_multiply_the_memory_of_a_request() {
    let server = Server::temporary(&["--max-memory", "16m"]);
    let (mut client, long) = (server.client(), "n".repeat(60_000));
    let numbers = |each| numbered(0..150_000, each);
    client.ask(&format!("HSET {long} f 0"));
    for (command, error) in [
        (
            format!("HSET {long}{}", " f 1 f 2".repeat(5000)),
            "OOM the command changes too much",
        ),
        (format!("MSET{}", numbers(" v")), "OOM"),
        (
            format!("BLPOP{} 1", numbers("")),
            "OOM the command waits for too many",
        ),
        (format!("SUBSCRIBE{}", numbers("")), "OOM"),
    ] {
        client.assert_error(&command, error);
    }
    client.assert_reply("DBSIZE", 1);
}

#[test]
fn before_authentication_a_password_may_be_as_long_as_in_redis_and_a_request_is_small() {
    let password = "p".repeat(16_384);
    let server = Server::temporary(&["--in-memory", "--password", &password]);
    server.client().assert_ok(&format!("AUTH {password}"));
    for request in [
        "*2\r\n$4\r\nAUTH\r\n$16385\r\n",
        "*3000\r\n",
        &unfinished(2000),
    ] {
        let mut client = server.client();
        write(&mut client, request);
        let reply = client.read();
        assert!(
            matches!(&reply, Reply::Error(why) if why.ends_with("authenticate first")),
            "{reply:?}"
        );
        assert!(client.is_closed());
    }
}

#[test]
fn a_length_of_21_digits_is_an_error_and_does_not_make_the_server_read_for_ever() {
    let server = Server::temporary(&["--in-memory", "--password", "secret"]);
    let mut client = server.client();
    write(&mut client, &format!("*{}\r\n", "9".repeat(21)));
    assert!(is_error(&client.read(), "ERR Protocol error"));
}

#[test]
fn each_refusal_for_a_limit_is_counted_and_the_first_is_logged_without_the_request() {
    let metrics = own_address();
    let mut launch = command_line("--in-memory --max-memory 8m --max-waiting 0 --script-memory 2m")
        .flags(&["--metrics", &metrics]);
    let server = launch.start();
    let (long, mut client) = ("secret".repeat(10_000), server.client());
    let members = |from| numbered(from..from + 60, "");
    client.ask(&format!("SET secret {long}"));
    client.ask(&format!("SADD {long}{}", members(0)));
    let watches = numbered(0..80, &long);
    for (limit, command) in [
        ("argument", format!("GET {long}{long}")),
        ("request", format!("DEL{}", format!(" {long}").repeat(300))),
        ("collection", format!("SADD {long}{}", members(60))),
        (
            "memory",
            format!("SADD {long}2{}{}", members(0), members(60)),
        ),
        ("pattern", format!("KEYS *{}x", &long[..6000])),
        ("reply", format!("MGET{}", " secret".repeat(1200))),
        ("script", eval("return string.rep('secret', 1e6)", "0")),
        ("transaction", format!("WATCH{watches}")),
        ("waiting", "TENURE.LOCK secret me PX 1000 WAIT 1000".into()),
    ] {
        let name = format!("tenure_refusals_total{{limit=\"{limit}\"}}");
        for count in 1..=2 {
            let reply = server.client().ask(&command);
            assert!(matches!(reply, Reply::Error(_)), "{limit}");
            assert_eq!(
                metric(&metrics, &name).to_string(),
                count.to_string(),
                "{limit}: {reply:?}"
            );
        }
        let is_line = |line: &str| {
            line.contains("refused at a limit")
                && line.contains(&format!("limit=\"{limit}\" total=1"))
        };
        wait_until(|| launch.log().lines().any(is_line));
    }
    assert_eq!(client.field("INFO", "tenure_refusals"), "18");
    assert!(!launch.log().contains("secret"), "{}", launch.log());
}
