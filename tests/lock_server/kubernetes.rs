//! The recipe of `docs/operators/server/kubernetes.md`, with a process for each pod. Real time.
//!
//! A loopback address stands for a pod's name and port, and a directory for its mounts. All else is
//! as the page has it.

use std::fs;

use super::options::{Launch, flags};
use super::{Client, Nil, Server, eventually, http_get, is_error, own_address, text, wait_until};

const PAGE: &str = include_str!("../../docs/operators/server/kubernetes.md");

/// The words after each occurrence of that text.
fn all_after(start: &str) -> impl Iterator<Item = &'static str> {
    let rests = PAGE.split(start).skip(1);
    rests.filter_map(|rest| rest.split([',', '}', ' ', '\n']).next())
}

fn after(start: &str) -> &'static str {
    all_after(start).next().expect(start)
}

/// The items of the container's list with that key.
fn items(key: &str) -> impl Iterator<Item = &'static str> {
    let lines = PAGE.lines().map(str::trim);
    let list = lines.skip_while(move |line| line.strip_suffix(':') != Some(key));
    list.skip(1).map_while(|line| line.strip_prefix("- "))
}

struct Pod {
    launch: Launch,
    metrics: String,
    process: Server,
}

impl Pod {
    fn start(number: usize, addresses: &[String]) -> Self {
        let (mut launch, metrics) = (flags(&[]), own_address());
        let (set, service) = (after("metadata: {name: "), after("serviceName: "));
        let (namespace, port) = (after("create namespace "), after("ports: [{port: "));
        let mut stand_ins = vec![
            (format!("0.0.0.0:{port}"), addresses[number].clone()),
            (format!("0.0.0.0:{}", after(", port: ")), metrics.clone()),
        ];
        let names =
            (0..).map(|ordinal| format!("{set}-{ordinal}.{service}.{namespace}.svc:{port}"));
        stand_ins.extend(names.zip(addresses.iter().cloned()));
        for mount in all_after("mountPath: ") {
            fs::create_dir(launch.path(&mount[1..])).expect("a directory");
            stand_ins.push((format!("{mount}/"), format!(".{mount}/")));
        }
        for key in all_after("--from-file=") {
            let file = launch.path(&after("name: secrets, mountPath: ")[1..]);
            fs::write(file.join(key), format!("{key}-0123456789abcdef\n")).expect("written");
        }
        // No process is started with a name or a path that is not this test's.
        let localize = |given: &str| {
            let replace = |text: String, (from, to): &(String, String)| text.replace(from, to);
            let local = stand_ins.iter().fold(given.to_owned(), replace);
            let is_foreign = [".svc", "0.0.0.0", "=/"].map(|part| local.contains(part));
            assert_eq!(is_foreign, [false; 3], "{local}");
            local
        };
        launch.command.args(items("args").map(localize));
        for item in items("env") {
            let pair = item.replace("{name: ", "").replace(", value: ", "=");
            let pair = localize(pair.trim_end_matches('}'));
            let (name, value) = pair.split_once('=').expect("a variable");
            launch.command.env(name, value);
        }
        // Kubernetes sets these for the clients' service.
        launch.command.env("TENURE_PORT", "tcp://127.0.0.1:1");
        launch.command.env("TENURE_SERVICE_HOST", "127.0.0.1");
        let process = launch.start();
        Self {
            launch,
            metrics,
            process,
        }
    }

    fn passes(&self, probe: &str) -> bool {
        let path = after(&format!("{probe}Probe: {{httpGet: {{path: "));
        http_get(&self.metrics, path).starts_with("HTTP/1.1 200")
    }

    fn wait_until_ready(&self) {
        wait_until(|| self.passes("readiness"));
    }

    fn client(&self) -> Client {
        let mut client = self.process.client();
        client.assert_error("GET job", "NOAUTH");
        client.assert_ok("AUTH password-0123456789abcdef");
        client
    }
}

#[test]
fn the_recipe_founds_a_group_that_keeps_its_locks_through_a_rolling_update() {
    assert!(PAGE.contains("command: [tenure, serve]"));
    assert!(all_after(", port: ").all(|port| port == after(", port: ")));
    let replicas = after("replicas: ").parse().expect("a number");
    let addresses: Vec<_> = (0..replicas).map(|_| own_address()).collect();

    // So the pods can't be started in order, and their names must resolve before they are ready.
    let mut pods = vec![Pod::start(0, &addresses)];
    assert!(pods[0].passes("startup") && pods[0].passes("liveness"));
    assert!(!pods[0].passes("readiness"));
    assert_eq!(after("podManagementPolicy: "), "Parallel");
    assert_eq!(after("publishNotReadyAddresses: "), "true");
    pods.extend((1..replicas).map(|number| Pod::start(number, &addresses)));
    pods.iter().for_each(Pod::wait_until_ready);

    let ask = |pod: &Pod, command| {
        eventually(|| {
            Some(pod.client().ask(command)).filter(|reply| !is_error(reply, "CLUSTERDOWN"))
        })
    };
    assert_eq!(ask(&pods[0], "SET job mine NX"), text("OK"));
    let token = ask(&pods[0], "TENURE.TOKEN job mine");
    for number in (0..replicas).rev() {
        let mut pod = pods.remove(number);
        pod.process.end();
        assert_eq!(ask(&pods[0], "SET job yours NX"), Nil, "I1");
        pod.process = pod.launch.start();
        pod.wait_until_ready();
        assert!(is_error(&ask(&pod, "FLUSHALL"), "NOPERM"));
        assert_eq!(ask(&pod, "TENURE.TOKEN job mine"), token);
        pods.insert(number, pod);
    }
}
