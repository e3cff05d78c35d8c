//! `tenure run` and `tenure locks` take the flags and variables that they took in 0.4.0, and keep
//! their exit codes and their output. Real time.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::serve::{ask, make_certificate, serve};

/// Returns the exit code and the standard output. `script` is the command of `tenure run`.
fn tenure(
    directory: &Path,
    line: &str,
    variables: &[(&str, &str)],
    script: Option<&str>,
) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tenure"));
    command.args(line.split_whitespace());
    command.args(script.iter().flat_map(|script| ["--", "sh", "-c", script]));
    command
        .envs(variables.iter().copied())
        .current_dir(directory);
    let output = command.output().unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    (
        output.status.code().unwrap(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

#[test]
fn run_takes_its_flags_and_keeps_its_exit_codes_and_variables() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let _server = serve(
        directory,
        "--listen 127.0.0.1:0 --in-memory --unix-socket socket",
        &[],
    );
    let run = |flags: &str, script: &str| {
        tenure(
            directory,
            &format!("run {flags} --server ./socket"),
            &[],
            Some(script),
        )
    };
    ask(directory, "-s socket SET busy other");
    ask(
        directory,
        "-s socket TENURE.LOCK read other PX 3600000 SHARED",
    );
    ask(
        directory,
        "-s socket TENURE.LOCK pool other PX 3600000 PERMITS 2",
    );
    for (flags, code) in [
        (
            "free --ttl 60s --grace 5s --wait 1m --leave-background --quiet",
            7,
        ),
        ("free -w 60s -q", 7),
        ("read --shared --wait 1m", 7),
        ("read -s --wait 1m", 7),
        ("pool --permits 2 --wait 1m", 7),
        ("busy --no-wait", 75),
        ("busy --wait 100ms", 75),
        ("busy -n --busy-exit-code 0", 0),
        ("busy -n -E 9", 9),
        ("free --password wrong --user nobody", 69),
        ("free --shared --permits 2", 2),
    ] {
        assert_eq!(run(flags, "exit 7").0, code, "{flags}");
    }
    let compare = r#"echo "$TENURE_LOCK"; test -n "$TENURE_HOLDERS" &&
                     test "$TENURE_TOKEN" = "$(redis-cli -s socket GET free:token)""#;
    assert_eq!(run("free", compare), (0, "free\n".to_owned()));
    assert_eq!(run("free", "redis-cli -s socket DEL free; sleep 60").0, 76);
}

#[test]
fn locks_takes_the_options_of_a_connection_and_keeps_its_output() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    make_certificate(directory);
    fs::write(directory.join("password"), "one\n").unwrap();
    let flags = "--listen 127.0.0.1:0 --in-memory --unix-socket socket --user a:one --tls-cert cert.pem --tls-key key.pem";
    let (_server, address) = serve(directory, flags, &[]);
    let ask = |command: &str| {
        ask(
            directory,
            &format!("-s socket --user a --pass one -n 3 {command}"),
        )
    };
    ask("SET other me");
    ask("SET report me");
    let holder = json!({"holder": "me", "token": ask("GET report:token"), "left_ms": null});
    let expected = json!({"name": "report", "kind": "exclusive", "waiters": 0});

    let variables = [
        ("TENURE_SERVER", &*address),
        ("TENURE_USER", "a"),
        ("TENURE_PASSWORD", "one"),
        ("TENURE_CA_FILE", "cert.pem"),
        ("TENURE_DB", "3"),
    ];
    for (flags, variables) in [
        (
            format!("--server {address} --tls --ca-file cert.pem --user a --password one --db 3"),
            &[][..],
        ),
        (
            format!("--server rediss://{address} --ca-file cert.pem --user a:one --db 3"),
            &[],
        ),
        (
            "--server ./socket --user a --password-file password --db 3".to_owned(),
            &[],
        ),
        (String::new(), &variables),
    ] {
        let (code, listed) = tenure(
            directory,
            &format!("locks rep* --json {flags}"),
            variables,
            None,
        );
        assert_eq!(code, 0, "{flags}");
        let [lock]: [Value; 1] = serde_json::from_str(&listed).unwrap();
        for (found, expected) in [(&lock, &expected), (&lock["holders"][0], &holder)] {
            for (key, value) in expected.as_object().unwrap() {
                assert_eq!(found.get(key), Some(value), "{flags}: {key}");
            }
        }
        let ran = tenure(
            directory,
            &format!("run report --no-wait {flags}"),
            variables,
            Some("true"),
        );
        assert_eq!(ran.0, 75, "{flags}");
    }
    let (_, table) = tenure(directory, "locks", &variables, None);
    let head: Vec<_> = table.split_whitespace().take(6).collect();
    assert_eq!(head, ["NAME", "KIND", "HOLDER", "TOKEN", "LEFT", "WAITERS"]);
}
