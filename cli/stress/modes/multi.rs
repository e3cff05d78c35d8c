//! Several keys at once, all or nothing.

use rand::Rng;
use tenure::AcquireError;

use super::lease_set::LeaseSet;
use super::single::MAX_WORK;
use super::worker::{Ask, Waited, WaitingWorker};
use crate::stress::tally::Violation;

/// The most keys that are asked for at once.
const MOST: usize = 4;

/// Waits for some keys at once, and lives through the leases if they are granted.
pub(super) async fn visit(worker: &mut WaitingWorker<'_>) {
    let state = worker.state;
    let setup = &state.setup;
    let owner = state.owner();
    let keys = worker.pick_several(MOST);
    let befores: Vec<_> = keys
        .iter()
        .map(|&key| (key, setup.checked[key as usize].before()))
        .collect();
    let asked = setup.manager.now();
    let ask = Ask {
        key: None,
        in_order: false,
        owner: Some(owner),
        set: &befores,
    };
    let all = setup.manager.acquire_all(keys, owner, setup.ttl);
    let guard = match worker.wait(ask, all).await {
        Waited::Granted(guard) => guard,
        Waited::GivenUp => {
            // Asks for some only, since asking makes the manager look after the key.
            if worker.rng.random_ratio(1, 4) {
                nothing_held(worker, &befores, owner);
            }
            return;
        }
        Waited::Refused(error) => return worker.tally.unexpected(0, &error),
    };
    let tokens = guard.tokens().to_vec();
    let mut held = LeaseSet::new(state, guard, asked, &mut worker.tally);
    for (key, before) in befores {
        let name = state.history(key).key;
        match tokens.binary_search_by_key(&name, |held| held.0) {
            Ok(at) => held.add(key, tokens[at].1, before, &mut worker.tally),
            // Everything was granted, but for this.
            Err(_) => worker.tally.unexpected(key, &AcquireError::TimedOut),
        }
    }
    held.confirm(&mut worker.tally);
    let choice = worker.rng.random_range(0..32);
    match choice {
        0 => return held.crash(worker).await,
        1 | 2 => worker.pause().await,
        3..=12 => worker.sleep_up_to(MAX_WORK).await,
        _ => {}
    }
    if choice % 4 == 0 {
        held.extend(&mut worker.tally);
    }
    held.is_live(&mut worker.tally);
    held.end(worker);
    state.waiters.gone(owner);
}

/// Nothing of the set may be held by the owner that gave it up.
fn nothing_held<T>(worker: &mut WaitingWorker<'_>, keys: &[(u32, T)], owner: tenure::OwnerId) {
    for &(key, _) in keys {
        let holder = worker.state.setup.manager.holder(key);
        if holder.is_some_and(|holder| holder.owner == owner) {
            worker.tally.violate(Violation::Ghost, || {
                format!("key {key}: held by {owner}, which has given up the set")
            });
        }
    }
}
