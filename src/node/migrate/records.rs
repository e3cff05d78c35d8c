//! The records of releases up to 0.4.0. All were stored as transactions. Steps that no request
//! uses stood for the rest:
//!
//! | steps | stood for |
//! |---|---|
//! | of a lock, in [`SETS`] | a lease of a set |
//! | rolled back, from the start of [`ORDERS`] | the changes of a guard's mode |
//! | rolled back: [`DEFERS_RELEASE`], [`IS_RELEASED`] | those facts |
//! | rolled back, from [`RECEIPT`] | the parts of a receipt, or of a further hold |
//! | rolled back, from [`ENTERED`] | a tally, or a shield |
//!
//! The record of a lease without any of these stays that of a transaction. Only its coordinator
//! could tell the two apart, and that has stopped with its release.
//!
//! A *tally* belongs to a reentrant lease that has one hold on its shard, since its coordinator has
//! counted the others. That count has ended with the coordinator. If a release by token ended the
//! lease, it would free the key under the other holds (I1). So the lease becomes *uncounted*: such
//! a release succeeds and changes nothing. The lease ends at its deadline, or when it is revoked.
//!
//! A *shield* has kept nodes of 0.3.0 from ending a lease whose holds the shard counts. It says
//! nothing that the lease does not say.

use std::ops::Range;

use crate::node::stored_record::{CallReceipt, Facts, FurtherHold, RecordRole};
use crate::types::{FencingToken, Key, MAX_PERMITS, Mode, Nanos, OwnerId, Token};

const SETS: Range<u64> = 0x5e7_5e70 << 32..0x5e7_5e71 << 32;

const ORDERS: Range<u64> = 1 << 40..1 << 41;
const DEFERS_RELEASE: u64 = ORDERS.end + 2;
const IS_RELEASED: u64 = ORDERS.end + 4;

/// Part `n` of a receipt is the one step `RECEIPT + (n << PART_SHIFT) + value`. It is left out if
/// its value is 0. Two parts make a number.
const RECEIPT: u64 = 1 << 62;
const PART_SHIFT: u32 = 50;
const PART_BITS: u32 = 48;
const NUMBERS: usize = 8;
const RECEIPTS: Range<u64> = RECEIPT..RECEIPT + ((2 * NUMBERS as u64) << PART_SHIFT);
/// The first number of each receipt.
const SEAL: u64 = 0x7c5e_19a4_d36b;

/// No count of a tally reaches the next one.
const WIDTH: u64 = 1 << 48;
/// The first steps of a tally's three counts.
const ENTERED: u64 = 0xe417_9b3d_52c6_08a1;
const DETACHED: u64 = ENTERED + WIDTH;
const RELEASED: u64 = DETACHED + WIDTH;
const SHIELD: Range<u64> = DETACHED..DETACHED + WIDTH - 1;

/// Returns the role of a record with these rollbacks and steps, and leaves its real rollbacks.
pub(super) fn decode(
    undone: &mut Vec<Range<u64>>,
    mut steps: impl Iterator<Item = u64>,
) -> RecordRole {
    let mut facts = Facts::default();
    let mut numbers = [0; NUMBERS];
    undone.retain(|steps| {
        match steps.start {
            start if start == ORDERS.start && steps.end >= ORDERS.end => {
                facts.last_change = Some(u64::MAX);
            }
            start if start == ORDERS.start => facts.last_change = steps.end.checked_sub(start + 1),
            DEFERS_RELEASE => facts.defers_release = true,
            IS_RELEASED => facts.is_released = true,
            ENTERED | DETACHED | RELEASED => facts.is_uncounted |= *steps != SHIELD,
            start if RECEIPTS.contains(&start) => {
                let part = (start - RECEIPT) >> PART_SHIFT;
                let value = start & ((1 << PART_BITS) - 1);
                numbers[part as usize / 2] |= value << (PART_BITS * (part as u32 % 2));
            }
            _ => return true,
        }
        false
    });
    let mut role = RecordRole::Transaction;
    if steps.any(|step| SETS.contains(&step)) {
        role = RecordRole::Set;
    }
    match numbers {
        [SEAL, token, owner, mode, left, 0, _, _] => role.add_receipt(CallReceipt {
            token: Token(token),
            owner: OwnerId(owner),
            mode: mode_of(mode),
            left: Nanos(left),
            ..CallReceipt::default()
        }),
        [SEAL, token, _, _, hold, _, low, high] if FencingToken::new(token).is_ok() => {
            let key = Key::from_raw(u128::from(low) | u128::from(high) << 64);
            let lease = (key, Token(token));
            facts.entry = Some(FurtherHold { lease, hold });
        }
        _ => {}
    }
    if facts != Facts::default() {
        role.add_facts(&facts);
    }
    role
}

/// Any code gives a mode that can be stored again.
fn mode_of(code: u64) -> Mode {
    match Mode::from_code(code) {
        Mode::Permit { of } => Mode::Permit {
            of: of.clamp(1, MAX_PERMITS),
        },
        mode => mode,
    }
}
