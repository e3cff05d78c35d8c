//! Reads what a manager shows: events, delays and texts.

use std::time::Duration;

use tenure::{AcquireError, Event, EventKind, Events, LockManager, ToKey};

use crate::setup::ms;

/// Takes all events that have arrived. None may have been missed.
pub fn drain(events: &mut Events) -> Vec<Event> {
    let arrived = std::iter::from_fn(|| events.try_next());
    arrived.map(|event| event.expect("none missed")).collect()
}

pub fn kinds(events: &mut Events) -> Vec<EventKind> {
    drain(events).iter().map(|event| event.kind).collect()
}

pub fn kinds_and_owners(events: &mut Events) -> Vec<(EventKind, u64)> {
    let both = |event: Event| (event.kind, event.owner.0);
    drain(events).into_iter().map(both).collect()
}

/// The rest of a key's lock-delay or minimum hold, as an acquisition learns it. Zero if the key is
/// free.
#[track_caller]
pub fn delay_of(manager: &LockManager, key: impl ToKey) -> Duration {
    match manager.try_acquire(key, 2, ms(10)) {
        Ok(_) => Duration::ZERO,
        Err(AcquireError::Delayed { remaining }) => remaining,
        Err(error) => panic!("{error}"),
    }
}

#[track_caller]
pub fn assert_says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{text} does not say {part}");
    }
}
