//! The workloads: the mix of operations of each, and how much of what must have happened in it.

use tenure::Mode;
use tenure_test_support::effort::sample;

use crate::check::Spec;
use crate::process::Choice::{
    ByToken, Close, Detach, Downgrade, Drop, Holder, KeepAlive, Lost, Many, Release, Renew, Rest,
    Revoke, Scan, Try, Upgrade, Wait,
};
use crate::process::{LeaseOptions, Menu};
use crate::run::Kind::{
    self, AllSeen, Deadlocks, Delayed, Downgraded, EnteredAgain, Expired, FoundOver, GaveUp,
    Granted, KeptAlive, Overlaps, Refused, Renewed, Revoked, SessionsOver, Upgraded, Waited,
};
use crate::run::{As, Time, Workload};
use crate::scale;

/// Of permits so many in the workloads that have them.
const PERMITS: Mode = Mode::Permit { of: 2 };
const SHARED: &[Mode] = &[Mode::Shared, Mode::Shared, Mode::Exclusive];

const THREADS: &[As] = &[As::Threads];
const BOTH: &[As] = &[As::Threads, As::Tasks];

const MENU: Menu = Menu {
    choices: &[],
    modes: &[Mode::Exclusive],
    reentrant: false,
    processes_per_owner: 1,
    in_sessions: false,
    options: LeaseOptions::None,
    steps: 20,
    keys: 2,
};

/// Takes turns with nothing but guards, as in the suites of lock services.
const MUTEX: Workload = Workload {
    name: "mutex",
    spec: Spec::OwnerAwareMutex,
    menu: Menu {
        choices: &[
            (20, Try),
            (20, Wait),
            (20, Release),
            (8, Drop),
            (8, Holder),
            (12, Rest),
        ],
        ..MENU
    },
    time: Time::System,
    processes: As::Threads,
    resizes: false,
    wants: &[
        (Granted, 200),
        (Refused, 50),
        (Waited, 20),
        (GaveUp, 20),
        (Expired, 20),
    ],
};

const FENCED: Workload = Workload {
    name: "exclusive leases",
    spec: Spec::FencedMutex,
    menu: Menu {
        choices: &[
            (30, Try),
            (12, Renew),
            (10, Release),
            (4, Drop),
            (20, ByToken),
            (6, Holder),
            (3, Revoke),
            (2, Lost),
            (16, Rest),
        ],
        ..MENU
    },
    resizes: true,
    wants: &[
        (Granted, 200),
        (Refused, 50),
        (Expired, 20),
        (Renewed, 50),
        (FoundOver, 50),
        (Revoked, 10),
        (Kind::Lost, 10),
    ],
    ..MUTEX
};

/// Leases whose deadline passes while their renewals are under way and others look at them.
const LATE: Workload = Workload {
    name: "late renewals",
    menu: Menu {
        choices: &[(12, Try), (50, ByToken), (30, Holder)],
        keys: 1,
        steps: 12,
        ..MENU
    },
    resizes: false,
    wants: &[
        (Granted, 100),
        (Renewed, 50),
        (FoundOver, 100),
        (Overlaps, 500),
    ],
    ..FENCED
};

const WAITERS: Workload = Workload {
    name: "waiters",
    menu: Menu {
        choices: &[
            (10, Try),
            (30, Wait),
            (10, Renew),
            (12, Release),
            (4, Drop),
            (12, ByToken),
            (4, Holder),
            (3, Revoke),
            (4, Scan),
            (8, Rest),
            (1, Lost),
        ],
        ..MENU
    },
    resizes: false,
    wants: &[
        (Granted, 200),
        (Refused, 20),
        (Waited, 50),
        (GaveUp, 50),
        (Expired, 20),
        (Renewed, 30),
        (FoundOver, 30),
        (Revoked, 10),
        (Kind::Lost, 5),
    ],
    ..FENCED
};

const REENTRANT: Workload = Workload {
    name: "reentrant mutex",
    spec: Spec::ReentrantMutex,
    menu: Menu {
        choices: &[
            (24, Try),
            (16, Wait),
            (20, Release),
            (8, Drop),
            (8, Holder),
            (12, Rest),
        ],
        reentrant: true,
        ..MENU
    },
    wants: &[
        (Granted, 100),
        (EnteredAgain, 50),
        (Refused, 50),
        (Waited, 10),
        (GaveUp, 20),
        (Expired, 20),
    ],
    ..MUTEX
};

const REENTRANT_FENCED: Workload = Workload {
    name: "reentrant leases",
    spec: Spec::ReentrantFencedMutex,
    menu: Menu {
        choices: WAITERS.menu.choices,
        reentrant: true,
        ..MENU
    },
    wants: &[
        (Granted, 100),
        (EnteredAgain, 50),
        (Refused, 20),
        (Waited, 20),
        (Expired, 20),
        (Renewed, 30),
        (FoundOver, 20),
        (Revoked, 10),
    ],
    ..WAITERS
};

/// Two processes are one owner, and so hold the same leases. None of them waits: the specification
/// does not follow a lease that its waiter loses after another process of its owner has entered it.
const OWNERS: Workload = Workload {
    name: "owners with two processes",
    menu: Menu {
        choices: &[
            (36, Try),
            (10, Renew),
            (16, Release),
            (6, Drop),
            (16, ByToken),
            (6, Holder),
            (2, Revoke),
            (8, Rest),
        ],
        reentrant: true,
        processes_per_owner: 2,
        ..MENU
    },
    wants: &[
        (Granted, 100),
        (EnteredAgain, 50),
        (Refused, 20),
        (Expired, 20),
        (FoundOver, 20),
    ],
    ..REENTRANT_FENCED
};

const MODES: Workload = Workload {
    name: "shared and exclusive leases",
    spec: Spec::Modes,
    menu: Menu {
        choices: &[
            (18, Try),
            (20, Wait),
            (8, Renew),
            (10, Release),
            (4, Drop),
            (10, Upgrade),
            (8, Downgrade),
            (8, ByToken),
            (4, Holder),
            (2, Revoke),
            (4, Scan),
            (10, Rest),
        ],
        modes: SHARED,
        ..MENU
    },
    wants: &[
        (Granted, 200),
        (Refused, 10),
        (Waited, 20),
        (GaveUp, 20),
        (Expired, 20),
        (Upgraded, 10),
        (Downgraded, 20),
        (Deadlocks, 1),
        (Revoked, 5),
    ],
    ..WAITERS
};

/// The same with the modes for locks at several levels.
const INTENTIONS: Workload = Workload {
    name: "intention modes",
    menu: Menu {
        modes: &[
            Mode::IntentionShared,
            Mode::IntentionShared,
            Mode::IntentionExclusive,
            Mode::IntentionExclusive,
            Mode::Shared,
            Mode::SharedIntentionExclusive,
            Mode::Exclusive,
        ],
        ..MODES.menu
    },
    ..MODES
};

const SEMAPHORE: Workload = Workload {
    name: "permits",
    // Nothing is lost here: of several leases whose deadline is not known, the specification would
    // have to choose the one that ends.
    menu: Menu {
        choices: WAITERS.menu.choices.split_last().expect("`Lost` is last").1,
        modes: &[PERMITS, PERMITS, PERMITS, PERMITS, PERMITS, Mode::Exclusive],
        steps: 16,
        ..MENU
    },
    wants: &[
        (Granted, 200),
        (Refused, 10),
        (Waited, 20),
        (GaveUp, 20),
        (Expired, 20),
        (Revoked, 5),
    ],
    ..MODES
};

const SESSIONS: Workload = Workload {
    name: "sessions",
    menu: Menu {
        choices: &[
            (20, Try),
            (20, Wait),
            (8, Release),
            (4, Drop),
            (16, KeepAlive),
            (3, Close),
            (8, ByToken),
            (4, Holder),
            (2, Revoke),
            (4, Scan),
            (10, Rest),
        ],
        modes: SHARED,
        in_sessions: true,
        ..MENU
    },
    wants: &[
        (Granted, 100),
        (Refused, 10),
        (Waited, 20),
        (KeptAlive, 50),
        (SessionsOver, 20),
        (FoundOver, 10),
    ],
    ..MODES
};

/// `acquire_all`, among others that want single keys. Not covered: snapshots and checkpoints, which
/// show the places that an acquisition loses when it is held up.
const MANY: Workload = Workload {
    name: "many keys at once",
    spec: Spec::FencedMutex,
    menu: Menu {
        choices: &[
            (24, Many),
            (10, Try),
            (10, Wait),
            (16, Release),
            (6, Drop),
            (6, Holder),
            (8, Rest),
        ],
        keys: 3,
        steps: 14,
        ..MENU
    },
    wants: &[(Granted, 200), (Refused, 10), (Waited, 20), (GaveUp, 20)],
    ..WAITERS
};

/// Lock-delays and minimum holds.
const DELAYS: Workload = Workload {
    name: "lock-delays",
    menu: Menu {
        choices: &[
            (20, Try),
            (20, Wait),
            (6, Renew),
            (12, Release),
            (4, Drop),
            (10, ByToken),
            (4, Holder),
            (10, Scan),
            (4, Revoke),
            (12, Rest),
        ],
        reentrant: true,
        options: LeaseOptions::Delays,
        ..MENU
    },
    wants: &[
        (Granted, 100),
        (EnteredAgain, 20),
        (Delayed, 50),
        (AllSeen, 50),
        (Waited, 20),
        (Expired, 20),
        (Revoked, 10),
    ],
    ..REENTRANT_FENCED
};

/// Holds of one lease that ask for different things, and are left in any order.
const HOLDS: Workload = Workload {
    name: "entries of reentrant leases",
    spec: Spec::Modes,
    menu: Menu {
        choices: &[
            (36, Try),
            (8, Wait),
            (10, Renew),
            (12, Release),
            (8, Drop),
            (4, Detach),
            (8, Downgrade),
            (3, Upgrade),
            (14, ByToken),
            (10, Holder),
            (6, Scan),
            (1, Revoke),
            (10, Rest),
        ],
        modes: &[Mode::Exclusive, Mode::Exclusive, Mode::Shared, PERMITS],
        reentrant: true,
        options: LeaseOptions::All,
        ..MENU
    },
    wants: &[
        (Granted, 100),
        (EnteredAgain, 100),
        (Refused, 20),
        (Delayed, 20),
        (Downgraded, 10),
        (Expired, 20),
        (Renewed, 30),
    ],
    ..DELAYS
};

/// The same with what sessions leave behind.
const DELAYS_AFTER_SESSIONS: Workload = Workload {
    name: "lock-delays after sessions",
    spec: Spec::FencedMutex,
    menu: Menu {
        choices: &[
            (20, Try),
            (20, Wait),
            (10, Release),
            (4, Drop),
            (8, KeepAlive),
            (4, Close),
            (8, ByToken),
            (4, Holder),
            (10, Scan),
            (3, Revoke),
            (12, Rest),
        ],
        in_sessions: true,
        options: LeaseOptions::Delays,
        ..MENU
    },
    wants: &[
        (Granted, 100),
        (Delayed, 50),
        (AllSeen, 30),
        (Waited, 10),
        (SessionsOver, 20),
    ],
    ..SESSIONS
};

/// The workload by each clock, for each kind of process.
fn everywhere(workload: &Workload, kinds: &[As]) -> Vec<Workload> {
    let mut all = vec![];
    for &processes in kinds {
        for time in [Time::System, Time::Coarse, Time::Manual] {
            all.push(Workload {
                time,
                processes,
                ..workload.clone()
            });
        }
    }
    all
}

fn check(workload: &Workload, kinds: &[As]) {
    // For each clock and each kind of process. Unoptimised, the checker takes ten times as long.
    let histories = if cfg!(debug_assertions) {
        sample(10)
    } else {
        20
    };
    for (seed, workload) in (0..).zip(everywhere(workload, kinds)) {
        workload.check(histories * scale(), seed);
    }
}

/// Declares a test for each workload, and `everything`.
macro_rules! tests {
    ($($name:ident: $workload:ident on $kinds:ident,)*) => {
        $(#[test]
        fn $name() {
            check(&$workload, $kinds);
        })*

        /// Each workload by each clock, on threads, and as tasks if it can be.
        pub(crate) fn everything() -> impl Iterator<Item = Workload> {
            [$(everywhere(&$workload, $kinds)),*].into_iter().flatten()
        }
    };
}

tests! {
    owner_aware_mutex: MUTEX on BOTH, // I1, I3.
    fenced_mutex: FENCED on BOTH, // I1 to I6.
    late_renewals: LATE on THREADS, // I4, I5.
    waiters: WAITERS on BOTH, // I1 to I7.
    reentrant_mutex: REENTRANT on BOTH, // I1, I3.
    reentrant_fenced_mutex: REENTRANT_FENCED on BOTH, // I1 to I7.
    owners_with_two_processes: OWNERS on BOTH, // I1 to I6.
    shared_and_exclusive_leases: MODES on BOTH, // I1 to I7.
    intention_modes: INTENTIONS on BOTH, // I1 to I7.
    permits: SEMAPHORE on BOTH, // I1 to I7.
    sessions: SESSIONS on BOTH, // I1 to I7.
    many_keys_at_once: MANY on THREADS, // I1 to I3, I7.
    lock_delays: DELAYS on BOTH, // I1 to I7.
    holds_of_reentrant_leases: HOLDS on BOTH, // I1 to I7.
    lock_delays_after_sessions: DELAYS_AFTER_SESSIONS on BOTH, // I1 to I7.
}
