//! The series of a group's members, as the real exporter renders them; in real time.

use std::collections::BTreeSet;
use std::net::TcpListener;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tenure::node::group::Group;
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};
use tenure_test_support::process::in_own_process;
use tenure_test_support::timeout::eventually;

use super::page;
use super::world::TTL;

/// The value of a series of a member, as in `failures_total task=peer`.
fn value(metrics: &PrometheusHandle, node: usize, series: &str) -> Option<u64> {
    let start = match series.split_once(' ') {
        Some((name, label)) => {
            let label = label.replace('=', "=\"");
            format!("tenure_group_{name}{{node=\"{node}\",{label}\"}} ")
        }
        None => format!("tenure_group_{series}{{node=\"{node}\"}} "),
    };
    let rendered = metrics.render();
    let value = rendered.lines().find_map(|line| line.strip_prefix(&start));
    value?.parse().ok()
}

fn three_members(directory: &std::path::Path) -> [Group; 3] {
    let sockets = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let peers = sockets.map(|socket| socket.local_addr().unwrap().to_string());
    let network = Network::new(Security::none());
    Group::found(directory.join("0")).unwrap();
    let joining = [0, 1, 2].map(|number| {
        let label = number.to_string();
        let node = Node::builder("bank", Routing::Ranges).label(&label);
        let group = Group::builder(node, directory.join(label), &peers[number]);
        group.peers(&peers).join(&network)
    });
    joining.map(|member| member.wait().unwrap())
}

/// The recorder is global, so this has a process of its own.
#[test]
fn the_series_of_a_member_follow_its_group() {
    let test = "monitoring::groups::the_series_of_a_member_follow_its_group";
    in_own_process(test, || {
        let metrics = PrometheusBuilder::new().install_recorder().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let members = three_members(directory.path());
        let value = |node, series: &str| value(&metrics, node, series);
        let await_values = |node, expected: &[(&str, u64)]| {
            for &(series, expected) in expected {
                eventually(series, || value(node, series) == Some(expected));
            }
        };

        let mut listed = BTreeSet::new();
        for (series, kind) in page::series() {
            let Some(series) = series.strip_prefix("tenure_group_") else {
                continue;
            };
            // Without buckets, the exporter makes a summary of a histogram.
            let (suffix, kind) = match kind {
                "histogram" => ("_count", "summary"),
                other => ("", other),
            };
            assert!(value(0, &format!("{series}{suffix}")).is_some(), "{series}");
            let name = series.split(' ').next().unwrap();
            listed.insert(format!("# TYPE tenure_group_{name} {kind}"));
        }
        let rendered = metrics.render();
        let types = rendered.lines().map(str::to_owned);
        let types = types.filter(|line| line.starts_with("# TYPE tenure_group_"));
        assert_eq!(types.collect::<BTreeSet<_>>(), listed);
        for (name, _) in page::alerted("## Alerts for a group", 3) {
            assert!(rendered.contains(&format!("\n{name}{{")), "{name}");
        }

        for (node, member) in members.iter().enumerate() {
            let whole = [("has_leader", 1), ("voters", 3), ("voters_online", 3)];
            await_values(node, &whole);
            await_values(node, &[("lag_entries", 0), ("disk_low", 0)]);
            eventually("the term and the role", || {
                let status = member.status();
                let is_leader = status.leader.as_deref() == Some(member.address());
                value(node, "term") == Some(status.term)
                    && value(node, "leader") == Some(is_leader.into())
            });
            assert!(value(node, "sync_seconds_count") > Some(0));
        }

        members[2].shutdown().wait().unwrap();
        await_values(2, &[("has_leader", 0), ("voters", 0), ("term", 0)]);
        await_values(0, &[("voters_online", 2), ("voters", 3)]);
        members[0]
            .node()
            .acquire("key", 1, TTL)
            .wait()
            .unwrap()
            .detach();
        eventually("a leader that counts the lag and the failures", || {
            (0..2).any(|node| {
                value(node, "leader") == Some(1)
                    && value(node, "lag_entries") > Some(0)
                    && value(node, "failures_total task=peer") > Some(0)
            })
        });

        members[1].shutdown().wait().unwrap();
        await_values(0, &[("has_leader", 0), ("leader", 0), ("voters_online", 1)]);
        drop(members);
        await_values(0, &[("voters", 0)]);
    });
}
