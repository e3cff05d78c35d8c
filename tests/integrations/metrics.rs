//! The values that a recorder of `metrics` receives.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use tenure::LockManager;
use tenure_test_support::setup::{manual_with, pass};
use tenure_test_support::task::Task;

/// Seconds, in the order in which they were recorded.
#[derive(Default)]
struct Times(Mutex<Vec<f64>>);

impl HistogramFn for Times {
    fn record(&self, seconds: f64) {
        self.0.lock().expect("no panic").push(seconds);
    }
}

/// Counters and histograms by name. A counter's name includes its labels.
#[derive(Default)]
struct Recording {
    counts: Mutex<BTreeMap<String, Arc<AtomicU64>>>,
    times: Mutex<BTreeMap<String, Arc<Times>>>,
}

impl Recorder for Recording {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let labels = key.labels().map(|label| format!(" {}", label.value()));
        let name = key.name().to_owned() + &labels.collect::<String>();
        let mut counts = self.counts.lock().expect("no panic");
        Counter::from_arc(Arc::<AtomicU64>::clone(counts.entry(name).or_default()))
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        let mut times = self.times.lock().expect("no panic");
        let times = times.entry(key.name().to_owned()).or_default();
        Histogram::from_arc(Arc::<Times>::clone(times))
    }
}

/// An upgrade ends one lease and grants another.
#[test]
fn a_shared_lease_and_its_upgrade_have_separate_hold_times() {
    let (secs, recording) = (Duration::from_secs, Recording::default());
    metrics::with_local_recorder(&recording, || {
        let (manager, clock) = manual_with(LockManager::builder().introspection(true));
        let lease = manager.acquire("k", 1, secs(60)).shared().try_now();
        let mut lease = lease.expect("free");
        clock.advance(secs(10));
        lease.upgrade(secs(60)).wait().expect("alone");
        clock.advance(secs(10));
        lease.release().expect("live");
    });
    let times = recording.times.into_inner().expect("no panic");
    let held = times["tenure_hold_seconds"].0.lock().expect("no panic");
    assert_eq!(*held, [10.0, 10.0]);
}

#[test]
fn a_recorder_gets_changes_times_and_abandoned_waits_and_renewals() {
    let (ms, recording) = (Duration::from_millis(1), Recording::default());
    metrics::with_local_recorder(&recording, || {
        let (manager, clock) = manual_with(LockManager::builder().introspection(true));

        let first = manager.try_acquire("k", 1, 50 * ms).expect("free");
        drop(Task::pending(manager.acquire("k", 2, 50 * ms)));
        let mut waits = Task::pending(manager.acquire("k", 3, 50 * ms));
        clock.advance(20 * ms);
        first.release().expect("live");
        assert!(waits.poll().is_some());
        // The manager renews it for ten milliseconds, and no longer.
        let kept = manager.acquire("kept", 1, 9 * ms).auto_renew(10 * ms);
        let _kept = kept.try_now().expect("free");
        pass(&manager, &clock, 11);
    });
    let counts = recording.counts.into_inner().expect("no panic");
    let counts: Vec<_> = counts
        .iter()
        .map(|(name, count)| (name.as_str(), count.load(Ordering::Relaxed)))
        .collect();
    assert_eq!(
        counts,
        [
            ("tenure_events_total expired", 1),
            ("tenure_events_total given_up", 1),
            ("tenure_events_total granted", 3),
            ("tenure_events_total reclaimed", 2),
            ("tenure_events_total released", 2),
            ("tenure_events_total renewed", 1),
            ("tenure_keepers_given_up_total", 1),
            ("tenure_waits_given_up_total", 1),
        ]
    );
    let times = recording.times.into_inner().expect("no panic");
    let times = |name| times[name].0.lock().expect("no panic").clone();
    let near = |seconds: f64, recorded: f64| (seconds - recorded).abs() < 0.001;
    let waited = times("tenure_wait_seconds");
    assert!(waited.len() == 1 && near(waited[0], 0.02), "{waited:?}");
    let held = times("tenure_hold_seconds");
    assert!(held.len() == 3 && near(held[0], 0.02), "{held:?}");
}
