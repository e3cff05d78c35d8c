//! The handles that the recorder of `metrics` has given to one node.
//!
//! All series are registered at once. So a report looks nothing up, and each counter is at 0 before
//! its first event, without which Prometheus would miss that event in an `increase`.

#[cfg(not(feature = "metrics"))]
pub(super) use self::absent::Recorder;
#[cfg(feature = "metrics")]
pub(super) use self::present::Recorder;

#[cfg(feature = "metrics")]
mod present {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
    use std::time::Duration;

    use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, Unit};

    use crate::node::telemetry::series::{METRICS, Metric, MetricKind, Series};
    use crate::sync::wake::catch_panic;

    /// Its methods run the user's code.
    pub(in crate::node::telemetry) struct Recorder {
        /// By the number of the series. Empty if the recorder has panicked.
        handles: Vec<SeriesHandle>,
        /// A report changes a share, *then* reads this. `close` sets it, *then* takes the shares.
        is_closed: AtomicBool,
    }

    enum SeriesHandle {
        Counter(Counter),
        /// With this node's share of its value. That of an age is 1 while the age is not zero.
        Gauge(Gauge, AtomicI64),
        Histogram(Histogram),
        /// The series is not one of this recorder's.
        Absent,
    }

    impl Recorder {
        /// Registers the metrics whose names it `includes`.
        pub(in crate::node::telemetry) fn register(
            label: &str,
            includes: fn(&str) -> bool,
        ) -> Self {
            let node = Label::new("node", Arc::<str>::from(label));
            let mut handles = vec![];
            catch_panic(|| {
                handles = metrics::with_recorder(|recorder| {
                    let handles_of = |metric: &Metric| {
                        if includes(metric.name) {
                            register(recorder, metric, &node)
                        } else {
                            metric.series.iter().map(|_| SeriesHandle::Absent).collect()
                        }
                    };
                    METRICS.iter().flat_map(handles_of).collect()
                });
            });
            Self {
                handles,
                is_closed: AtomicBool::new(false),
            }
        }

        pub(in crate::node::telemetry) fn add(&self, series: Series, amount: i64) {
            match self.handles.get(series as usize) {
                Some(SeriesHandle::Counter(counter)) => counter.increment(amount.unsigned_abs()),
                Some(SeriesHandle::Gauge(gauge, share)) => {
                    share.fetch_add(amount, Ordering::SeqCst);
                    change(gauge, amount);
                    if self.is_closed.load(Ordering::SeqCst) {
                        change(gauge, -share.swap(0, Ordering::SeqCst));
                    }
                }
                Some(SeriesHandle::Histogram(_) | SeriesHandle::Absent) | None => {}
            }
        }

        /// Makes that the node's share of a gauge.
        pub(in crate::node::telemetry) fn set(&self, series: Series, value: i64) {
            if let Some(SeriesHandle::Gauge(gauge, share)) = self.handles.get(series as usize) {
                change(gauge, value - share.swap(value, Ordering::SeqCst));
                if self.is_closed.load(Ordering::SeqCst) {
                    change(gauge, -share.swap(0, Ordering::SeqCst));
                }
            }
        }

        /// Adds a time to a histogram, or makes it the value of a gauge.
        pub(in crate::node::telemetry) fn record(&self, series: Series, time: Duration) {
            match self.handles.get(series as usize) {
                Some(SeriesHandle::Histogram(histogram)) => histogram.record(time),
                Some(SeriesHandle::Gauge(gauge, is_set)) => {
                    let was_set = is_set.swap((!time.is_zero()).into(), Ordering::SeqCst) != 0;
                    if was_set || !time.is_zero() {
                        gauge.set(time);
                    }
                    if self.is_closed.load(Ordering::SeqCst) && !time.is_zero() {
                        self.record(series, Duration::ZERO);
                    }
                }
                Some(SeriesHandle::Counter(_) | SeriesHandle::Absent) | None => {}
            }
        }

        /// Takes the node's shares out of the gauges, for good.
        pub(in crate::node::telemetry) fn close(&self) {
            self.is_closed.store(true, Ordering::SeqCst);
            for (number, handle) in self.handles.iter().enumerate() {
                let times = [Series::CommitLag, Series::CertificateExpiry];
                if let Some(time) = times.into_iter().find(|&time| time as usize == number) {
                    self.record(time, Duration::ZERO);
                } else if let SeriesHandle::Gauge(gauge, share) = handle {
                    change(gauge, -share.swap(0, Ordering::SeqCst));
                }
            }
        }
    }

    #[expect(clippy::cast_precision_loss, reason = "the counts are far below 2^53")]
    fn change(gauge: &Gauge, amount: i64) {
        match amount {
            0 => {}
            1.. => gauge.increment(amount as f64),
            _ => gauge.decrement(amount.unsigned_abs() as f64),
        }
    }

    /// Describes a metric, and registers each of its series.
    fn register(
        recorder: &dyn metrics::Recorder,
        metric: &Metric,
        node: &Label,
    ) -> Vec<SeriesHandle> {
        static METADATA: Metadata<'_> = Metadata::new("tenure", Level::INFO, None);
        let (name, description) = (metric.name.into(), metric.description.into());
        let unit = metric.name.ends_with("_seconds").then_some(Unit::Seconds);
        match metric.kind {
            MetricKind::Counter => recorder.describe_counter(name, unit, description),
            MetricKind::Gauge => recorder.describe_gauge(name, unit, description),
            MetricKind::Histogram => recorder.describe_histogram(name, unit, description),
        }
        let mut handles = vec![];
        for &further in metric.series {
            let mut labels = vec![node.clone()];
            labels.extend(further.iter().map(Label::from));
            let key = Key::from_parts(metric.name, labels);
            handles.push(match metric.kind {
                MetricKind::Counter => {
                    SeriesHandle::Counter(recorder.register_counter(&key, &METADATA))
                }
                MetricKind::Gauge => {
                    SeriesHandle::Gauge(recorder.register_gauge(&key, &METADATA), AtomicI64::new(0))
                }
                MetricKind::Histogram => {
                    SeriesHandle::Histogram(recorder.register_histogram(&key, &METADATA))
                }
            });
        }
        handles
    }
}

#[cfg(not(feature = "metrics"))]
#[expect(clippy::unused_self, reason = "the feature needs it")]
mod absent {
    use std::time::Duration;

    use crate::node::telemetry::series::Series;

    pub(in crate::node::telemetry) struct Recorder;

    impl Recorder {
        pub(in crate::node::telemetry) fn register(_: &str, _: fn(&str) -> bool) -> Self {
            Self
        }

        pub(in crate::node::telemetry) fn add(&self, _: Series, _: i64) {}

        pub(in crate::node::telemetry) fn set(&self, _: Series, _: i64) {}

        pub(in crate::node::telemetry) fn record(&self, _: Series, _: Duration) {}

        pub(in crate::node::telemetry) fn close(&self) {}
    }
}
