//! Several keys under one TTL.

use rand::Rng;
use tenure::AcquireError;

use super::lease_set::LeaseSet;
use super::single::MAX_WORK;
use super::worker::{Ask, Waited, WaitingWorker};

/// The most keys that a session asks for.
const MOST: usize = 4;

/// Opens a session, waits for some keys in it, and ends it one way or the other.
pub(super) async fn visit(worker: &mut WaitingWorker<'_>) {
    let state = worker.state;
    let setup = &state.setup;
    let owner = state.owner();
    let asked = setup.manager.now();
    let session = match setup.manager.session(owner, setup.ttl) {
        Ok(session) => session,
        Err(error) => return worker.tally.unexpected(0, &error),
    };
    let mut held = LeaseSet::new(state, session, asked, &mut worker.tally);
    let mut keys = worker.pick_several(MOST);
    // The others deadlock, and their TTLs resolve that.
    if worker.rng.random() {
        keys.sort_unstable();
    }
    for key in keys {
        let before = setup.checked[key as usize].before();
        let acquire = held.guard.acquire(key);
        let ask = Ask {
            key: Some(key),
            in_order: true,
            owner: None,
            set: &[],
        };
        match worker.wait(ask, acquire).await {
            // The session is to end the lease, not its guard.
            Waited::Granted(lease) => held.add(key, lease.detach(), before, &mut worker.tally),
            Waited::GivenUp | Waited::Refused(AcquireError::Deadlock { .. }) => {}
            Waited::Refused(AcquireError::SessionOver) => {
                if held.is_live(&mut worker.tally) {
                    let error = AcquireError::SessionOver;
                    worker.tally.unexpected(key, &error);
                }
                break;
            }
            Waited::Refused(error) => worker.tally.unexpected(key, &error),
        }
        if worker.rng.random() && !held.extend(&mut worker.tally) {
            break;
        }
    }
    held.confirm(&mut worker.tally);
    match worker.rng.random_range(0..32) {
        0 => return held.crash(worker).await,
        1 | 2 => worker.pause().await,
        3..=12 => worker.sleep_up_to(MAX_WORK).await,
        _ => {}
    }
    held.is_live(&mut worker.tally);
    held.end(worker);
    // No other acquisition has that owner, and its session is over.
    state.waiters.gone(owner);
}
