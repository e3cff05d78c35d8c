//! What the real exporter for Prometheus renders, in real time.

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tenure::Loss;
use tenure::node::cluster::{Cluster, Memory};
use tenure::node::{Node, Routing};
use tenure_test_support::process::in_own_process;
use tenure_test_support::timeout::{TIMEOUT, eventually};

use super::page;
use super::world::TTL;

#[track_caller]
fn await_line(metrics: &PrometheusHandle, line: &str) {
    eventually(line, || metrics.render().lines().any(|own| own == line));
}

/// The recorder is global, so this has a process of its own.
#[test]
fn the_exporter_renders_the_series_of_all_five_alerts() {
    let test = "monitoring::exporter::the_exporter_renders_the_series_of_all_five_alerts";
    in_own_process(test, || {
        let metrics = PrometheusBuilder::new().install_recorder().unwrap();
        let store = Memory::new();
        let [a, b] = ["a", "b"].map(|label| {
            let node = Node::builder("bank", Routing::Hashed { slots: 16 }).label(label);
            let builder = Cluster::builder(node, store.connect(), label).term(TIMEOUT);
            builder.join().wait().unwrap()
        });
        b.served().wait().unwrap();

        // A counter has to be there before its first event, or `increase` misses that.
        let rendered = metrics.render();
        for (name, label) in page::alerted("## Five alerts", 5) {
            for node in ["a", "b"] {
                let start = format!("{name}{{node=\"{node}\"");
                let mut lines = rendered.lines().filter(|line| line.starts_with(&start));
                let is_there =
                    lines.any(|line| label.as_ref().is_none_or(|own| line.contains(own)));
                assert!(is_there, "no {start} with {label:?} in:\n{rendered}");
            }
        }

        let joined = r#"tenure_member_status{node="a",status="joined"}"#;
        await_line(&metrics, &format!("{joined} 1"));
        let lease = a.node().acquire("key", 1, TTL).wait().unwrap();
        let lost = lease.lost();
        b.node().revoke("key").unwrap();
        assert_eq!(lost.wait(), Loss::Revoked);
        let revoked = r#"tenure_client_lost_locks_total{node="a",cause="revoked"} 1"#;
        await_line(&metrics, revoked);
        a.leave().wait().unwrap();
        await_line(&metrics, &format!("{joined} 0"));
    });
}
