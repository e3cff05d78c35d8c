//! A recorder and a subscriber that keep all that one node reports.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, Once, OnceLock, Weak};

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Recorder,
    SharedString, Unit,
};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::page;

/// The observers by the label of their node. Members report from threads of their own, so the
/// subscriber is global.
static OBSERVERS: Mutex<BTreeMap<String, Weak<Seen>>> = Mutex::new(BTreeMap::new());

/// Its label has to be unique among the tests.
pub(super) struct Observer(Arc<Seen>);

#[derive(Default)]
struct Seen {
    label: String,
    /// The type of each metric that was described.
    types: Mutex<BTreeMap<String, &'static str>>,
    /// By the name, and the further label as in `name kind=sent`. Only a histogram has several.
    values: Mutex<BTreeMap<String, Vec<f64>>>,
    registrations: Mutex<usize>,
    events: Mutex<Vec<Traced>>,
    on_report: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Observer {
    pub(super) fn new(label: &str) -> Self {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(|| tracing::subscriber::set_global_default(ByLabel).expect("the first"));
        let label = label.to_owned();
        let seen = Arc::new(Seen {
            label: label.clone(),
            ..Seen::default()
        });
        let other = (OBSERVERS.lock().unwrap()).insert(label, Arc::downgrade(&seen));
        assert!(other.is_none(), "another test has that label");
        Self(seen)
    }

    /// Runs the code that builds its node, and gives that the label.
    pub(super) fn build<T>(&self, build: impl FnOnce(&str) -> T) -> T {
        metrics::with_local_recorder(self, || build(&self.0.label))
    }

    /// Calls `action` within each further report.
    pub(super) fn on_report(&self, action: impl Fn() + Send + Sync + 'static) {
        assert!(self.0.on_report.set(Box::new(action)).is_ok());
    }

    /// The values of a histogram, or the one of another series.
    #[track_caller]
    pub(super) fn values(&self, series: &str) -> Vec<f64> {
        let values = self.0.values.lock().unwrap().get(series).cloned();
        values.unwrap_or_else(|| panic!("{series} is not registered"))
    }

    /// The value of a counter or a gauge, without its fraction.
    #[track_caller]
    pub(super) fn get(&self, series: &str) -> i64 {
        self.values(series)[0].floor() as i64
    }

    /// Each counter or gauge with that prefix that is not zero, as in `name kind=sent 2`.
    pub(super) fn nonzero(&self, prefix: &str) -> Vec<String> {
        self.nonzero_if(|name, kind| kind != "histogram" && name.starts_with(prefix))
    }

    pub(super) fn nonzero_gauges(&self) -> Vec<String> {
        self.nonzero_if(|_, kind| kind == "gauge")
    }

    fn nonzero_if(&self, is_wanted: impl Fn(&str, &str) -> bool) -> Vec<String> {
        let all = self.series().into_iter();
        all.filter(|(series, kind)| is_wanted(series, kind) && self.values(series) != [0.0])
            .map(|(series, _)| format!("{series} {}", self.values(&series)[0]))
            .collect()
    }

    /// Each series, with its type.
    pub(super) fn series(&self) -> BTreeMap<String, &'static str> {
        let (values, types) = (self.0.values.lock().unwrap(), self.0.types.lock().unwrap());
        let type_of = |series: &str| types[series.split(' ').next().unwrap()];
        let all = values.keys();
        all.map(|name| (name.clone(), type_of(name))).collect()
    }

    pub(super) fn registrations(&self) -> usize {
        *self.0.registrations.lock().unwrap()
    }

    /// The events whose message begins so, as in `lead ended log=1 cause=deposed`. It checks all
    /// events against the page.
    pub(super) fn events(&self, prefix: &str) -> Vec<String> {
        let events = self.0.events.lock().unwrap().clone();
        let listed = page::events();
        let mut texts = vec![];
        for event in events {
            let names = event.fields.iter().map(|(name, _)| (*name).to_owned());
            let row = (event.level, names.collect());
            assert_eq!(listed.get(&event.message), Some(&row), "{}", event.message);
            let fields = event.fields.iter();
            let text = fields.fold(event.message, |text, (name, value)| {
                format!("{text} {name}={value}")
            });
            if text.starts_with(prefix) {
                texts.push(text);
            }
        }
        texts
    }

    fn describe(&self, name: &KeyName, kind: &'static str, unit: Option<Unit>, text: &str) {
        let name = name.as_str().to_owned();
        assert_eq!(unit == Some(Unit::Seconds), name.ends_with("_seconds"));
        assert_eq!(kind == "counter", name.ends_with("_total"));
        assert!(!text.is_empty());
        self.0.types.lock().unwrap().insert(name, kind);
    }

    fn register(&self, key: &Key, first: Vec<f64>) -> Arc<Series> {
        let mut labels = key.labels();
        let node = labels.next().expect("it has a label");
        assert_eq!((node.key(), node.value()), ("node", &*self.0.label));
        let name = labels.fold(key.name().to_owned(), |name, label| {
            format!("{name} {}={}", label.key(), label.value())
        });
        *self.0.registrations.lock().unwrap() += 1;
        let mut values = self.0.values.lock().unwrap();
        values.entry(name.clone()).or_insert(first);
        Arc::new(Series(Arc::clone(&self.0), name))
    }
}

impl Recorder for Observer {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&name, "counter", unit, &text);
    }
    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&name, "gauge", unit, &text);
    }
    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&name, "histogram", unit, &text);
    }
    fn register_counter(&self, key: &Key, _: &metrics::Metadata<'_>) -> Counter {
        Counter::from_arc(self.register(key, vec![0.0]))
    }
    fn register_gauge(&self, key: &Key, _: &metrics::Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.register(key, vec![0.0]))
    }
    fn register_histogram(&self, key: &Key, _: &metrics::Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.register(key, vec![]))
    }
}

impl Seen {
    fn run_action(&self) {
        if let Some(action) = self.on_report.get() {
            action();
        }
    }
}

struct Series(Arc<Seen>, String);

impl Series {
    fn change(&self, change: impl FnOnce(&mut Vec<f64>)) {
        change(self.0.values.lock().unwrap().get_mut(&self.1).unwrap());
        self.0.run_action();
    }
}

impl CounterFn for Series {
    fn increment(&self, value: u64) {
        self.change(|values| values[0] += f64::from(u32::try_from(value).unwrap()));
    }
    fn absolute(&self, _: u64) {
        unreachable!("nodes with one label add up");
    }
}

impl GaugeFn for Series {
    fn increment(&self, value: f64) {
        self.change(|values| values[0] += value);
    }
    fn decrement(&self, value: f64) {
        self.change(|values| values[0] -= value);
    }
    fn set(&self, value: f64) {
        self.change(|values| values[0] = value);
    }
}

impl HistogramFn for Series {
    fn record(&self, value: f64) {
        self.change(|values| values.push(value));
    }
}

#[derive(Clone, Default)]
struct Traced {
    level: String,
    node: String,
    message: String,
    fields: Vec<(&'static str, String)>,
}

impl Visit for Traced {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "node" => value.clone_into(&mut self.node),
            "message" => value.clone_into(&mut self.message),
            name => self.fields.push((name, value.to_owned())),
        }
    }
}

/// Passes each event to the observer of its node.
struct ByLabel;

impl Subscriber for ByLabel {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "tenure" && metadata.fields().field("node").is_some()
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, event: &Event<'_>) {
        let mut traced = Traced {
            level: event.metadata().level().as_str().to_lowercase(),
            ..Traced::default()
        };
        event.record(&mut traced);
        let seen = (OBSERVERS.lock().unwrap().get(&traced.node)).and_then(Weak::upgrade);
        if let Some(seen) = seen {
            seen.events.lock().unwrap().push(traced);
            seen.run_action();
        }
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}
