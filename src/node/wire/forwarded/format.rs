//! A forwarded call or its answer, as bytes.
//!
//! Format 1. `node/bytes.rs` has the frame, whose magic is `tenureFW`, and the forms.
//!
//! - fingerprint of the cluster: `u128`
//! - the caller's node, and the number of the call there: two `u64`
//! - a call: 0, lock, position as a string, operation, holder, steps
//!   - operation: 0 check; 1 renew, TTL; 2 weaken, mode; 3 release; 4 the same after a panic; 5
//!     close; 6 the same after a panic; 7 prepare; 8 commit; 9 abort, option of owner `u64`; 10
//!     roll back, two `u64`; 11 detach; 12 wait until durable
//!   - holder: 0 a guard, its hold `u64` (all bits set for the whole lease); 1 an owner; 2 a
//!     session, id; 3 a transaction, id, TTL, option of age `u64`
//! - or an answer: 1 held, remaining `u64`; 2 over; 3 aborted, option of owner `u64`. Then an
//!   option of the next position, and an option of a stamp (two `u64`)
//! - or no answer yet: 4

use super::{Call, Verdict};
use crate::engine::seam::{Failure, Member, Op};
use crate::node::ShardError;
use crate::node::bytes::{Frame, Reader, Writer};
use crate::node::wire::frame::read_frame;

const FRAME: Frame = Frame {
    magic: *b"tenureFW",
    known: 1,
    compact_from: u32::MAX,
};

pub(in crate::node) enum Message {
    Call(Call),
    /// With the origin and the number of its call.
    Answer {
        origin: u64,
        number: u64,
        verdict: Verdict,
    },
}

fn begin(fingerprint: u128, origin: u64, number: u64) -> Writer {
    let mut out = Writer::new(FRAME, FRAME.known, 160);
    out.put(fingerprint.to_le_bytes());
    out.number(origin);
    out.number(number);
    out
}

pub(in crate::node) fn write_call(fingerprint: u128, call: &Call) -> Vec<u8> {
    let mut out = begin(fingerprint, call.origin, call.number);
    out.put([0]);
    out.lock(call.lock);
    out.string(&call.position);
    out.op(call.op);
    out.member(call.member);
    out.steps(&call.steps);
    out.finish()
}

pub(in crate::node) fn write_answer(fingerprint: u128, call: &Call, verdict: &Verdict) -> Vec<u8> {
    let mut out = begin(fingerprint, call.origin, call.number);
    match verdict {
        Verdict::Done { left, next, stamp } => {
            match left {
                Ok(left) => {
                    out.put([1]);
                    out.nanos(*left);
                }
                Err(Failure::Over | Failure::Unanswered) => out.put([2]),
                Err(Failure::Aborted(by)) => {
                    out.put([3]);
                    out.owner(*by);
                }
            }
            out.option(next.as_deref(), Writer::string);
            out.option(*stamp, |out, (node, version)| {
                out.number(node);
                out.number(version);
            });
        }
        Verdict::Later => out.put([4]),
    }
    out.finish()
}

pub(in crate::node) fn read(fingerprint: u128, bytes: &[u8]) -> Result<Message, ShardError> {
    read_frame(FRAME, fingerprint, bytes, Reader::message)
}

impl Writer {
    fn op(&mut self, op: Op) {
        match op {
            Op::Check => self.put([0]),
            Op::Renew(ttl) => {
                self.put([1]);
                self.time(ttl);
            }
            Op::Weaken(mode) => {
                self.put([2]);
                self.mode(mode, 0);
            }
            Op::Release { unclean } => self.put([3 + u8::from(unclean)]),
            Op::Close { unclean } => self.put([5 + u8::from(unclean)]),
            Op::Detach => self.put([11]),
            Op::Durable => self.put([12]),
            Op::Prepare => self.put([7]),
            Op::Commit => self.put([8]),
            Op::Abort(by) => {
                self.put([9]);
                self.owner(by);
            }
            Op::Rollback(first, end) => {
                self.put([10]);
                self.number(first);
                self.number(end);
            }
        }
    }

    fn member(&mut self, member: Member) {
        match member {
            Member::Guard(hold) => {
                self.put([0]);
                self.number(hold);
            }
            Member::Owner => self.put([1]),
            Member::Session(id) => {
                self.put([2]);
                self.id(id);
            }
            Member::Transaction { id, ttl, age } => {
                self.put([3]);
                self.id(id);
                self.time(ttl);
                self.option(age, Self::number);
            }
        }
    }
}

impl Reader<'_> {
    fn message(&mut self) -> Option<Message> {
        let origin = self.number()?;
        let number = self.number()?;
        let left = match self.take()? {
            [0] => {
                return Some(Message::Call(Call {
                    origin,
                    number,
                    lock: self.lock()?,
                    position: self.string()?.into(),
                    op: self.op()?,
                    member: self.member()?,
                    steps: self.steps()?,
                }));
            }
            [1] => Ok(self.nanos()?),
            [2] => Err(Failure::Over),
            [3] => Err(Failure::Aborted(self.owner()?)),
            [4] => {
                return Some(Message::Answer {
                    origin,
                    number,
                    verdict: Verdict::Later,
                });
            }
            _ => return None,
        };
        let next = self.option(Self::string)?.map(Into::into);
        let stamp = self.option(|reader| Some((reader.number()?, reader.number()?)))?;
        Some(Message::Answer {
            origin,
            number,
            verdict: Verdict::Done { left, next, stamp },
        })
    }

    fn op(&mut self) -> Option<Op> {
        Some(match self.take()? {
            [0] => Op::Check,
            [1] => Op::Renew(self.time()?),
            [2] => Op::Weaken(self.mode()?),
            [code @ (3 | 4)] => Op::Release { unclean: code == 4 },
            [code @ (5 | 6)] => Op::Close { unclean: code == 6 },
            [11] => Op::Detach,
            [12] => Op::Durable,
            [7] => Op::Prepare,
            [8] => Op::Commit,
            [9] => Op::Abort(self.owner()?),
            [10] => Op::Rollback(self.number()?, self.number()?),
            _ => return None,
        })
    }

    fn member(&mut self) -> Option<Member> {
        Some(match self.take()? {
            [0] => Member::Guard(self.number()?),
            [1] => Member::Owner,
            [2] => Member::Session(self.id()?),
            [3] => Member::Transaction {
                id: self.id()?,
                ttl: self.time()?,
                age: self.option(Self::number)?,
            },
            _ => return None,
        })
    }
}
