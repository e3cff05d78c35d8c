//! Changed messages with correct checksums cause no panic and no hang (I11).
//!
//! `TENURE_TEST_SEEDS=10000` runs more seeds. Ids are random, so a fault may not show in each run.

use std::cell::Cell;
use std::panic::{self, catch_unwind};
use std::pin::pin;

use fastrand::Rng;
use tenure::node::ShardError;
use tenure_test_support::effort::sample;

use crate::coordinator::exchange;
use crate::coordinator::messages::{ANSWER_HEAD, change_content, number, reseal};
use crate::coordinator::world::{Message, TTL, World, poll};

const MOST_ITEMS: usize = 2048;

fn change(random: &mut Rng, bytes: &mut Vec<u8>) {
    for _ in 0..random.usize(1..3) {
        if bytes.is_empty() {
            return;
        }
        // Flags and operations are at the start, and steps, modes and tokens at the end.
        let near = random.usize(..bytes.len().min(8));
        let at = [near, bytes.len() - 1 - near, random.usize(..bytes.len())][random.usize(..3)];
        let rest_of_number = bytes[at..].iter().position(|&byte| byte < 0x80);
        let end = at + rest_of_number.unwrap_or(0);
        match random.u8(..8) {
            0 | 1 => bytes[at] ^= 1 << random.u8(..8),
            2 | 3 => bytes[at] = random.u8(..10),
            4 => _ = bytes.splice(at..=end, number(random.u64(..34))),
            5 => _ = bytes.splice(at..=end, number(u64::MAX >> random.u8(..3))),
            6 => bytes.insert(at, random.u8(..)),
            _ => _ = bytes.remove(at),
        }
    }
}

fn run(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let rarity = random.u8(2..12);
    exchange::run(seed as u8, |message| {
        if random.u8(..rarity) > 0 {
            return;
        }
        if random.u8(..4) == 0 {
            reseal(message, |bytes| change(&mut random, bytes));
        } else {
            change_content(message, |bytes| change(&mut random, bytes));
        }
    });
}

#[test]
fn changed_messages_cause_no_panic_and_no_hang() {
    // The library catches the panics of its tasks and wakers. Only a hook sees those.
    thread_local!(static HAS_PANICKED: Cell<bool> = const { Cell::new(false) });
    let report = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.set(true);
        report(panic);
    }));
    let fails = |&seed: &u64| {
        _ = catch_unwind(|| run(seed));
        HAS_PANICKED.take()
    };
    let seeds = std::env::var("TENURE_TEST_SEEDS").map_or(sample(160), |it| it.parse().unwrap());
    let failed: Vec<_> = (0..seeds).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}

#[test]
fn resealed_messages_without_changes_work() {
    for variant in 0..16 {
        let commits = exchange::run(variant, |message| change_content(message, |_| {}));
        assert_eq!(commits, 2, "{variant}");
    }
}

/// The name of a list, its limit, the content before it, one entry, and the content behind it.
type List<'l> = (&'l str, usize, &'l [u8], &'l [u8], &'l [u8]);

/// Puts each list into the message, which has to be taken at the limit and refused beyond it.
fn assert_limits(message: &Message, put: fn(&mut Vec<u8>, Vec<u8>), lists: &[List<'_>]) {
    for &(name, most, before, entry, after) in lists {
        let world = World::new(false);
        let receive = |stated, count| {
            let mut bytes = message.bytes.clone();
            let content = [before, &number(stated), &entry.repeat(count), after];
            put(&mut bytes, content.concat());
            world.nodes[message.to].receive(&bytes)
        };
        for stated in [most as u64 + 1, u64::MAX] {
            let answer = receive(stated, most + 1);
            assert!(
                matches!(answer, Err(ShardError::BadMessage { .. })),
                "{name}"
            );
            assert_eq!(world.locks(), 0, "{name}");
        }
        receive(most as u64, most).expect(name);
    }
}

/// Replaces all of a frame behind its patience, or the head of an answer and all behind it.
fn put_content(message: &mut Vec<u8>, new: Vec<u8>) {
    if message.starts_with(b"tnR") {
        reseal(message, |bytes| _ = bytes.splice(ANSWER_HEAD.., new));
    } else {
        change_content(message, |content| *content = new);
    }
}

/// Replaces the parcels of an answer by that one.
fn put_parcel(message: &mut Vec<u8>, parcel: Vec<u8>) {
    let head = vec![0, 1, 1, 0, 1, 0, 1, 0, 1];
    let length = number(parcel.len() as u64);
    put_content(message, [head, length, parcel].concat());
}

/// A frame and its answer.
fn messages() -> [Message; 2] {
    let world = World::new(false);
    assert!(poll(pin!(world.client().acquire("k", 1, TTL))).is_pending());
    let request = world.take().remove(0);
    world.deliver(&request);
    [request, world.take().remove(0)]
}

#[test]
fn a_list_beyond_its_limit_is_refused() {
    let [request, reply] = messages();
    let item = &[&[0][..], &[1; 16], &[1, b'k', 0, 1]].concat();
    let one_item = &[&[1][..], item].concat();
    let request_of = |content: &[u8]| [&[0, 0, 1, 0, 0, 1][..], content].concat();
    let prepare = &[&[0, 1, 0, 2][..], one_item].concat();
    assert_limits(
        &request,
        put_content,
        &[
            ("cancellations", MOST_ITEMS, &[0], &[0, 1], &[0, 0]),
            ("items", MOST_ITEMS, &request_of(&[0, 2]), item, &[]),
            (
                "items of a wait",
                1,
                &request_of(&[0, 0, 1, 0, 0]),
                item,
                &[],
            ),
            ("summaries", MOST_ITEMS, &request_of(&[4, 2]), &[1; 12], &[]),
            (
                "rollbacks",
                MOST_ITEMS,
                &request_of(&[2, 2]),
                &[1, 2],
                &[&[0][..], one_item].concat(),
            ),
            (
                "aborts",
                MOST_ITEMS,
                &request_of(&[2, 2, 0]),
                &[1],
                one_item,
            ),
        ],
    );
    for count in [MOST_ITEMS, MOST_ITEMS + 1] {
        let mut bytes = request.bytes.clone();
        let content = [
            &[0, 0][..],
            &(count as u16).to_le_bytes(),
            &prepare.repeat(count),
        ];
        put_content(&mut bytes, content.concat());
        let answer = World::new(false).nodes[request.to].receive(&bytes);
        assert_eq!(answer.is_ok(), count == MOST_ITEMS, "requests");
    }
    let routes = [4, 1, 1, 0, 1, 0, 0, 0, 0];
    assert_limits(
        &reply,
        put_content,
        &[
            ("spans", MOST_ITEMS, &routes[..8], &[1, 0], &[0, 0, 0]),
            ("leaders", MOST_ITEMS, &routes, &[1, 0, 1], &[0, 0]),
        ],
    );
    assert_limits(
        &reply,
        put_parcel,
        &[
            ("verdicts", MOST_ITEMS, &[2, 0, 1], &[1], &[]),
            ("borders", MOST_ITEMS, &[2, 0, 1, 1, 10, 0], &[1, b'k'], &[]),
            ("pieces", MOST_ITEMS, &[2, 0, 1, 1, 2, 7], &[1, b'k'], &[]),
            ("cycle", MOST_ITEMS, &[2, 0, 1, 1, 2, 21], &[1; 17], &[]),
        ],
    );
}

/// Release 0.4.0 has 1 in its requests, and the digit 2 in its replies.
#[test]
fn a_message_of_another_version_is_refused_and_says_what_to_do() {
    let [request, reply] = messages();
    for (message, at, old) in [(request, 8, 1), (reply, 3, b'2')] {
        for version in [old, message.bytes[at] + 1] {
            let world = World::new(false);
            let node = &world.nodes[message.to];
            let mut bytes = message.bytes.clone();
            reseal(&mut bytes, |bytes| bytes[at] = version);
            let refusal = node.receive(&bytes).unwrap_err();
            assert_eq!(refusal, ShardError::OtherProtocol);
            assert!(refusal.to_string().contains("stop all nodes and clients"));
            let received = node.receive_with(&bytes, |_| panic!("it replies"));
            assert_eq!((received, world.locks()), (Err(refusal), 0));
        }
    }
}
