//! Shutting and opening a table (`token_limit.rs`).

use super::*;
use crate::types::{Tick, Token};

/// The key's lease, as a thread finds it.
fn found(worker: &mut Worker, raw: u128) -> Option<Token> {
    let (key, hash) = worker.hashed(raw);
    let found = worker.table.live(&mut worker.local, key, hash);
    found.ok().map(|found| found.contents.token)
}

fn shut(worker: &mut Worker) {
    let mut progress = MoveProgress::default();
    let shut = std::iter::repeat_with(|| worker.table.shut(&mut worker.local, &mut progress));
    assert_eq!(shut.flatten().next(), Some(true));
}

fn open(worker: &mut Worker, first: Token, last: Token) {
    let (mut progress, tokens) = (MoveProgress::default(), (first, last));
    let Worker { table, local, .. } = worker;
    let open = || table.open(local, &mut progress, tokens, last);
    assert_eq!(std::iter::repeat_with(open).flatten().next(), Some(true));
}

/// A grant against a shut: once the table is shut, no lease appears that was not there.
///
/// Fails if shutting only lowers the token limit and the limit of the array.
#[test]
fn no_lease_appears_in_a_table_that_is_shut() {
    model(3, [1, 1], |[mut a, b]| {
        let other = spawn(b, |b| b.grant(1, Tick(10)));
        shut(&mut a);
        let seen = found(&mut a, 1);
        let (granted, _b) = other.join().unwrap();
        match granted {
            Ok(lease) => assert_eq!(seen, Some(lease.token)),
            Err(refused) => {
                assert!(
                    matches!(refused, GrantRefusal::NoToken { .. }),
                    "{refused:?}"
                );
                assert_eq!(seen, None);
            }
        }
    });
}

/// The same for a token of a lease that a queue holds: none is issued that was not when the table
/// was shut.
///
/// Fails if `issue` asks the array for its last version instead of its limit.
#[test]
fn no_token_is_issued_in_a_table_that_is_shut() {
    model(3, [1, 1], |[mut a, b]| {
        let other = spawn(b, |b| b.issue(1, true));
        shut(&mut a);
        let (key, hash) = a.hashed(1);
        let found = a.table.live(&mut a.local, key, hash);
        let marked = found.is_err_and(|gone| gone.marked);
        let (issued, _b) = other.join().unwrap();
        assert_eq!(issued.is_ok(), marked, "{issued:?}");
    });
}

/// A grant against shutting and opening: its token is of the new block, or it was seen when the
/// table was shut. None is of what lies between the blocks (I2).
///
/// Fails if the base of the array that opens the table is not raised to the block.
#[test]
fn a_token_is_of_the_block_before_or_of_the_one_after() {
    model(2, [1, 1], |[mut a, b]| {
        shut(&mut a);
        open(&mut a, Token(1), Token(2));
        let other = spawn(b, |b: &mut Worker| {
            let first = b.grant(1, Tick(10));
            let second = b.grant(3, Tick(10));
            [first, second].map(|granted| granted.map(|lease| lease.token).unwrap_or(Token::NONE))
        });
        shut(&mut a);
        let seen = [found(&mut a, 1), found(&mut a, 3)];
        open(&mut a, Token(100), Token(200));
        let (granted, _b) = other.join().unwrap();
        for (seen, token) in seen.into_iter().zip(granted) {
            match seen {
                Some(seen) => assert_eq!(token, seen),
                None => assert!(
                    token == Token::NONE || (Token(100)..=Token(200)).contains(&token),
                    "{token}"
                ),
            }
        }
    });
}
