//! A `Replica` beside the specification. It takes the operations that it has commands for, and no
//! command waits.

use std::collections::BTreeMap;

use tenure::replica::{Command, Outcome, Refusal, Replica, ReplicaOptions};
use tenure::{Checkpoint, FencingToken, HashSeed, Key, Mode, OwnerId, Timestamp};

use super::Notes;
use super::layout::{KEYS, Target, ticks, ttl};
use super::script::{
    Acquisition, Caller, GuardCall, LEASES, Operation, Options, Setting, TokenCall,
};
use super::spec::Spec;
use super::waits::{Answer, Event, Request};
use tenure_test_support::setup::ms;

struct World {
    replica: Replica,
    spec: Spec,
    /// The key, the lock and the token of each slot's last grant.
    slots: [Option<(usize, u64, FencingToken)>; LEASES],
    notes: Notes,
}

fn key_of(key: usize) -> Key {
    Key::from_raw(key as u128)
}

pub(crate) fn run(setting: Setting, operations: &[Operation]) -> Notes {
    let options = setting
        .max_leases
        .into_iter()
        .fold(ReplicaOptions::new(), ReplicaOptions::max_leases);
    let replica = Replica::with_options(HashSeed::new(setting.hash_seed.into()), options).unwrap();
    let mut world = World {
        replica,
        spec: Spec::new(setting),
        slots: [None; LEASES],
        notes: Notes::new(),
    };
    world.spec.is_of_replica = true;
    for &operation in operations {
        if world.perform(operation).is_some() {
            world.compare();
        }
    }
    world.notes
}

impl World {
    fn apply(&mut self, command: &Command) -> Outcome {
        let (now, index) = (
            Timestamp::from_nanos(self.spec.now * 1_000_000),
            self.replica.last_applied() + 1,
        );
        self.replica.apply(command, now, index).unwrap()
    }

    /// Returns `None` if no command was applied.
    fn perform(&mut self, operation: Operation) -> Option<()> {
        match operation {
            Operation::Acquire(slot, acquisition) => self.acquire(slot, acquisition)?,
            Operation::Guard(slot, call) => self.call(slot, call)?,
            Operation::Token(slot, TokenCall::Release) => self.call(slot, GuardCall::Release)?,
            Operation::Token(slot, TokenCall::Renew(length)) => {
                self.call(slot, GuardCall::Renew(length))?;
            }
            Operation::Revoke(key) => {
                let is_held = self
                    .spec
                    .locks
                    .iter()
                    .any(|lock| lock.target == Target::Key(key));
                assert_eq!(
                    self.apply(&Command::Revoke { key: key_of(key) }) != Outcome::NotHeld,
                    is_held
                );
                self.spec.revoke(key);
            }
            Operation::LiftDelay(key) => {
                let left = std::mem::take(&mut self.spec.delays[key])
                    .latest
                    .saturating_sub(self.spec.now);
                let expected = if left > 0 {
                    Outcome::DelayLifted {
                        remaining: ms(left),
                    }
                } else {
                    Outcome::NotDelayed
                };
                assert_eq!(
                    self.apply(&Command::LiftDelay { key: key_of(key) }),
                    expected
                );
            }
            Operation::Pass(ticks) => {
                self.spec.now += ticks;
                self.spec.expire();
                self.apply(&Command::Advance);
            }
            Operation::Leap(slot) => {
                self.spec.now += self.spec.time_left(self.slots[slot]?.1)?;
                self.spec.expire();
                return None;
            }
            Operation::Snapshot => {
                self.apply(&Command::Advance);
                let checkpoint = self.replica.checkpoint();
                let delays = (0..KEYS).map(|key| {
                    (
                        key_of(key),
                        self.spec.delays[key].latest.saturating_sub(self.spec.now),
                    )
                });
                let delays: BTreeMap<_, _> = delays
                    .filter(|&(_, left)| left > 0)
                    .map(|(key, left)| (key, ms(left)))
                    .collect();
                assert_eq!(checkpoint.delayed().collect::<BTreeMap<_, _>>(), delays);
                let bytes = checkpoint.to_bytes();
                self.replica =
                    Replica::from_checkpoint(&Checkpoint::from_bytes(&bytes).unwrap()).unwrap();
                assert_eq!(self.replica.checkpoint().to_bytes(), bytes);
                self.notes.insert("replica restored");
            }
            _ => return None,
        }
        Some(())
    }

    fn acquire(&mut self, slot: usize, acquisition: Acquisition) -> Option<()> {
        let Acquisition {
            key, owner, mode, ..
        } = acquisition;
        matches!(mode, Mode::Exclusive | Mode::Shared | Mode::Permit { .. }).then_some(())?;
        let options = Options {
            max_hold: 0,
            ..acquisition.options
        };
        let request = Request {
            owner,
            options,
            ..self
                .spec
                .new_request(Caller::Lease(slot), Target::Key(key), mode, acquisition.ttl)
        };
        let is_mixed = matches!(mode, Mode::Permit { .. })
            && self
                .spec
                .enterable(&request)
                .any(|lock| lock.mode() != mode);
        (!is_mixed).then_some(())?;
        let (reentrant, lock_delay, min_hold) = (
            options.is_reentrant,
            ms(options.lock_delay),
            ms(options.min_hold),
        );
        let outcome = self.apply(&Command::Acquire {
            key: key_of(key),
            owner: OwnerId(owner),
            ttl: ttl(request.ttl),
            mode,
            reentrant,
            lock_delay,
            min_hold,
        });
        if let Some(token) = self.judge(request, &outcome) {
            let lock = self
                .spec
                .locks
                .iter()
                .find(|lock| lock.token == token.get())?;
            self.slots[slot] = Some((key, lock.id, token));
        }
        Some(())
    }

    /// Returns the token, if the request was granted.
    fn judge(&mut self, request: Request, outcome: &Outcome) -> Option<FencingToken> {
        let answer = match *outcome {
            Outcome::Granted { token, .. } if token.get() == self.replica.last_applied() => {
                Answer::Granted(token.get())
            }
            Outcome::Entered { token, .. } => Answer::Granted(token.get()),
            Outcome::Refused(Refusal::Held { token, .. }) => Answer::Held(token.get()),
            Outcome::Refused(Refusal::Delayed { .. }) => Answer::Delayed,
            Outcome::Refused(Refusal::CapacityExceeded { .. }) => Answer::Full,
            _ => Answer::Done,
        };
        self.spec.ask(request);
        let next = self
            .spec
            .explain(&[Event::Answered(request.caller, answer)]);
        self.spec = next.unwrap_or_else(|| panic!("nothing explains {outcome:?} for {request:?}"));
        let Answer::Granted(token) = answer else {
            return None;
        };
        FencingToken::new(token).ok()
    }

    fn call(&mut self, slot: usize, call: GuardCall) -> Option<()> {
        let (at, id, token) = self.slots[slot]?;
        let (key, now) = (key_of(at), self.spec.now);
        let lock = self.spec.lock(id).filter(|lock| lock.token == token.get());
        // A command by token means the hold that came last.
        let last = lock.and_then(|lock| Some((*lock.holds.last()?, lock.holds.len(), lock.owner)));
        let outcome = match (call, last) {
            (GuardCall::Release | GuardCall::Drop, _) => {
                last.inspect(|(hold, ..)| self.spec.leave(id, hold.id));
                self.apply(&Command::release(key, token))
            }
            (GuardCall::Renew(length), _) => {
                let holds = self
                    .spec
                    .pieces(id)
                    .filter(|_| last.is_some())
                    .flat_map(|lock| &mut lock.holds);
                holds.for_each(|hold| hold.extend(now + length));
                self.apply(&Command::renew(key, token, ttl(length)))
            }
            (GuardCall::Upgrade(_, length), Some((hold, 1, owner)))
                if hold.mode == Mode::Shared =>
            {
                let request = self.spec.new_request(
                    Caller::Lease(slot),
                    Target::Key(at),
                    Mode::Exclusive,
                    length,
                );
                let outcome = self.apply(&Command::Upgrade {
                    key,
                    token,
                    ttl: ttl(length),
                });
                let new = self.judge(
                    Request {
                        owner,
                        upgrades: Some((id, hold.id)),
                        ..request
                    },
                    &outcome,
                );
                self.slots[slot] = Some((at, id, new.unwrap_or(token)));
                outcome
            }
            (GuardCall::Downgrade, Some((hold, ..))) if hold.mode == Mode::Exclusive => {
                self.spec.pieces(id).next()?.holds.last_mut()?.mode = Mode::Shared;
                self.apply(&Command::Downgrade { key, token })
            }
            _ => return None,
        };
        assert_eq!(outcome == Outcome::NotHeld, last.is_none(), "{outcome:?}");
        Some(())
    }

    fn compare(&self) {
        let now = self.spec.now;
        for key in 0..KEYS {
            let holders = self.replica.holders(key_of(key)).into_iter();
            let holders: Vec<_> = holders
                .map(|holder| {
                    (
                        holder.token.get(),
                        holder.owner.0,
                        holder.mode,
                        now + ticks(holder.remaining),
                    )
                })
                .collect();
            let locks = self
                .spec
                .locks
                .iter()
                .filter(|lock| lock.target == Target::Key(key));
            let mut locks: Vec<_> = locks
                .map(|lock| (lock.token, lock.owner, lock.mode(), lock.deadline()))
                .collect();
            locks.sort_by_key(|lock| lock.0);
            assert_eq!(holders, locks, "the locks of key {key} differ");
        }
    }
}
