//! The events that a subscriber of `tracing` receives. I10: it is user code, and may use the
//! manager.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use tenure::LockManager;
use tenure_test_support::setup::{manual_with, pass};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// A subscriber that passes each event to a function.
struct OnEvent<F>(F);

impl<F: Fn(&Event<'_>) + 'static> Subscriber for OnEvent<F> {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, event: &Event<'_>) {
        (self.0)(event);
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[test]
fn a_subscriber_may_use_the_manager() {
    let manager = Arc::new(
        LockManager::builder()
            .introspection(true)
            .build()
            .expect("in order"),
    );
    let (observed, has_run) = (Arc::clone(&manager), AtomicBool::new(false));
    let subscriber = OnEvent(move |_: &Event<'_>| {
        if !has_run.swap(true, Ordering::SeqCst) {
            assert!(observed.holder("k").unwrap().is_some());
        }
    });
    tracing::subscriber::set_global_default(subscriber).expect("the first");
    let (done, is_done) = mpsc::channel();
    thread::spawn(move || {
        manager
            .try_acquire("k", 1, Duration::from_secs(10))
            .expect("free")
            .detach();
        done.send(()).expect("awaited");
    });
    let done = is_done.recv_timeout(Duration::from_secs(10));
    assert!(done.is_ok(), "a grant that is told stands still");
}

/// The fields of an event as text.
#[derive(Debug, Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }
}

#[test]
fn a_subscriber_gets_every_change_and_a_warning_when_renewals_stop() {
    let (ms, (sender, events)) = (Duration::from_millis(1), mpsc::channel());
    let subscriber = OnEvent(move |event: &Event<'_>| {
        let mut fields = Fields::default();
        event.record(&mut fields);
        assert_eq!(event.metadata().target(), "tenure");
        sender
            .send((*event.metadata().level(), fields))
            .expect("the receiver is alive");
    });
    let token = tracing::subscriber::with_default(subscriber, || {
        let (manager, clock) = manual_with(LockManager::builder().introspection(true));
        let kept = manager.acquire("k", 7, 9 * ms).auto_renew(10 * ms);
        let kept = kept.try_now().expect("free");
        pass(&manager, &clock, 11);
        assert!(!kept.is_live());
        kept.token().to_string()
    });
    let events: Vec<_> = events.try_iter().collect();
    let (warnings, changes): (Vec<_>, Vec<_>) =
        events.iter().partition(|(level, _)| *level == Level::WARN);
    let field = |fields: &Fields, name| fields.0.get(name).cloned().unwrap_or_default();
    let kinds: Vec<_> = changes
        .iter()
        .map(|change| field(&change.1, "kind"))
        .collect();
    assert_eq!(
        kinds,
        ["granted", "renewed", "given_up", "expired", "reclaimed"]
    );
    for (level, fields) in changes {
        assert_eq!(*level, Level::DEBUG);
        assert_eq!(
            (field(fields, "owner"), field(fields, "token")),
            ("7".to_owned(), token.clone())
        );
        assert_eq!(field(fields, "name"), "k");
    }
    let [(_, fields)] = warnings[..] else {
        panic!("{warnings:?}");
    };
    assert_eq!(field(fields, "token"), token);
    assert!(
        field(fields, "message").contains("not renewed any more"),
        "{fields:?}"
    );
}
