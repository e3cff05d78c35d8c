//! Checks the locks that were acknowledged as durable. All clients are in one process, so their
//! times come from one clock.

use std::collections::HashMap;
use std::fmt;
use std::time::Instant;

use tenure::Mode;

use crate::protocol::Held;

/// A lock as its client saw it.
#[derive(Debug)]
pub(super) struct Holding {
    /// The keys or positions that it covers.
    pub(super) covers: Vec<String>,
    pub(super) mode: Mode,
    pub(super) lock: Held,
    pub(super) asked: Instant,
    pub(super) acknowledged: Instant,
    /// When the client first sent the release, or the TTL after it had asked, if that is earlier.
    pub(super) until: Instant,
    /// A leader replied within its TTL that it had ended before its release.
    pub(super) is_lost: bool,
    /// A leader replied that it was live, after its release had been acknowledged as durable.
    pub(super) is_revived: bool,
}

impl Holding {
    /// Records when the release was first sent, and whether its answer has confirmed the lock.
    pub(super) fn end(&mut self, released: Instant, was_live: bool) {
        self.is_lost |= !was_live && Instant::now() < self.until;
        self.until = self.until.min(released);
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Violations {
    lost: usize,
    revived: usize,
    granted_twice: usize,
    falling_tokens: usize,
}

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} lost, {} revived, {} granted twice, {} falling tokens",
            self.lost, self.revived, self.granted_twice, self.falling_tokens
        )
    }
}

pub(super) fn check(history: &mut [Holding]) -> Violations {
    history.sort_by_key(|holding| holding.acknowledged);
    let mut found = Violations::default();
    // For each key: the locks that are still held, and the highest token after each
    // acknowledgement.
    let mut held = HashMap::<&str, Vec<&Holding>>::new();
    let mut highest = HashMap::<&str, Vec<(Instant, u64)>>::new();
    for holding in &*history {
        let (mut is_twice, mut has_fallen) = (false, false);
        for key in &holding.covers {
            let (held, highest) = (
                held.entry(key).or_default(),
                highest.entry(key).or_default(),
            );
            held.retain(|other| other.until > holding.acknowledged);
            let excludes =
                |other: &&Holding| other.mode != holding.mode || holding.mode == Mode::Exclusive;
            is_twice |= holding.acknowledged < holding.until && held.iter().any(excludes);
            held.push(holding);
            let before = &highest[..highest.partition_point(|(at, _)| *at < holding.asked)];
            has_fallen |= before
                .last()
                .is_some_and(|(_, token)| *token >= holding.lock.token);
            highest.push((
                holding.acknowledged,
                highest
                    .last()
                    .map_or(0, |(_, token)| *token)
                    .max(holding.lock.token),
            ));
        }
        let counts = [
            &mut found.lost,
            &mut found.revived,
            &mut found.granted_twice,
            &mut found.falling_tokens,
        ];
        let faults = [
            ("lost", holding.is_lost),
            ("revived", holding.is_revived),
            ("granted twice", is_twice),
            ("fallen", has_fallen),
        ];
        for (count, (fault, is_found)) in counts.into_iter().zip(faults) {
            *count += usize::from(is_found);
            if is_found && *count == 1 {
                println!(
                    "{fault}: {:?} on {:?} with token {:#x}",
                    holding.mode, holding.covers, holding.lock.token
                );
            }
        }
    }
    found
}
