//! Any log. Commands and outcomes survive a round trip. Replicas with different histories that
//! apply the same commands at the same times give the same outcomes and checkpoints.
//!
//! `RUSTC_BOOTSTRAP=1 cargo fuzz run replica -- -max_total_time=60`

#![no_main]

use std::fmt::Debug;
use std::time::Duration;

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tenure::replica::{Command, Outcome, Replica, ReplicaError, ReplicaOptions};
use tenure::{Checkpoint, FencingToken, HashSeed, Key, Mode, OwnerId, Timestamp};

const SEED: HashSeed = HashSeed::new(0x5eed);

#[derive(Arbitrary, Debug)]
enum Input {
    /// Bytes that are read as commands, and times and indices between them.
    Read(u8, Vec<u8>),
    Generated(u8, Vec<Step>),
    /// Bytes that are read as outcomes.
    Outcomes(Vec<u8>),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Step {
    /// A command at this offset from the previous time.
    Command(AnyCommand, i32),
    /// A command long after the previous one.
    Jump(AnyCommand, u64),
    /// Entries of the log that are no commands.
    Skip(u8),
    /// The second replica is rebuilt from the bytes of a checkpoint.
    Restore,
    /// The second replica is queried, which changes nothing.
    Query(u8),
    /// A log index that was applied before.
    Repeat(u8),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum AnyCommand {
    Acquire {
        key: u8,
        owner: u8,
        ttl: Length,
        mode: AnyMode,
        reentrant: bool,
        lock_delay: Option<Length>,
        min_hold: Option<Length>,
    },
    Renew(u8, Length),
    Release(u8),
    Revoke(u8),
    Upgrade(u8, Length),
    Downgrade(u8),
    Advance,
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum Length {
    Ticks(u8),
    Nanos(u32),
    Any(u64, u32),
}

#[derive(Arbitrary, Clone, Copy, Debug)]
enum AnyMode {
    Exclusive,
    Shared,
    Permit(u8),
    Permits(u32),
}

impl Length {
    fn get(self) -> Duration {
        match self {
            Self::Ticks(ticks) => Duration::from_millis(u64::from(ticks) % 20),
            Self::Nanos(nanos) => Duration::from_nanos(u64::from(nanos) >> 6),
            Self::Any(seconds, nanos) => Duration::new(seconds, nanos % 1_000_000_000),
        }
    }
}

/// Two replicas with different histories.
struct Pair {
    original: Replica,
    restored: Replica,
    index: u64,
    time: u64,
    granted: Vec<(Key, FencingToken)>,
}

impl Pair {
    fn new(most: u8) -> Self {
        let most = usize::from(most) % 12 + 1;
        let options = ReplicaOptions::new().max_leases(most);
        let replica = || Replica::with_options(SEED, options).expect("in range");
        Self {
            original: replica(),
            restored: replica(),
            index: 0,
            time: 0,
            granted: vec![],
        }
    }

    fn apply(&mut self, command: &Command) {
        assert_round_trip(command);
        self.index += 1;
        let now = Timestamp::from_nanos(self.time);
        let result = self.original.apply(command, now, self.index);
        assert_eq!(
            result,
            self.restored.apply(command, now, self.index),
            "{command:?}"
        );
        let result = result.expect("there is memory, and the index is the next");
        assert_round_trip(&result);
        if let Outcome::Granted { token, .. } = result {
            assert_eq!(token.get(), self.index, "the token is the log index");
            if let Command::Acquire { key, .. } | Command::Upgrade { key, .. } = *command {
                self.granted.push((key, token));
            }
        }
        assert_eq!(self.original.now(), self.restored.now());
        assert_eq!(self.original.last_applied(), self.restored.last_applied());
        assert_eq!(self.original.checkpoint(), self.restored.checkpoint());
    }

    fn pick(&self, at: u8) -> (Key, FencingToken) {
        // Counts back from the latest grant. Among fewer than twelve grants, it may pick a token
        // that was not granted.
        let nth = usize::from(at) % (self.granted.len() + 1).min(12);
        let picked = self.granted.iter().rev().nth(nth).copied();
        picked.unwrap_or((Key::from_raw(u128::from(at % 4)), FencingToken::MIN))
    }

    fn command(&self, asked: AnyCommand) -> Command {
        let few = |number: u8| Key::from_raw(u128::from(number % 4));
        match asked {
            AnyCommand::Acquire {
                key,
                owner,
                ttl,
                mode,
                reentrant,
                lock_delay,
                min_hold,
            } => Command::Acquire {
                key: few(key),
                owner: OwnerId(u64::from(owner % 3)),
                ttl: ttl.get(),
                mode: match mode {
                    AnyMode::Exclusive => Mode::Exclusive,
                    AnyMode::Shared => Mode::Shared,
                    AnyMode::Permit(of) => Mode::Permit {
                        of: u32::from(of % 4),
                    },
                    AnyMode::Permits(of) => Mode::Permit { of },
                },
                reentrant,
                lock_delay: lock_delay.map_or(Duration::ZERO, Length::get),
                min_hold: min_hold.map_or(Duration::ZERO, Length::get),
            },
            AnyCommand::Renew(at, ttl) => {
                let (key, token) = self.pick(at);
                Command::renew(key, token, ttl.get())
            }
            AnyCommand::Release(at) => {
                let (key, token) = self.pick(at);
                Command::release(key, token)
            }
            AnyCommand::Revoke(number) => Command::Revoke { key: few(number) },
            AnyCommand::Upgrade(at, ttl) => {
                let (key, token) = self.pick(at);
                let ttl = ttl.get();
                Command::Upgrade { key, token, ttl }
            }
            AnyCommand::Downgrade(at) => {
                let (key, token) = self.pick(at);
                Command::Downgrade { key, token }
            }
            AnyCommand::Advance => Command::Advance,
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Command(asked, after) => {
                // Up to 34 ms, either way; seldom back.
                let after = i64::from(after >> 6).max(-1_000_000);
                self.time = self.time.saturating_add_signed(after);
                self.apply(&self.command(asked));
            }
            Step::Jump(asked, to) => {
                // By any power of two.
                self.time = self.time.saturating_add(to >> (to % 64));
                self.apply(&self.command(asked));
            }
            Step::Skip(entries) => self.index += u64::from(entries),
            Step::Restore => {
                let bytes = self.original.checkpoint().to_bytes();
                let read = Checkpoint::from_bytes(&bytes).expect("it was written so");
                self.restored = Replica::from_checkpoint(&read).expect("it is of a replica");
                assert_eq!(self.restored.checkpoint().to_bytes(), bytes);
            }
            Step::Query(number) => {
                let key = Key::from_raw(u128::from(number % 4));
                let _ = (self.restored.holder(key), self.restored.len());
            }
            Step::Repeat(back) => {
                let index = self.original.last_applied().saturating_sub(u64::from(back));
                let before = self.original.checkpoint();
                let result = self
                    .original
                    .apply(&Command::Advance, Timestamp::MAX, index);
                let refused = ReplicaError::Applied {
                    log_index: index,
                    last_applied: before.last_applied().unwrap_or(0),
                };
                let zero = ReplicaError::LogIndex { log_index: 0 };
                assert_eq!(result, Err(if index == 0 { zero } else { refused }));
                assert_eq!(self.original.checkpoint(), before, "nothing was done");
            }
        }
    }
}

/// The value survives serialization as postcard and as JSON.
fn assert_round_trip<T: Serialize + DeserializeOwned + Debug + PartialEq>(value: &T) {
    let bytes = postcard::to_vec(value).expect("a vector has room");
    assert_eq!(postcard::from_bytes::<T>(&bytes).as_ref(), Ok(value));
    let text = serde_json::to_string(value).expect("it can be written");
    assert_eq!(&serde_json::from_str::<T>(&text).expect(&text), value);
}

fuzz_target!(|input: Input| match input {
    Input::Generated(most, steps) => {
        let mut pair = Pair::new(most);
        for step in steps {
            pair.step(step);
        }
    }
    Input::Read(most, bytes) => {
        if let Ok(command) = serde_json::from_slice::<Command>(&bytes) {
            assert_round_trip(&command);
        }
        let mut pair = Pair::new(most);
        let mut rest = &bytes[..];
        // An entry takes a byte at the least.
        while let Ok((entry, more)) = postcard::take_from_bytes::<(Command, u32)>(rest) {
            let (command, after) = entry;
            pair.time = pair.time.saturating_add(u64::from(after));
            pair.apply(&command);
            if pair.index.is_multiple_of(8) {
                pair.step(Step::Restore);
            }
            rest = more;
        }
    }
    Input::Outcomes(bytes) => {
        if let Ok(outcome) = serde_json::from_slice::<Outcome>(&bytes) {
            assert_round_trip(&outcome);
        }
        let mut rest = &bytes[..];
        while let Ok((outcome, more)) = postcard::take_from_bytes::<Outcome>(rest) {
            assert_round_trip(&outcome);
            if let Outcome::Refused(refusal) = &outcome {
                assert!(!refusal.to_string().is_empty());
            }
            rest = more;
        }
    }
});
