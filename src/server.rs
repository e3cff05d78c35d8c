//! A lock server that Redis clients can use, on your own Tokio runtime. `tenure serve` runs the
//! same server.
//!
//! ```
//! use tenure::server::{Server, Storage};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let server = Server::builder(Storage::directory(directory.path()))
//!     .listen(([127, 0, 0, 1], 0))
//!     .password("a long password")
//!     .start()
//!     .await?;
//! println!("clients connect to {}", server.local_addr());
//! server.shutdown().await?;
//! # Ok(())
//! # }
//! ```
//!
//! The server logs through `tracing`. It installs no subscriber and no signal handler, prints
//! nothing, reads no environment variable, and never exits the process. A process can run several
//! servers.
//!
//! Commands run on the runtime's worker threads and never wait for the disk: the log has a thread
//! of its own. In a group, so has Raft. A program that also links SQLite or Lua needs the same
//! version of `libsqlite3-sys` or `mlua`, and Lua 5.1.
//!
//! [The manual](crate::manual::server) says how to use and run the server. [`ServerBuilder`] and
//! [`Storage`] describe its options. The rest of this page is the reference of the protocol.
//!
//! # Lock commands
//!
//! - `TENURE.LOCK name value PX ms [WAIT ms] [SHARED | PERMITS n]` replies with the token, or with
//!   nil if the lock is busy. All holders of a semaphore must give the same `n`. A retry renews the
//!   lock and gets the same token, also while the first request still waits.
//! - `TENURE.RENEW name value PX ms [TOKEN t [ATLEAST n]]` replies 1, or 0 if the lock is lost.
//!   With `TOKEN`, the lock must have that token. `ATLEAST` makes all later tokens higher than `n`.
//! - `TENURE.UNLOCK name value` replies 1 if it has released the lock, and else 0.
//! - `TENURE.TOKEN name value` replies with the token of that holder, field or member, or with nil.
//! - `TENURE.LOCKS cursor [MATCH pattern] [COUNT n]` works as `SCAN`. Each name comes as
//!   `[name, kind, waiters, [[holder, token, ms left or -1] …]]`. The kind is `exclusive`,
//!   `shared`, `permit`, the type of a collection, or `none` if the name has only waiters.
//!
//! A string gets a new token when its value changes. An element of a hash, set or sorted set gets
//! one when it is added. So a reentrant lock keeps its token across its holds.
//!
//! # Redis commands
//!
//! Replies and errors are those of Redis 7.0, in RESP2 and RESP3. `SET … IFEQ`, `DELEX … IFEQ` and
//! `DELIFEQ` are from later versions.
//!
//! - Strings: `SET` `GET` `MGET` `MSET` `MSETNX` `SETNX` `SETEX` `PSETEX` `GETSET` `GETDEL` `GETEX`
//!   `GETRANGE` `STRLEN` `INCR` `INCRBY` `DECR` `DECRBY` `DELEX` `DELIFEQ`
//! - Any key: `DEL` `UNLINK` `EXISTS` `TYPE` `EXPIRE` `PEXPIRE` `EXPIREAT` `PEXPIREAT` `TTL` `PTTL`
//!   `PERSIST` `KEYS` `SCAN` `DBSIZE` `FLUSHDB` `FLUSHALL`
//! - Hashes: `HSET` `HMSET` `HSETNX` `HINCRBY` `HDEL` `HGET` `HMGET` `HEXISTS` `HLEN` `HKEYS`
//!   `HVALS` `HGETALL` `HSCAN`
//! - Sets: `SADD` `SREM` `SCARD` `SISMEMBER` `SMISMEMBER` `SMEMBERS` `SSCAN`
//! - Sorted sets: `ZADD` `ZINCRBY` `ZREM` `ZCARD` `ZCOUNT` `ZSCORE` `ZMSCORE` `ZRANK` `ZREVRANK`
//!   `ZRANGE` `ZREVRANGE` `ZRANGEBYSCORE` `ZREVRANGEBYSCORE` `ZREMRANGEBYSCORE` `ZREMRANGEBYRANK`
//!   `ZPOPMIN` `ZPOPMAX` `ZINTERSTORE` `ZSCAN`
//! - Lists: `LPUSH` `RPUSH` `LPUSHX` `RPUSHX` `LPOP` `RPOP` `BLPOP` `BRPOP` `LMOVE` `BLMOVE`
//!   `RPOPLPUSH` `BRPOPLPUSH` `LLEN` `LINDEX` `LRANGE` `LTRIM` `LREM`
//! - Messages: `PUBLISH` `SPUBLISH` `PUBSUB`; `SUBSCRIBE` and `UNSUBSCRIBE`, also with `S` and `P`
//! - Scripts: `EVAL` `EVALSHA` `EVAL_RO` `EVALSHA_RO` `SCRIPT`
//! - Transactions: `MULTI` `EXEC` `DISCARD` `WATCH` `UNWATCH`
//! - The connection: `AUTH` `HELLO` `SELECT` `PING` `ECHO` `RESET` `QUIT` `CLIENT`
//! - The server: `INFO` `CONFIG GET` `COMMAND` `TIME` `ROLE` `WAIT` `CLUSTER` `SENTINEL`
//!
//! They differ from Redis in these ways:
//!
//! - `INFO` has `tenure_id`, which is the same at all nodes of one group or cluster. It is `single`
//!   at a single server, and empty at a node that is in no group yet.
//! - `ZRANK`, `ZCOUNT`, and an index into the middle of a list or sorted set take linear time.
//! - `HSCAN`, `SSCAN` and `ZSCAN` give one page. `SCAN` begins again after a restart or failover.
//! - `COMMAND` has no documentation, ACL categories or key specifications. `CLIENT LIST` shows 0
//!   for buffers. Scores can't be hexadecimal.
//! - A point in time, as of `PEXPIREAT`, becomes a TTL when it arrives. Libraries that keep
//!   deadlines as scores still depend on the wall clock.
//! - `WAIT` replies at once, since each reply has waited for a majority. Outside of a transaction,
//!   `WAIT 0 0` is an error unless the client has named another library than Redisson. That keeps
//!   Redisson from retrying a release.
//!
//! # Transactions and scripts
//!
//! No other command runs during a transaction or a script, and no lock expires. TTLs run on,
//! though. A crash leaves all of the changes or none.
//!
//! - In a transaction, a command that would wait replies nil at once. A deleted lock goes to its
//!   first waiter, even if a later command of the transaction asks for it.
//! - `WATCH` counts a new leader, or the move of a shard, as a change.
//! - Scripts have `redis`, `string`, `table`, `math`, `coroutine`, `cjson` and `bit`, but not
//!   `cmsgpack` or `struct`. They can't reach files or processes, or load bytecode.
//! - A script that raises an error keeps its changes, as in Redis. One that reaches a limit, or
//!   gets `OOM`, `MISCONF` or `LOADING`, is undone. `pcall` does not catch that. There is no `BUSY`
//!   state.
//! - The scripts that take permits of Redisson's `RSemaphore` are refused, unless
//!   [`redisson_semaphores`](ServerBuilder::redisson_semaphores) is on.
//! - Scripts of more than 20 ms take turns, so that a renewal usually waits for only one of them.
//! - Scripts of `SCRIPT LOAD` survive restarts and failovers, up to the batch size in all. Others,
//!   and all in a cluster, are only cached.
//! - In a cluster, a script with keys can use only their shard. The changes of a script without
//!   keys are atomic in each shard.
//! - Once a token has reached 10^14, scripts print integers from there to 2^53 in full, where Redis
//!   prints `1e+14`. Lua's numbers are not exact above 2^53, so don't raise tokens that far.
//!
//! # Messages
//!
//! A subscriber gets a message only after the changes before it have committed.
//!
//! In a group, subscribers get each message at any node. A node that has missed messages
//! disconnects its subscribers. For 30 s after a node has gone or the master has changed, a new
//! subscriber first gets the messages that scripts have published since, so it may get one twice.
//! `PUBLISH` and `PUBSUB` count the subscribers of all nodes that answer within 2 s. In a script or
//! transaction, they count those of the leader. A transaction can't subscribe there.
//!
//! In a cluster, messages and counts are those of one node. `SSUBSCRIBE` and `SPUBLISH` go to the
//! channel's shard, and subscribers are not told when that moves. `PUBSUB NUMSUB` is refused.
//!
//! # Sentinel
//!
//! Each node of a group answers `SENTINEL` with `GET-MASTER-ADDR-BY-NAME`, `MASTER`, `MASTERS`,
//! `REPLICAS`, `SLAVES`, `SENTINELS`, `CKQUORUM`, `MYID` and `FAILOVER`. The master's name is that
//! of the group. A node that knows no master replies `CLUSTERDOWN` when it is asked for the
//! address. Nodes publish `+switch-master`, `+sdown`, `-sdown`, `+slave` and `+sentinel`. For a
//! group of one, Redisson needs `setCheckSentinelsList(false)`.
//!
//! In `INFO`, `ROLE` and `HELLO`, all nodes but the master say that they are replicas. They take
//! writes all the same. Replication offsets are 0: `TENURE.GROUP STATUS` has the lag. `CLIENT LIST`
//! and `CLIENT KILL` are about the clients of one node.
//!
//! # Limits
//!
//! Several limits follow the *batch size*. That is a sixteenth of
//! [`max_memory`](ServerBuilder::max_memory), but from 4 to 64 MiB. Each refusal is counted in
//! `tenure_refusals_total`, by its limit, and a warning is logged.
//!
//! Beyond these limits, the connection closes:
//!
//! - An argument may have [`max_argument`](ServerBuilder::max_argument) bytes, or 16 KiB before
//!   `AUTH`.
//! - A request may have the batch size, but at least 16 MiB and 16 times `max_argument`. Each
//!   argument counts 32 bytes more. The same limit holds for the input of a client that waits. An
//!   inline request, or one before `AUTH`, may have 64 KiB.
//! - A client may leave 64 MiB of replies and 32 MiB of messages unread.
//!
//! Beyond these, the command gets an error:
//!
//! - The new locks of a command or script may have the batch size. With renewals and releases, its
//!   changes may have twice as much, and at least 16 MiB.
//! - The commands of a transaction may have the batch size, and so may its changes. It begins no
//!   further script after five times the [time limit](ServerBuilder::script_time_limit).
//! - A collection may have the batch size. Each element counts with the key's name.
//! - The reply of `KEYS`, `SCAN` or `TENURE.LOCKS` may take all of
//!   [`client_memory`](ServerBuilder::client_memory). That of `MGET`, `HMGET`, `CLIENT LIST` or
//!   `EXEC` may take half of it, and 64 MiB at most. That of a script may have 64 MiB, and that of
//!   `PUBSUB CHANNELS` 32 MiB.
//! - In a script, replies and JSON nest up to 64 levels, a pattern has up to 32 KiB, and
//!   `redis.call` takes about 7,900 arguments.
//! - Matching a name or channel may read 1,024 bytes of each pattern, and about four million more
//!   in all. A subscriber whose patterns need more is disconnected.

// Each module uses only those below it, `crate::raft`, and the crate's public API. `.ci/layers`
// checks that there is no cycle.
//
// - `builder`: the options of the public API, and their checks
// - `check`: finds the errors of a start without starting
// - `handle`: `Server`, its start and its graceful shutdown
// - `storage`: `Storage`, which opens a single server, a group's node or a cluster's node
// - `net/`: listeners, TLS, connections, metrics and probes
// - `disconnect`: disconnects the clients when a node can't serve them
// - `exit_delay`: delays the exit of a cluster's node
// - `command/`: the command table, dispatch, and the handlers
// - `node`: the state that all connections share
// - `cluster/`: shards from `node::cluster`, and their logs in its store
// - `sentinel`: a group as Sentinel's clients see it, and its events
// - `router`: finds the shard of a command's keys
// - `group/`: the table on `crate::raft`, and forwarding
// - `standalone`: a single server
// - `recovery`: opens, migrates and repairs a data directory; `legacy/` reads the old formats
// - `lua/`: the interpreter of scripts, and its limits
// - `clients`: the list of connections
// - `keyspace/`: a table that is served, with grants, waiters, subscribers and group commit
// - `table/`: locks as data, and the effects that change them
// - `budget`, `config`, `credentials`, `error`, `frames`, `glob`, `lifecycle`, `limits`,
//   `refusals`, `resp`, `scheduler`, `stats`, `syntax/`, `topology`

mod budget;
mod builder;
mod check;
mod clients;
#[cfg(feature = "cluster")]
mod cluster;
mod command;
mod config;
mod credentials;
mod disconnect;
mod error;
mod exit_delay;
mod frames;
#[cfg(any(fuzzing, test))]
#[doc(hidden)]
pub mod fuzzing;
mod glob;
mod group;
mod handle;
mod keyspace;
mod legacy;
mod lifecycle;
mod limits;
mod lua;
mod net;
mod node;
mod recovery;
mod refusals;
mod resp;
mod router;
mod scheduler;
mod sentinel;
mod standalone;
mod stats;
mod storage;
#[doc(hidden)]
pub mod syntax;
mod table;
mod topology;

pub use self::builder::ServerBuilder;
#[cfg(feature = "cluster")]
pub use self::cluster::ClusterOptions;
pub use self::error::{ErrorKind, ServerError};
pub use self::group::GroupOptions;
pub use self::handle::Server;
#[doc(hidden)]
pub use self::recovery::repair;
pub use self::storage::Storage;
