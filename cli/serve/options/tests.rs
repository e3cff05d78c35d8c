//! Each option and each spelling, as a flag, as a variable and in the file. No server is started.

use std::collections::BTreeSet;
use std::fs;

use clap::{Args, FromArgMatches};

use super::declaration::{self, Options};
use super::{Flags, read};

/// In the order of precedence.
#[derive(Clone, Copy, Debug)]
enum Way {
    Flag,
    Variable,
    File,
}

const WAYS: [Way; 3] = [Way::Flag, Way::Variable, Way::File];

/// An option, a value, its field as `Debug` prints it, and another value.
#[rustfmt::skip]
const CASES: &[(&str, &str, &str, &str)] = &[
    ("listen", "127.0.0.2:1", "listen: 127.0.0.2:1", "127.0.0.3:2"),
    #[cfg(unix)] ("unix-socket", "one", r#"unix_socket: Some("one")"#, "two"),
    #[cfg(unix)] ("unix-socket-mode", "660", "unix_socket_mode: Some(432)", "666"),
    ("data", "one", r#"data: "one""#, "two"),
    ("in-memory", "true", "in_memory: true", "false"),
    ("group", "007", r#"group: Some("007")"#, "two"),
    ("group-secret", "0070070070070070", "admits 007: true", "7007007007007007"),
    ("peers", "one:1,two", r#"peers: ["one:1", "two:7379"]"#, "three:3"),
    ("election-timeout", "700ms", "election_timeout: Some(700ms)", "8s"),
    ("leader-timeout", "7s", "leader_timeout: Some(7s)", "8s"),
    ("commit-timeout", "7s", "commit_timeout: Some(7s)", "8s"),
    #[cfg(feature = "cluster")] ("cluster", "007", r#"cluster: Some("007")"#, "two"),
    #[cfg(feature = "cluster")] ("store", "etcd://one:1", "store: Some(etcd://one:1)", "etcd://two:2"),
    #[cfg(feature = "cluster")] ("store-user", "007", r#"store_user: Some("007")"#, "two"),
    #[cfg(feature = "cluster")] ("store-password", "007", "admits 007: true", "7"),
    #[cfg(feature = "cluster")] ("store-ca", "one", r#"store_ca: Some("one")"#, "two"),
    #[cfg(feature = "cluster")] ("store-cert", "one", r#"store_cert: Some("one")"#, "two"),
    #[cfg(feature = "cluster")] ("store-key", "one", r#"store_key: Some("one")"#, "two"),
    #[cfg(feature = "cluster")] ("announce", "one:1", r#"announce: Some("one:1")"#, "two:2"),
    #[cfg(feature = "cluster")] ("shards", "7", "shards: 7", "8"),
    #[cfg(feature = "cluster")] ("term", "7s", "term: 7", "8s"),
    ("tls-cert", "one", r#"tls_cert: Some("one")"#, "two"),
    ("tls-key", "one", r#"tls_key: Some("one")"#, "two"),
    ("metrics", "127.0.0.2:1", "metrics: Some(127.0.0.2:1)", "127.0.0.3:2"),
    ("log", "json", "log: Json", "text"),
    ("password", "007", "admits 007: true", "7"),
    ("user", "ann:one", r#"users: Some([User { name: "ann", password: *** }])"#, "bob:two"),
    ("password-optional", "true", "password_optional: true", "false"),
    ("operator-password", "007", "admits 007: true", "7"),
    ("threads", "7", "threads: 7", "8"),
    ("databases", "7", "databases: 7", "8"),
    ("max-clients", "7", "max_clients: 7", "8"),
    ("max-waiting", "7", "max_waiting: 7", "8"),
    ("max-memory", "7m", "max_memory: Some(7340032)", "8m"),
    ("client-memory", "7m", "client_memory: Some(7340032)", "8m"),
    ("max-argument", "7", "max_argument: 7", "8"),
    ("script-time-limit", "7ms", "script_time_limit: Some(7ms)", "8ms"),
    ("script-memory", "7m", "script_memory: 7340032", "8m"),
    ("idle-timeout", "7s", "idle_timeout: 7", "8s"),
    ("clock-tokens", "false", "clock_tokens: false", "true"),
    ("open-to-anyone", "true", "open_to_anyone: true", "false"),
    ("redisson-semaphores", "true", "redisson_semaphores: true", "false"),
    ("token-suffix", "/t", r#"token_suffix: "/t""#, "/u"),
];

fn parse(given: &[(Way, &str, &str)]) -> Result<Options, String> {
    let (mut arguments, mut variables, mut lines) = (vec!["serve".to_owned()], vec![], vec![]);
    for (way, name, value) in given {
        let variable = format!("TENURE_{}", name.to_uppercase().replace('-', "_"));
        let is_bare = value.parse::<bool>().is_ok()
            || value
                .parse::<i64>()
                .is_ok_and(|number| number.to_string() == *value);
        match way {
            Way::Flag => arguments.push(format!("--{name}={value}")),
            Way::Variable => variables.push((variable.into(), value.into())),
            Way::File if is_bare => lines.push(format!("{name} = {value}")),
            Way::File => lines.push(format!("{name} = {value:?}")),
        }
    }
    let required = match given
        .first()
        .map(|(_, name, _)| name.trim_end_matches("-file"))
    {
        Some("group") => Some("--group-secret=0123456789abcdef"),
        Some("group-secret") => Some("--group=name"),
        Some("peers" | "election-timeout" | "leader-timeout" | "commit-timeout") => {
            Some("--group=name --group-secret=0123456789abcdef")
        }
        Some("tls-cert") => Some("--tls-key=key"),
        Some("tls-key") => Some("--tls-cert=cert"),
        Some("cluster") => Some("--store=etcd://store"),
        Some("store") => Some("--cluster=name"),
        Some("store-user") => Some("--cluster=name --store=etcd://store --store-password=word"),
        Some("store-password") => Some("--cluster=name --store=etcd://store --store-user=ann"),
        Some("store-ca") => Some("--cluster=name --store=etcd://store"),
        Some("store-cert") => {
            Some("--cluster=name --store=etcd://store --store-ca=ca --store-key=key")
        }
        Some("store-key") => {
            Some("--cluster=name --store=etcd://store --store-ca=ca --store-cert=cert")
        }
        _ => None,
    };
    arguments.extend(
        required
            .into_iter()
            .flat_map(str::split_whitespace)
            .map(str::to_owned),
    );
    let file = tempfile::NamedTempFile::new().expect("a file");
    if !lines.is_empty() {
        fs::write(&file, lines.join("\n")).expect("written");
        variables.push(("TENURE_CONFIG".into(), file.path().into()));
    }
    let matches = Flags::augment_args(clap::Command::new("serve")).try_get_matches_from(arguments);
    let flags =
        Flags::from_arg_matches(&matches.map_err(|error| error.to_string())?).expect("any texts");
    read(&flags, variables).map_err(|error| error.to_string())
}

/// Whether the options have this field.
fn gives(given: &[(Way, &str, &str)], field: &str) -> bool {
    let options = parse(given).unwrap_or_else(|error| panic!("{error}"));
    let admits = [&options.password, &options.operator_password]
        .into_iter()
        .flatten()
        .any(|password| password.reveal() == "007")
        || options
            .group_secret
            .as_ref()
            .is_some_and(|secret| secret.reveal().starts_with("007"));
    #[cfg(feature = "cluster")]
    let admits = admits
        || (options.store_password.as_ref()).is_some_and(|password| password.reveal() == "007");
    format!("{options:?} admits 007: {admits},").contains(&format!(" {field},"))
}

#[test]
fn every_option_has_a_case_and_a_variable_of_its_name() {
    let declared = declaration::declared();
    let names: BTreeSet<_> = declared.iter().filter_map(clap::Arg::get_long).collect();
    let tested_below = ["check", "config", "repair", "tokens-above"];
    let files: Vec<_> = secrets().map(|case| file_of(case.0)).collect();
    assert_eq!(
        names,
        CASES
            .iter()
            .map(|case| case.0)
            .chain(tested_below)
            .chain(files.iter().map(String::as_str))
            .collect()
    );
    for option in &declared {
        let name = option
            .get_long()
            .expect("a flag")
            .to_uppercase()
            .replace('-', "_");
        assert!(
            option
                .get_env()
                .is_none_or(|variable| *variable == *format!("TENURE_{name}")),
            "{name}"
        );
    }
}

#[test]
fn each_option_can_be_given_in_each_of_the_three_ways() {
    for &(name, value, field, _) in CASES {
        assert!(!gives(&[], field), "{field} is the default");
        for way in WAYS {
            assert!(gives(&[(way, name, value)], field), "{name}: {way:?}");
        }
    }
}

#[test]
fn a_flag_comes_before_a_variable_and_a_variable_before_the_file() {
    for &(name, value, field, other) in CASES {
        for (first, second) in [
            (Way::Flag, Way::Variable),
            (Way::Flag, Way::File),
            (Way::Variable, Way::File),
        ] {
            let case = format!("{name}: {first:?}, {second:?}");
            assert!(
                gives(&[(first, name, value), (second, name, other)], field),
                "{case}"
            );
            assert!(
                !gives(&[(first, name, other), (second, name, value)], field),
                "{case}"
            );
        }
    }
    assert!(gives(
        &[(Way::Flag, "threads", "2"), (Way::Flag, "threads", "3")],
        "threads: 3"
    ));
}

/// The cases of the options that can be read from a file.
fn secrets()
-> impl Iterator<Item = &'static (&'static str, &'static str, &'static str, &'static str)> {
    let is_secret = |name: &str| {
        name == "store"
            || ["password", "secret", "user"]
                .iter()
                .any(|suffix| name.ends_with(suffix))
    };
    CASES.iter().filter(move |case| is_secret(case.0))
}

fn file_of(name: &str) -> String {
    format!("{}-file", if name == "user" { "users" } else { name })
}

#[test]
fn each_secret_can_be_a_file_in_the_same_order_of_sources() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().to_str().expect("text");
    for &(name, value, field, other) in secrets() {
        let option = &*file_of(name);
        for (way, (start, end)) in
            WAYS.into_iter()
                .zip([("", ""), ("", "\n\n"), ("\u{feff}", "\r\n")])
        {
            fs::write(path, format!("{start}{value}{end}")).expect("written");
            assert!(gives(&[(way, option, path)], field), "{option}: {way:?}");
            let both = parse(&[(way, option, path), (way, name, value)]);
            assert!(both.expect_err(name).contains("the same option"));
        }
        for (first, second) in [(Way::Flag, Way::Variable), (Way::Variable, Way::File)] {
            assert!(gives(
                &[(first, option, path), (second, name, other)],
                field
            ));
            assert!(gives(
                &[(first, name, value), (second, option, "missing")],
                field
            ));
        }
    }
}

#[test]
fn the_file_of_the_flag_replaces_that_of_the_variable() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, "threads = 7").expect("written");
    let given = [
        (Way::Flag, "config", file.path().to_str().expect("text")),
        (Way::File, "databases", "3"),
    ];
    assert!(gives(&given, "threads: 7, databases: 16"));
}

#[test]
fn a_check_or_a_repair_is_asked_for_by_flags_only() {
    let (repair, above) = (
        (Way::Flag, "repair", "1h"),
        (Way::Flag, "tokens-above", "9"),
    );
    assert!(gives(
        &[repair, above],
        "repair: Some(3600s), tokens_above: Some(9)"
    ));
    let in_memory = parse(&[repair, (Way::File, "in-memory", "true")]);
    assert!(in_memory.expect_err("no directory").contains("--in-memory"));
    assert!(parse(&[above]).expect_err("alone").contains("--repair"));
    for way in [Way::Variable, Way::File] {
        for name in ["check", "repair", "tokens-above"] {
            let error = parse(&[(way, name, "9")]).expect_err(name);
            assert!(error.contains(&format!("the flag --{name}")), "{error}");
        }
    }
}

#[test]
fn ordinary_spellings_mean_the_same_in_all_three_ways() {
    for (name, value, field) in [
        ("listen", "localhost:1", "listen: 127.0.0.1:1"),
        ("listen", "localhost", "listen: 127.0.0.1:7379"),
        ("listen", "1", "listen: 127.0.0.1:1"),
        ("listen", ":1", "listen: 0.0.0.0:1"),
        ("listen", "*:1", "listen: 0.0.0.0:1"),
        ("listen", "0.0.0.0", "listen: 0.0.0.0:7379"),
        ("listen", "::", "listen: [::]:7379"),
        ("listen", "::1", "listen: [::1]:7379"),
        ("listen", "[::1]", "listen: [::1]:7379"),
        ("listen", "[::1]:1", "listen: [::1]:1"),
        ("listen", "::1:7401", "listen: [::1]:7401"),
        ("listen", "[fe80::1%2]:1", "listen: [fe80::1%2]:1"),
        ("listen", "redis://127.0.0.1:1/\r", "listen: 127.0.0.1:1"),
        ("metrics", "localhost", "metrics: Some(127.0.0.1:9379)"),
        ("idle-timeout", "30s", "idle_timeout: 30"),
        ("idle-timeout", "30.0s", "idle_timeout: 30"),
        ("idle-timeout", "+30s", "idle_timeout: 30"),
        ("idle-timeout", "5M", "idle_timeout: 300"),
        ("idle-timeout", "2 minutes", "idle_timeout: 120"),
        ("idle-timeout", "1h30m", "idle_timeout: 5400"),
        ("idle-timeout", "1.5h", "idle_timeout: 5400"),
        ("idle-timeout", "2000ms", "idle_timeout: 2"),
        (
            "idle-timeout",
            "18446744073709551615s",
            "idle_timeout: 3153600000",
        ),
        ("max-argument", "2k", "max_argument: 2048"),
        ("max-argument", "2 KB", "max_argument: 2048"),
        ("max-argument", "0.5MiB", "max_argument: 524288"),
        ("max-clients", " 1_000\r", "max_clients: 1000"),
        ("in-memory", "1", "in_memory: true"),
        ("in-memory", "Yes", "in_memory: true"),
        ("in-memory", "0", "in_memory: false"),
        ("in-memory", "OFF", "in_memory: false"),
        ("log", "JSON", "log: Json"),
    ] {
        for way in WAYS {
            assert!(gives(&[(way, name, value)], field), "{value}: {way:?}");
        }
    }
}

#[test]
fn an_error_gives_the_option_its_value_and_the_cause() {
    for (name, value, cause) in [
        ("listen", "", "HOST:PORT"),
        ("listen", "0:7379", "HOST:PORT"),
        ("listen", "localhost:70000", "65535"),
        ("listen", "localhost:", "port"),
        ("listen", "2001:db8::1:2", "brackets"),
        ("listen", "rediss://localhost:1", "TLS"),
        ("idle-timeout", "500ms", "whole number of seconds"),
        ("idle-timeout", "-1", "30s"),
        ("idle-timeout", "30", "30ms or 30s"),
        ("max-argument", "0", "above 0"),
        ("max-argument", "65.536", "64k"),
        ("max-clients", "0", "1 or more"),
        ("threads", "70000", "65535"),
        ("in-memory", "2", "true or false"),
        ("data", "", "empty"),
        ("data", "locks\r", "line break"),
        ("data", "$HOME/locks", "plain path"),
        ("data", "file:///locks", "plain path"),
        #[cfg(feature = "cluster")]
        ("cluster", "", "empty"),
        #[cfg(feature = "cluster")]
        ("cluster", "name\r", "line break"),
        #[cfg(feature = "cluster")]
        ("announce", "0.0.0.0:7379", "can't connect"),
        #[cfg(feature = "cluster")]
        ("store", "etcd://one:1/prefix", "etcd://HOST:PORT"),
        #[cfg(feature = "cluster")]
        ("store", "ftp://one:1", "etcd://HOST:PORT"),
    ] {
        for way in WAYS {
            let error = parse(&[(way, name, value)]).expect_err(value);
            assert!(
                error.to_lowercase().replace('_', "-").contains(name),
                "{error}"
            );
            assert!(
                error.contains(&format!("{value:?}")) && error.contains(cause),
                "{error}"
            );
        }
    }
}

#[test]
fn debug_prints_no_password() {
    let options = parse(&[
        #[cfg(feature = "cluster")]
        (Way::Flag, "store", "postgres://ann:hunter2@one/locks"),
        #[cfg(feature = "cluster")]
        (Way::Flag, "store-user", "ann"),
        #[cfg(feature = "cluster")]
        (Way::Flag, "store-password", "hunter2"),
        (Way::Flag, "password", "hunter2"),
        (Way::Flag, "operator-password", "hunter2"),
        (Way::Flag, "user", "ann:hunter2"),
    ]);
    assert!(!format!("{:?}", options.expect("valid")).contains("hunter2"));
}

#[cfg(feature = "cluster")]
#[test]
fn an_empty_address_announces_the_listener() {
    assert!(gives(&[(Way::Flag, "announce", "")], "announce: None"));
}
