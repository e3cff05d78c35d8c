//! The options of `tenure stress` and their limits.

use std::path::PathBuf;
use std::time::Duration;

/// The tick of the manager under test, and so the least TTL that it accepts.
pub(super) const TICK: Duration = Duration::from_millis(1);
/// A run ends only when its last lease has ended, so this limits the wait at the end.
const MAX_TTL: Duration = Duration::from_secs(60);
const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// So many keys have checks of their own. With more, the others are held throughout.
pub(super) const CHECKED_KEYS: u32 = 1 << 16;
/// The defaults of `--keys` and `--seconds`.
const KEYS: u32 = 64;
const SECONDS: u64 = 10;
/// The default of `--seconds` with `--soak`.
const SOAK_SECONDS: u64 = 1200;
/// The default of `--keys` with `--spike`.
const SPIKE_KEYS: u32 = 10_000_000;
/// So many leases stay held after a spike.
pub(super) const SPIKE_REST: u32 = 1000;
/// The most leases that a manager can hold at once.
const MAX_LEASES: u32 = 1 << 24;

/// Hammer a manager from many threads while checking every answer that it gives.
///
/// Workers acquire random keys, read and write a resource under the lease, and renew, release,
/// pause past the TTL, or crash (forget the guard). Now and then one revokes another's lease.
/// Checked, at every step and at the end: at most one live lease for a key; tokens that only rise;
/// no early expiry; no lease live past its deadline; no accepted write lost; every lease
/// accounted for; bounded expiry lag; and no leaks.
///
/// With more than 65,536 keys, every key is first acquired under a long lease, so that --keys
/// leases are held at once. Then 65,536 of the keys go through all of the above. The others
/// are released, acquired again, renewed and contended at random. Memory per lease is reported.
///
/// With --mode, workers wait for their keys, in one of the ways in which a key can be held. Many
/// waits are cancelled: at a random moment, or half of them at once. Checked besides: leases of one
/// key coexist only if their modes allow it; keys are granted in FIFO order; no wake-up is lost or
/// repeated; and a cancelled wait leaves no lease behind. With --mode transactions, workers lock
/// several keys, positions and ranges, and often deadlock, which the manager must detect or
/// prevent. They also unlock early, restart and abort each other. No row may change under a lock on
/// its range.
///
/// With --soak, all modes run at once for a long time, on threads and on both runtimes, beside
/// waves of plain leases on keys that never come back. Memory and latencies are sampled each
/// second. With --spike, the number of leases rises to --keys and falls to 1,000, twice, and memory
/// is reported at each stage.
///
/// With --shards, workers use leases on three nodes in this process, while shards move between the
/// nodes with their leases, split and merge, and nodes crash. With --mode transactions as well,
/// transactions span the nodes and follow their locks, under wait-die (even seeds) or wound-wait
/// (odd seeds).
///
/// A run with --shards lasts until it has had a move, a split, a merge and a crash. A run of
/// transactions fails if none commits.
///
/// Throughput and latency figures need a release build (cargo run --release).
///
/// Exit code 0 if nothing was violated, 1 if anything was, 2 for bad arguments.
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an option without a value"
)]
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Worker threads; with --mode, eight waiting workers for each
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) threads: u32,

    /// Test one way of holding keys, with workers that wait for them
    /// [default: none, workers only try]
    #[arg(long, value_enum, conflicts_with = "unfenced")]
    pub(super) mode: Option<Scenario>,

    /// Run the workers as tasks, half on tokio and half on smol at once
    #[arg(long = "async", requires = "mode")]
    pub(super) asynchronous: bool,

    /// Run all modes at once for a long time, to see whether memory grows or latencies rise
    ///
    /// Growing memory counts as a violation if the run is long enough to judge it (two minutes).
    /// Rising latencies are only a warning, since other programs on the machine cause them too.
    #[arg(long, conflicts_with_all = ["mode", "unfenced"])]
    pub(super) soak: bool,

    /// Draw the samples of a soak into this file, as SVG
    #[arg(long, requires = "soak", value_name = "FILE")]
    pub(super) plot: Option<PathBuf>,

    /// Hold --keys leases at once, then 1,000, twice, to see how much memory is given back
    #[arg(
        long,
        conflicts_with_all = ["soak", "mode", "unfenced", "seconds", "seed", "ttl", "pause", "resource"]
    )]
    pub(super) spike: bool,

    /// Let the manager of a spike keep names and ages of leases, as for operators
    #[arg(long, requires = "spike")]
    pub(super) introspection: bool,

    /// Distinct keys [default: 64; 10,000,000 with --spike]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub(super) keys: Option<u32>,

    /// How long to run; includes filling a large table, not draining it at the end
    /// [default: 10; 1200 with --soak]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(super) seconds: Option<u64>,

    /// Seed of the workers' choices [default: random, and reported]
    ///
    /// Choices repeat with the seed; the interleaving of the threads does not.
    #[arg(long)]
    pub(super) seed: Option<u64>,

    /// Lease TTL, up to 60s, such as 20ms
    #[arg(long, default_value = "20ms", value_parser = parse_ttl)]
    pub(super) ttl: Duration,

    /// Longest pause of a holder, up to 1h, written like --ttl [default: three times the TTL]
    #[arg(long, value_parser = parse_pause)]
    pub(super) pause: Option<Duration>,

    /// Where to keep the resource that the keys protect; without a value, in SQLite
    #[arg(
        long,
        value_enum,
        default_value = "memory",
        num_args = 0..=1,
        default_missing_value = "sqlite"
    )]
    pub(super) resource: Kind,

    /// Negative control: the resource ignores tokens, so writes must get lost
    ///
    /// Exit code 0 if writes were lost and nothing else is wrong, 1 if no write was lost.
    #[arg(long)]
    pub(super) unfenced: bool,

    /// Test a lock server at this address, a Redis or `tenure serve`, through clients that use it
    /// as others do. Several addresses, with commas in between, are the nodes of a group or a
    /// cluster
    ///
    /// Without fencing tokens, which a Redis does not have, updates are lost when holders are
    /// paused.
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["mode", "soak", "spike", "resource"])]
    pub(super) server: Option<String>,

    /// Spread the keys over so many shards on three nodes; shards move, split and merge, and nodes
    /// crash
    #[arg(
        long,
        value_parser = clap::value_parser!(u32).range(1..=1_000_000),
        conflicts_with_all = [
            "asynchronous", "soak", "plot", "spike", "introspection", "resource", "unfenced", "server"
        ]
    )]
    pub(super) shards: Option<u32>,

    /// Print one JSON object instead of a table, and no progress bar or warnings
    ///
    /// Latencies are those of `try_acquire`, refusals included, with two clock readings in each
    /// figure. One call in sixteen is timed while the table fills, and every call after that.
    #[arg(long)]
    pub(super) json: bool,
}

/// A way of holding keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Scenario {
    /// One holder for a key
    Exclusive,
    /// Readers, and writers now and then
    Shared,
    /// Two to five permits for a key
    Semaphore,
    /// Several keys under one TTL
    Sessions,
    /// Several keys at once, all or nothing
    Multi,
    /// All of these at once, each on its own keys, and all modes together on some keys
    Mixed,
    /// Locks of several keys, positions and ranges in all modes, with savepoints and deadlocks
    Transactions,
}

/// The storage of the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    /// In this process, with `tenure::Fenced`
    Memory,
    /// In a database file in a temporary directory
    Sqlite,
}

/// Waiting workers for each of `--threads`.
const WORKERS_PER_THREAD: u32 = 8;
/// The parts of a mixed run. Each needs at least one key.
pub(super) const MIXED_PARTS: u32 = 6;

impl Args {
    /// The number of workers that wait for keys in a mode.
    pub(super) fn waiting_workers(&self) -> u32 {
        self.threads * WORKERS_PER_THREAD
    }

    /// The error of options that are valid by themselves and not together.
    pub(crate) fn contradiction(&self) -> Option<String> {
        if self.spike && !(10 * SPIKE_REST..=MAX_LEASES).contains(&self.keys()) {
            return Some(format!(
                "--keys: {} to {MAX_LEASES} with --spike, which holds them all at once",
                10 * SPIKE_REST
            ));
        }
        if self.shards.is_some() && self.mode.is_some_and(|mode| mode != Scenario::Transactions) {
            return Some("--mode: only transactions with --shards".to_owned());
        }
        if self.shards.is_some() && self.fills() {
            return Some(format!(
                "--keys: at most {CHECKED_KEYS} with --shards, since each has checks of its own"
            ));
        }
        match self.scenario() {
            Some(_) if self.resource != Kind::Memory => Some(
                "--resource: only memory with --mode or --soak, since their workers must wait for keys alone"
                    .to_owned(),
            ),
            Some(_) if self.fills() => Some(format!(
                "--keys: at most {CHECKED_KEYS} with --mode or --soak, since each has checks of its own"
            )),
            Some(Scenario::Mixed) if self.keys() < MIXED_PARTS => Some(format!(
                "--keys: at least {MIXED_PARTS} with --mode mixed or --soak, one for each of the parts"
            )),
            _ => None,
        }
    }

    /// The way in which keys are held, if workers wait for them.
    pub(super) fn scenario(&self) -> Option<Scenario> {
        self.mode.or(self.soak.then_some(Scenario::Mixed))
    }

    /// The number of keys.
    pub(super) fn keys(&self) -> u32 {
        let default = if self.spike { SPIKE_KEYS } else { KEYS };
        self.keys.unwrap_or(default)
    }

    /// The length of the run in seconds.
    pub(super) fn seconds(&self) -> u64 {
        let default = if self.soak { SOAK_SECONDS } else { SECONDS };
        self.seconds.unwrap_or(default)
    }

    /// The longest pause of a holder.
    pub(super) fn pause(&self) -> Duration {
        self.pause.unwrap_or(3 * self.ttl)
    }

    /// The number of keys that have checks of their own.
    pub(super) fn checked_keys(&self) -> u32 {
        self.keys().min(CHECKED_KEYS)
    }

    /// Whether the other keys are held under long leases meanwhile.
    pub(super) fn fills(&self) -> bool {
        self.keys() > CHECKED_KEYS
    }
}

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = crate::duration::parse(text)?;
    if ttl < TICK {
        return Err(format!(
            "a lease lasts at least one tick of the manager's wheel, {TICK:?}"
        ));
    }
    if ttl > MAX_TTL {
        return Err(format!("at most {MAX_TTL:?}, since the run waits for it"));
    }
    Ok(ttl)
}

fn parse_pause(text: &str) -> Result<Duration, String> {
    let pause = crate::duration::parse(text)?;
    if pause > MAX_PAUSE {
        return Err(format!("at most {MAX_PAUSE:?}"));
    }
    Ok(pause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ttl_below_the_tick_or_above_the_limit_is_refused() {
        for text in ["0", "999us", "61s", "1h"] {
            assert!(parse_ttl(text).is_err(), "{text:?} was accepted");
        }
        assert_eq!(parse_ttl("1ms"), Ok(TICK));
    }
}
