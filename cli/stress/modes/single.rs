//! One lease at a time: exclusive, shared, or a permit.

use std::time::{Duration, Instant};

use rand::Rng;
use tenure::{Acquire, Mode};

use super::worker::{Part, WaitingWorker};
use crate::stress::holding::Holding;
use crate::stress::occupancy::OpenInterval;

/// The longest time that a holder works, unless it pauses.
pub(super) const MAX_WORK: Duration = Duration::from_micros(1500);
/// The most that a critical section spins between its load and its store.
const MAX_SPINS: u32 = 64;

/// The same acquisition in that mode.
pub(super) fn in_mode(acquire: Acquire<'_>, mode: Mode) -> Acquire<'_> {
    match mode {
        Mode::Shared => acquire.shared(),
        Mode::Permit { of } => acquire.permit(of),
        _ => acquire,
    }
}

/// Waits for a key, and lives through one lease if it is granted.
pub(super) async fn visit(worker: &mut WaitingWorker<'_>, part: Part) {
    let state = worker.state;
    let key = worker.pick();
    let mode = match part {
        Part::Shared if worker.rng.random_ratio(3, 4) => Mode::Shared,
        Part::Semaphore => Mode::Permit { of: 2 + key % 4 },
        _ => Mode::Exclusive,
    };
    let setup = &state.setup;
    let before = setup.checked[key as usize].before();
    let owner = state.owner();
    let asked = setup.ask();
    let acquire = in_mode(setup.manager.acquire(key, owner, setup.ttl), mode);
    let Some(lease) = worker.acquire(key, owner, acquire).await else {
        return;
    };
    let times = (asked, Instant::now());
    let holding = Holding::new(setup, key, lease, before, times, &mut worker.tally);
    let interval = state.history(key).occupancy.enter(mode, holding.token());
    live(worker, key, mode, holding, interval).await;
}

/// Lives through one lease: works, and pauses, or crashes.
async fn live(
    worker: &mut WaitingWorker<'_>,
    key: u32,
    mode: Mode,
    mut holding: Holding<'_>,
    mut interval: OpenInterval,
) {
    let occupancy = &worker.state.history(key).occupancy;
    let choice = worker.rng.random_range(0..64);
    if choice % 8 == 1 {
        holding.detach();
    }
    // The wait may have taken longer than the TTL: then only a renewal says how long it lasts.
    if choice % 4 == 2 {
        holding.renew(&mut worker.tally);
    }
    // A resource that others read at the same time would see tokens in any order.
    let seen = if mode == Mode::Exclusive {
        let spins = worker.rng.random_range(0..MAX_SPINS);
        holding.critical_section(spins, &mut worker.tally);
        holding.read(&mut worker.tally)
    } else {
        None
    };
    let mut confirm = |holding: &Holding<'_>, worker: &mut WaitingWorker<'_>| {
        occupancy.confirm(&mut interval, || holding.is_live(&mut worker.tally));
    };
    confirm(&holding, worker);
    if choice == 0 {
        worker.leave(key, interval);
        crash(worker, holding).await;
        return;
    }
    if choice < 3 {
        worker.pause().await;
    } else if choice < 24 {
        worker.sleep_up_to(MAX_WORK).await;
    }
    confirm(&holding, worker);
    if let Some(seen) = seen {
        holding.write(seen, &mut worker.tally);
    }
    worker.leave(key, interval);
    holding.release(&mut worker.tally);
}

/// Forgets the guard; the manager must end the lease by itself.
async fn crash(worker: &mut WaitingWorker<'_>, mut holding: Holding<'_>) {
    worker.tally.counts.crashes += 1;
    if worker.rng.random() {
        holding.forget();
    } else {
        holding.detach();
    }
    let left = holding.until().saturating_duration_since(Instant::now());
    let ttl = worker.state.setup.ttl;
    worker.host.sleep(left + ttl / 4).await;
    holding.is_live(&mut worker.tally);
}
