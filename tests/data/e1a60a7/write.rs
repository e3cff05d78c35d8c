//! Writes the fixtures that lie directly in this directory. Commit e1a60a7 has stored them, so this program is built
//! with that commit, and not with the current one:
//!
//! ```console
//! $ git worktree add ../e1a60a7 e1a60a7
//! $ cp tests/data/e1a60a7/write.rs ../e1a60a7/examples/write.rs
//! $ cd ../e1a60a7
//! $ cargo build --features cluster,redis --bin tenure --example write
//! $ target/debug/examples/write written target/debug/tenure
//! ```

#[path = "../tests/common/servers.rs"]
mod servers;

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{self, Stdio};
use std::time::Duration;
use std::{env, fs, thread};

use rusqlite::types::Value as Sql;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tenure::recipes::{Once, once};
use tenure::replica::{Command, Replica};
use tenure::{
    Checkpoint, FencingToken, HashSeed, LockManager, ManualClock, Mode, OwnerId, Timestamp,
};
use tokio::runtime::Runtime;

type Written<T = ()> = Result<T, Box<dyn Error>>;

const SECOND: Duration = Duration::from_secs(1);

fn main() -> Written {
    let mut arguments = env::args_os().skip(1).map(PathBuf::from);
    let directory = arguments.next().ok_or("name a directory")?;
    let program = arguments
        .next()
        .ok_or("name the program `tenure`")?
        .canonicalize()?;
    fs::create_dir_all(&directory)?;
    env::set_current_dir(directory)?;
    manager()?;
    replica()?;
    once_in_sqlite()?;
    let runtime = Runtime::new()?;
    once_in_postgres(&runtime)?;
    cluster_in_etcd(&program, &runtime)?;
    cluster_in_postgres(&program)
}

fn store(name: &str, value: &impl serde::Serialize) -> Written {
    Ok(fs::write(name, serde_json::to_string(value)? + "\n")?)
}

/// Stores a JSON array with one element on each line.
fn store_rows(name: &str, rows: impl IntoIterator<Item = Value>) -> Written {
    let rows: Vec<String> = rows.into_iter().map(|row| row.to_string()).collect();
    Ok(fs::write(name, format!("[\n{}\n]\n", rows.join(",\n")))?)
}

/// Stores both forms of a checkpoint, which must have that format, and its leases as this version lists them.
fn store_checkpoint(of: &str, format: u8, checkpoint: &Checkpoint) -> Written {
    let bytes = checkpoint.to_bytes();
    assert_eq!(bytes[8], format);
    fs::write(format!("{of}-{format}.checkpoint"), bytes)?;
    store(&format!("{of}-{format}.json"), checkpoint)?;
    let leases = checkpoint
        .leases()
        .map(|it| json!([it.key, it.owner, it.token, it.mode, it.remaining]));
    store_rows(&format!("{of}-{format}.leases.json"), leases)
}

/// Format 2 has leases whose entries differ. Format 3 has those too, the intention modes, and a transaction.
fn manager() -> Written {
    let clock = ManualClock::new();
    let locks = LockManager::builder()
        .clock(clock.clone())
        .hash_seed(HashSeed::new(0x7465_6e75_7265))
        .build()?;
    let acquire = |key: &str, owner: u64, seconds: u32| locks.acquire(key, owner, seconds * SECOND);
    // The highest token is that of no saved lease.
    acquire("released", 1, 1)
        .at_least(FencingToken::new(70_000)?)
        .try_now()?
        .release()?;
    acquire("kept free", 1, 1)
        .min_hold(35 * SECOND)
        .try_now()?
        .release()?;
    for request in [
        acquire("a name of more than fifteen bytes", 1, 30),
        acquire("permit", 2, 50).permit(3),
        acquire("entries", 3, 10).reentrant(),
        acquire("entries", 3, 60).reentrant(),
        acquire("entries", 3, 30).reentrant(),
        acquire("modes", 4, 40).reentrant(),
        acquire("modes", 4, 40).reentrant().shared(),
        acquire("lock-delay", 5, 15).reentrant(),
        acquire("lock-delay", 5, 15)
            .reentrant()
            .lock_delay(25 * SECOND),
    ] {
        request.try_now()?.detach();
    }
    clock.advance(3 * SECOND);
    locks.advance();
    store_checkpoint("manager", 2, &locks.checkpoint())?;

    acquire("IS", 6, 20)
        .mode(Mode::IntentionShared)
        .try_now()?
        .detach();
    acquire("SIX", 7, 20)
        .mode(Mode::SharedIntentionExclusive)
        .try_now()?
        .detach();
    acquire("SIX", 8, 25)
        .mode(Mode::IntentionShared)
        .try_now()?
        .detach();
    let space = locks.space("index");
    let mut transaction = locks.transaction(9, 45 * SECOND);
    transaction.try_lock("IX", Mode::IntentionExclusive)?;
    transaction.try_lock("row", Mode::Exclusive)?;
    transaction.try_lock_at(&space, 5, Mode::Exclusive)?;
    transaction.try_lock_range(&space, 10..20, Mode::Shared)?;
    store_checkpoint("manager", 3, &locks.checkpoint())
}

fn postcard_of(value: &impl serde::Serialize) -> Written<String> {
    Ok(postcard::to_allocvec(value)?
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect())
}

/// A log with the commands, modes and outcomes that 80aec5f lacks, and two checkpoints from the middle of it.
fn replica() -> Written {
    let mut replica = Replica::new(HashSeed::new(7))?;
    let [a, b, c, d, e] = ["a", "b", "c", "d", "e"].map(|name| replica.key(name));
    let token = |index| FencingToken::new(index).expect("it is above zero");
    let acquire = |key, owner, seconds: u32, mode| Command::Acquire {
        key,
        owner: OwnerId(owner),
        ttl: seconds * SECOND,
        mode,
        reentrant: false,
        lock_delay: Duration::ZERO,
        min_hold: Duration::ZERO,
    };
    let upgrade = |key, index| Command::Upgrade {
        key,
        token: token(index),
        ttl: 30 * SECOND,
    };
    let (x, s) = (Mode::Exclusive, Mode::Shared);
    let (is, ix) = (Mode::IntentionShared, Mode::IntentionExclusive);
    let six = Mode::SharedIntentionExclusive;
    // The index, the seconds, and the command.
    let log = [
        (10, 100, acquire(a, 1, 10, x).reentrant()),
        (20, 101, acquire(a, 1, 60, s).reentrant()),
        (30, 101, acquire(b, 2, 10, x).lock_delay(30 * SECOND)),
        (40, 102, Command::Revoke { key: b }),
        (50, 102, acquire(e, 8, 20, s).reentrant()),
        (60, 102, acquire(e, 8, 25, s).reentrant()),
        // The checkpoint of format 2.
        (70, 103, acquire(c, 3, 20, is)),
        (80, 103, acquire(c, 4, 30, ix)),
        (90, 103, acquire(d, 5, 20, six)),
        // The checkpoint of format 3.
        (100, 104, acquire(b, 6, 10, x)),
        (110, 104, Command::LiftDelay { key: b }),
        (120, 104, Command::LiftDelay { key: b }),
        (130, 104, acquire(b, 6, 10, x)),
        (140, 105, acquire(c, 7, 10, s)),
        (150, 105, upgrade(c, 80)),
        (160, 105, Command::release(c, token(80))),
        (170, 105, acquire(c, 7, 10, s)),
        (180, 106, acquire(d, 7, 10, ix)),
        (190, 106, acquire(d, 7, 10, is)),
        (200, 107, Command::release(a, token(10))),
        (210, 107, acquire(a, 7, 10, x)),
        (220, 107, Command::release(a, token(10))),
        (230, 107, acquire(a, 7, 10, x)),
        (240, 108, upgrade(e, 50)),
        (250, 108, Command::release(e, token(240))),
        (260, 108, acquire(e, 7, 10, x)),
        (270, 124, acquire(d, 7, 10, x)),
    ];
    let mut entries = Vec::new();
    for (index, seconds, command) in log {
        let now = Timestamp::ZERO.saturating_add(Duration::from_secs(seconds));
        let outcome = replica.apply(&command, now, index)?;
        entries.push(json!({
            "index": index,
            "now": now,
            "command": command,
            "command_postcard": postcard_of(&command)?,
            "outcome": outcome,
            "outcome_postcard": postcard_of(&outcome)?,
        }));
        match index {
            60 => store_checkpoint("replica", 2, &replica.checkpoint())?,
            90 => store_checkpoint("replica", 3, &replica.checkpoint())?,
            _ => {}
        }
    }
    store_rows("replica.log.json", entries)
}

fn once_in_sqlite() -> Written {
    let mut database = rusqlite::Connection::open("once.sqlite")?;
    database.execute_batch("PRAGMA page_size = 512")?;
    database.execute_batch(once::sqlite::CREATE_TABLE)?;
    let payments = Once::new(&LockManager::new(), "payments", 30 * SECOND);
    for (key, outcome) in [
        ("text", Sql::Text("receipt 1".into())),
        ("number", Sql::Integer(125)),
        ("bytes", Sql::Blob(vec![0, 255])),
        ("none", Sql::Null),
    ] {
        payments.run_in_sqlite(&mut database, key, |_, _| Ok::<_, rusqlite::Error>(outcome))?;
    }
    Ok(())
}

fn once_in_postgres(runtime: &Runtime) -> Written {
    let server = servers::Postgres::start();
    runtime.block_on(async {
        let (mut client, connection) =
            tokio_postgres::connect(&server.config(), tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        client.batch_execute(once::postgres::CREATE_TABLE).await?;
        let payments = Once::new(&LockManager::new(), "payments", 30 * SECOND);
        for (key, outcome) in [("text", Some("receipt 1".to_owned())), ("none", None)] {
            payments
                .run_in_postgres(&mut client, key, async |_, _| {
                    Ok::<_, tokio_postgres::Error>(outcome)
                })
                .await?;
        }
        Written::Ok(())
    })?;
    dump(&server, "once.sql")
}

/// Stores the database without the server's settings and version.
fn dump(server: &servers::Postgres, name: &str) -> Written {
    let dump = process::Command::new("pg_dump")
        .args([
            "--inserts",
            "--no-owner",
            "--no-privileges",
            "--dbname",
            &server.config(),
        ])
        .output()?;
    assert!(dump.status.success(), "{dump:?}");
    let skipped = ["\n", "--", "\\", "SET ", "SELECT pg_catalog.set_config"];
    let dump = String::from_utf8(dump.stdout)?;
    let lines = dump
        .split_inclusive('\n')
        .filter(|line| !skipped.iter().any(|start| line.starts_with(start)));
    Ok(fs::write(name, lines.collect::<String>())?)
}

/// Runs a node of the cluster `orders`, sends it commands, and ends it with SIGTERM. Returns their replies.
fn node(program: &Path, url: &str, commands: &[String]) -> Written<Vec<redis::Value>> {
    let mut node = process::Command::new(program)
        .args("serve --listen 127.0.0.1:0 --cluster orders --shards 4 --term 30 --store".split(' '))
        .arg(url)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(node.stdout.take().ok_or("no pipe")?).lines();
    let address = lines.find_map(|line| Some(line.ok()?.strip_prefix("listening on ")?.to_owned()));
    let address = address.ok_or("the node has not started")?;
    let mut client = redis::Client::open(format!("redis://{address}"))?.get_connection()?;
    let mut ask = |command: &str| {
        redis::Cmd::new()
            .arg(command.split(' ').collect::<Vec<_>>())
            .query::<redis::Value>(&mut client)
    };
    while !format!("{:?}", ask("CLUSTER INFO")).contains("cluster_state:ok") {
        thread::sleep(SECOND / 10);
    }
    let replies: Result<_, _> = commands.iter().map(|command| ask(command)).collect();
    kill_process(Pid::from_child(&node), Signal::TERM)?;
    assert!(node.wait()?.success());
    Ok(replies?)
}

/// One node grants locks of each kind. A second one takes them over, so that tokens are beyond the first block, and
/// releases one. Stores the name, value and last token of each.
fn cluster(program: &Path, url: &str, tokens: &str) -> Written {
    let mut grants: Vec<String> = (0..8)
        .map(|number| format!("SET lock-{number} mine NX PX 3600000"))
        .collect();
    grants.extend(
        [
            "SET forever mine NX",
            "SET released mine NX PX 3600000",
            "TENURE.LOCK shared a PX 3600000 SHARED",
            "TENURE.LOCK shared b PX 3600000 SHARED",
            "TENURE.LOCK permits a PX 3600000 PERMITS 3",
            "TENURE.LOCK permits b PX 3600000 PERMITS 3",
        ]
        .map(String::from),
    );
    node(program, url, &grants)?;
    let locks: Vec<Vec<&str>> = grants
        .iter()
        .map(|grant| grant.split(' ').skip(1).take(2).collect())
        .collect();
    let mut commands: Vec<String> = locks
        .iter()
        .map(|lock| format!("TENURE.TOKEN {}", lock.join(" ")))
        .collect();
    commands.push("DEL released".into());
    let rows = locks
        .iter()
        .zip(node(program, url, &commands)?)
        .map(|(lock, reply)| match reply {
            redis::Value::Int(token) => json!([lock[0], lock[1], token]),
            other => panic!("{lock:?}: {other:?}"),
        });
    store_rows(tokens, rows)
}

fn cluster_in_etcd(program: &Path, runtime: &Runtime) -> Written {
    let server = servers::Etcd::start();
    let url = server.endpoint().replace("http://", "etcd://");
    cluster(program, &url, "cluster-etcd.tokens.json")?;
    let keys = runtime.block_on(async {
        let mut client = etcd_client::Client::connect([server.endpoint()], None).await?;
        let all = etcd_client::GetOptions::new().with_all_keys();
        client.get("", Some(all)).await
    })?;
    // Keys with a lease of etcd would be gone after a term.
    let lasting = keys.kvs().iter().filter(|pair| pair.lease() == 0);
    store_rows(
        "cluster-etcd.json",
        lasting.map(|pair| json!([String::from_utf8_lossy(pair.key()), pair.value()])),
    )
}

fn cluster_in_postgres(program: &Path) -> Written {
    let server = servers::Postgres::start();
    let port = server
        .config()
        .parse::<tokio_postgres::Config>()?
        .get_ports()[0];
    let url = format!("postgres://postgres@127.0.0.1:{port}/postgres");
    cluster(program, &url, "cluster-postgres.tokens.json")?;
    dump(&server, "cluster-postgres.sql")
}
