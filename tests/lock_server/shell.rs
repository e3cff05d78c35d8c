//! `tenure run` and `tenure locks`, as a script uses them. Real time, but no assertion is an upper
//! bound on a duration.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process};
use serde_json::{Value, json};

use super::certificates::issue;
use super::group::Group;
use super::{Client, Number, PROGRAM, Server, eventually, own_address, wait_until};

const INVALID: i32 = 2;
const UNAVAILABLE: i32 = 69;
const BUSY: i32 = 75;
const LOST: i32 = 76;
/// A script that prints its token, and runs until its standard input is closed.
const HOLD: &str = "echo $TENURE_TOKEN; cat";
/// A script that prints the ID of a grandchild. That one has a session of its own, no parent, and
/// ignores `SIGTERM`.
const STUBBORN: &str = r#"(setsid sh -c 'trap "" TERM; echo $$; exec sleep 100' &); sleep 100"#;

fn tenure(server: &impl ToString, words: &str) -> Command {
    let mut command = Command::new(PROGRAM);
    command.env("TENURE_SERVER", server.to_string());
    command.env("TENURE_TEST_PROGRAM", PROGRAM);
    command.args(words.split_whitespace());
    command
}

/// `tenure run job OPTIONS -- sh -c SCRIPT`
fn script(server: &impl ToString, options: &str, script: &str) -> Command {
    let mut command = tenure(server, &format!("run job {options} -- sh -c"));
    command.arg(script);
    command
}

/// Starts a [`script`] at that server.
fn start(server: &Server, options: &str, text: &str) -> Job {
    Job::start(&mut script(&server.address, options, text))
}

/// Runs a [`script`] at that server to its end, as [`expect`] does.
#[track_caller]
fn run_script(server: &Server, options: &str, text: &str, code: i32) -> (String, String) {
    expect(&mut script(&server.address, options, text), code)
}

/// Checks the exit code, and returns the standard output and error.
#[track_caller]
fn expect(command: &mut Command, code: i32) -> (String, String) {
    let output = command.output().expect("it starts");
    let [out, error] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    assert_eq!(output.status.code(), Some(code), "{out}{error}");
    (out, error)
}

/// Returns once the holder of `job` has renewed it.
fn wait_for_renewal(client: &mut Client) {
    let mut last = i64::MAX;
    eventually(|| {
        let left = client.token("PTTL job");
        assert!(left > 0, "the lock has ended");
        (left > std::mem::replace(&mut last, left)).then_some(())
    });
}

/// Not yet reaped counts as ended: the first process of a container may never reap.
fn has_ended(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    test_kill_process(pid).is_err() || stat.is_ok_and(|stat| stat.contains(") Z "))
}

/// A running command, in a process group of its own like a job of a shell.
struct Job {
    process: Child,
    out: BufReader<ChildStdout>,
}

impl Job {
    fn start(command: &mut Command) -> Self {
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = piped.process_group(0).spawn().expect("it starts");
        let out = BufReader::new(process.stdout.take().expect("it is piped"));
        Self { process, out }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.out.read_line(&mut line).expect("text");
        line.trim().to_owned()
    }

    fn number(&mut self) -> i64 {
        self.line().parse().expect("a number")
    }

    fn printed_pid(&mut self) -> Pid {
        Pid::from_raw(self.number() as i32).expect("not zero")
    }

    fn type_in(&mut self, text: &str) {
        let input = self.process.stdin.as_mut().expect("it is piped");
        input.write_all(text.as_bytes()).expect("it reads");
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).expect("it runs");
    }

    fn signal_group(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.process), signal).expect("it runs");
    }

    /// The exit code, or the negated number of the signal that has killed it.
    fn code(&mut self) -> i32 {
        let status = eventually(|| self.process.try_wait().expect("it is a child"));
        let signal = status.signal().map(|number| -number);
        status.code().or(signal).expect("one of them")
    }

    /// Closes its standard input first.
    fn finish(&mut self) -> i32 {
        self.process.stdin = None;
        self.code()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn runs_take_turns_with_rising_tokens() {
    let server = Server::temporary(&[]);
    let mut client = server.client();
    let mut first = start(&server, "", HOLD);
    let token = first.number();
    let mut second = start(&server, "", HOLD);
    client.wait_for_waiters(1);
    assert_eq!(first.finish(), 0);
    assert!(second.number() > token, "I2");
    assert_eq!(second.finish(), 0);
    client.assert_reply("EXISTS job", 0);
}

#[test]
fn the_exit_code_is_the_commands_and_the_lock_is_released() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let at = &server.address;
    let (out, error) = expect(&mut script(at, "", "printf $TENURE_TOKEN; exit 7"), 7);
    assert_eq!(error, format!("tenure: acquired job with token {out}\n"));
    assert_eq!(expect(&mut script(at, "-nq", "kill -9 $$"), 137).1, "");
    expect(&mut tenure(at, "run job -n -- /no/such/program"), 127);
    expect(&mut tenure(at, "run job -n -- /dev/null"), 126);
    client.assert_reply("EXISTS job", 0);
}

#[test]
fn invalid_arguments_are_refused_without_showing_a_password() {
    let server = Server::in_memory();
    for words in [
        "run job",
        "run job true",
        "run job --ttl 0 -- true",
        "run job --ttl soon -- true",
        "run job --ttl 10s --grace 6s -- true",
        "run job --shared --permits 2 -- true",
        "run job -n --wait 1s -- true",
        "locks --server redis://ann:hunter2,hunter2@localhost",
        "locks --password hunter2 hunter2 hunter2",
    ] {
        let (_, error) = expect(&mut tenure(&server.address, words), INVALID);
        assert!(!error.contains("hunter2"), "{error}");
    }
    expect(
        tenure(&server.address, "run").args(["", "--", "true"]),
        INVALID,
    );
    let mut help = tenure(&server.address, "run --help");
    let (help, _) = expect(help.env("TENURE_PASSWORD", "hunter2"), 0);
    assert!(!help.contains("hunter2"));
}

#[test]
fn a_busy_lock_and_a_missing_server_have_their_own_codes() {
    let server = Server::in_memory();
    let client = &mut server.client();
    client.token("TENURE.LOCK job other PX 600000");
    for (options, code) in [("-n", BUSY), ("--wait 50ms", BUSY), ("-n -E 0", 0)] {
        let (out, _) = run_script(&server, options, "echo ran", code);
        assert_eq!(out, "");
    }
    run_script(&server, "-n --db 1", "true", 0);
    let absent = own_address();
    expect(&mut script(&absent, "-n", "true"), UNAVAILABLE);
    let group = Group::founded();
    group.ask(0, "TENURE.LOCK job other PX 600000");
    let both = format!("{absent},{}", group.addresses[0]);
    expect(&mut script(&both, "-n", "true"), BUSY);
}

#[test]
fn the_habits_of_flock_and_redis_get_a_tip() {
    let server = Server::in_memory();
    let at = &server.address;
    for (words, tip) in [
        ("run job echo hi", "put '--' before"),
        ("run job ls -l", "put '--' before"),
        ("run job -c true", "-- sh -c"),
        ("run -x job -- true", "the default"),
        ("run job --nonblock -- true", "write --no-wait"),
        ("run job --timeout 1 -- true", "write --wait"),
        (&format!("locks --server redis://{at}/2"), "--db"),
        (&format!("locks --server rediss://{at}/2"), "--db"),
    ] {
        let (_, error) = expect(&mut tenure(&server.address, words), INVALID);
        assert!(error.contains(tip), "{words}: {error}");
    }
    let url = format!("redis://{at}/");
    expect(&mut script(&url, "-w .5s", "true"), 0);
    expect(&mut script(&url, "-w .", "true"), INVALID);
}

#[test]
fn a_server_that_was_never_reached_is_retried_but_not_for_ever() {
    let start = Instant::now();
    let mut job = Job::start(&mut script(&own_address(), "", "true"));
    assert_eq!(job.code(), UNAVAILABLE);
    assert!(start.elapsed().as_secs() >= 10);
}

/// A run that goes on for more than 2 s says that it retries.
#[test]
fn no_wait_does_not_wait_for_the_end_of_an_outage() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("it is bound");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let requests = BufReader::new(stream.try_clone().expect("a descriptor"));
            let lines = requests.lines().map_while(Result::ok);
            for _ in lines.filter(|line| line.starts_with('*')) {
                let _ = stream.write_all(b"-CLUSTERDOWN no leader\r\n");
            }
        }
    });
    let (_, error) = expect(&mut script(&address, "-n", "true"), UNAVAILABLE);
    assert!(error.contains("CLUSTERDOWN"), "{error}");
    assert!(!error.contains("retrying"), "{error}");
}

#[test]
fn a_lock_can_be_shared_or_have_permits() {
    let server = Server::in_memory();
    for (mode, third) in [("--shared", 0), ("--permits 2", BUSY)] {
        let mut jobs = [(); 2].map(|()| start(&server, mode, HOLD));
        assert_ne!(jobs[0].number(), jobs[1].number());
        run_script(&server, "-n", "true", BUSY);
        run_script(&server, &format!("-n {mode}"), "true", third);
        assert_eq!(jobs.each_mut().map(Job::finish), [0, 0]);
    }
}

#[test]
fn a_grant_after_a_wait_beyond_the_ttl_is_usable() {
    let server = Server::in_memory();
    let client = &mut server.client();
    client.token("TENURE.LOCK job other PX 3500");
    run_script(&server, "--ttl 3s", "true", 0);
}

#[test]
fn signals_reach_the_command_or_end_the_wait() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let traps =
        "trap 'echo usr1' USR1; trap 'exit 3' TERM; sleep 100 & echo $!; while :; do wait; done";
    let mut job = start(&server, "", traps);
    let background = job.printed_pid();

    let mut waiter = start(&server, "", "echo ran");
    client.wait_for_waiters(1);
    waiter.signal(Signal::TERM);
    assert_eq!((waiter.code(), &*waiter.line()), (143, ""));
    client.wait_for_waiters(0);

    job.signal(Signal::USR1);
    assert_eq!(job.line(), "usr1");
    job.signal(Signal::TERM);
    assert_eq!(job.code(), 3);
    assert!(has_ended(background));
    client.assert_reply("EXISTS job", 0);
}

#[test]
fn a_signal_that_nohup_ignores_stays_ignored() {
    let server = Server::in_memory();
    let mut nohup = Command::new("nohup");
    nohup.args([PROGRAM, "run", "job", "--server"]);
    nohup.arg(server.address.to_string());
    expect(nohup.args(["--", "sh", "-c", "kill -HUP $$"]), 0);
}

/// The command leaves the process group of the terminal, so any `SIGINT` that it got would be a
/// forwarded one.
#[test]
fn the_command_reads_the_terminal_and_ctrl_c_is_not_forwarded() {
    let server = Server::in_memory();
    let inner = "trap 'echo interrupted' INT; trap 'exit 5' USR1; echo read $line; while :; do sleep 0.05; done";
    let outer = r#"echo $FRONT; read line </dev/tty; export line; exec setsid sh -c "$INNER""#;
    let run = r#"export FRONT=$$; exec "$PROGRAM" run job -q -- sh -c "$OUTER""#;
    let mut terminal = Command::new("script");
    terminal.args(["-qec", run, "/dev/null"]).envs([
        ("SHELL", "/bin/sh"),
        ("PROGRAM", PROGRAM),
        ("TENURE_SERVER", &server.address.to_string()),
        ("OUTER", outer),
        ("INNER", inner),
    ]);
    let mut job = Job::start(&mut terminal);
    let front = job.printed_pid();
    job.type_in("hello\n");
    assert_eq!([job.line(), job.line()], ["hello", "read hello"]);
    // By then the supervisor has left the process group too.
    wait_for_renewal(&mut server.client());
    job.type_in("\x03\n");
    assert_eq!(job.line(), "^C");
    wait_for_renewal(&mut server.client());
    kill_process(front, Signal::USR1).expect("it runs");
    assert_eq!((job.code(), &*job.line()), (5, ""));
}

#[test]
fn background_processes_keep_the_lock_unless_they_are_left() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let starts = "exec 3<&0; cat <&3 & echo $$; echo $!; exit 4";
    let mut job = start(&server, "", starts);
    let shell = job.printed_pid();
    wait_until(|| has_ended(shell));
    wait_for_renewal(client);
    assert_eq!(job.finish(), 4);

    let mut job = start(&server, "--leave-background", starts);
    let (_, background) = (job.line(), job.printed_pid());
    assert_eq!(job.code(), 4);
    client.assert_reply("EXISTS job", 0);
    assert!(!has_ended(background));
}

#[test]
fn a_deleted_or_replaced_lock_stops_all_processes() {
    let server = Server::in_memory();
    let client = &mut server.client();
    for (change, remains) in [("DEL job", 0), ("SET job other", 1)] {
        let mut job = start(&server, "", STUBBORN);
        let grandchild = job.printed_pid();
        client.ask(change);
        assert_eq!(job.code(), LOST);
        assert!(has_ended(grandchild));
        client.assert_reply("DEL job", Number(remains));
    }
    // Most likely the release is the first to see it.
    let mut job = start(&server, "", HOLD);
    job.number();
    client.ask("DEL job");
    assert_eq!(job.finish(), LOST);
}

#[test]
fn a_server_that_hangs_gets_the_command_stopped() {
    let server = Server::in_memory();
    let mut job = start(&server, "--ttl 3s", STUBBORN);
    let grandchild = job.printed_pid();
    server.signal(Signal::STOP);
    assert_eq!(job.code(), LOST);
    assert!(has_ended(grandchild));
}

#[test]
fn the_lock_is_renewed_while_the_job_is_suspended() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let mut job = start(&server, "", HOLD);
    job.number();
    wait_for_renewal(client);
    job.signal_group(Signal::STOP);
    wait_for_renewal(client);
    job.signal_group(Signal::CONT);
    assert_eq!(job.finish(), 0);
}

#[test]
fn a_killed_run_stops_its_command_and_then_releases() {
    let server = Server::in_memory();
    let client = &mut server.client();
    for kill in [Job::signal, Job::signal_group] {
        let mut job = start(&server, "--ttl 1h", STUBBORN);
        let grandchild = job.printed_pid();
        wait_for_renewal(client);
        kill(&job, Signal::KILL);
        client.token("TENURE.LOCK job next PX 60000 WAIT 25000");
        assert!(has_ended(grandchild), "I1");
        client.ask("DEL job");
    }
}

#[test]
fn the_command_does_not_outlive_the_supervisor() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let stubborn = format!("echo $PPID; {STUBBORN}");
    let mut job = start(&server, "", &stubborn);
    let (supervisor, grandchild) = (job.printed_pid(), job.printed_pid());
    wait_for_renewal(client);
    kill_process(supervisor, Signal::STOP).expect("it runs");
    wait_for_renewal(client);
    kill_process(supervisor, Signal::KILL).expect("it runs");
    assert_eq!(job.code(), LOST);
    assert!(has_ended(grandchild));

    client.ask("DEL job");
    let sleeps = "echo $PPID; echo $$; exec sleep 100";
    let mut job = start(&server, "", sleeps);
    let (supervisor, command) = (job.printed_pid(), job.printed_pid());
    job.signal(Signal::STOP);
    kill_process(supervisor, Signal::KILL).expect("it runs");
    wait_until(|| has_ended(command));
}

#[test]
fn runs_nest_but_not_on_one_name() {
    let server = Server::in_memory();
    let run = r#""$TENURE_TEST_PROGRAM" run"#;
    let other = format!("{run} inner -- printenv TENURE_LOCK");
    assert_eq!(run_script(&server, "", &other, 0).0, "inner\n");
    let same = format!("{run} inner -- {run} job --wait 20s -- true");
    let (_, error) = run_script(&server, "", &same, INVALID);
    assert!(error.contains("enclosing"), "{error}");
    for mode in ["", "--shared", "--permits 2"] {
        let same = format!("{run} job {mode} -nq -E 0 -- true");
        let (_, error) = run_script(&server, mode, &same, INVALID);
        assert!(error.contains("enclosing"), "{error}");
    }
}

#[test]
fn a_server_starts_with_the_variables_of_a_run() {
    let server = Server::in_memory();
    let nested = r#"TENURE_CA_FILE=x TENURE_DB=0 exec "$TENURE_TEST_PROGRAM" serve --in-memory --listen 127.0.0.1:0"#;
    let mut job = start(&server, "", nested);
    assert!(job.line().starts_with("listening on"));
    job.signal(Signal::TERM);
    assert_eq!(job.code(), 0);
}

#[test]
fn a_grant_whose_reply_was_lost_is_used() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let proxy = TcpListener::bind("127.0.0.1:0").expect("a port");
    let (address, target) = (proxy.local_addr().expect("it is bound"), server.address);
    let proxy = thread::spawn(move || {
        let mut lost = String::new();
        for mut near in proxy.incoming().take(2).flatten() {
            let mut far = TcpStream::connect(target).expect("it listens");
            let replies = BufReader::new(far.try_clone().expect("a descriptor"));
            let mut requests = near.try_clone().expect("a descriptor");
            thread::spawn(move || {
                let _ = io::copy(&mut requests, &mut far);
                far.shutdown(Shutdown::Both)
            });
            for reply in replies.lines().map_while(Result::ok) {
                if let Some(token) = reply.strip_prefix(':').filter(|_| lost.is_empty()) {
                    token.clone_into(&mut lost);
                    break;
                }
                write!(near, "{reply}\r\n").expect("it is connected");
            }
            let _ = near.shutdown(Shutdown::Both);
        }
        lost
    });
    let (token, _) = expect(&mut script(&address, "-w 20s", "printf $TENURE_TOKEN"), 0);
    assert_eq!(token, proxy.join().expect("no panic"));
    client.assert_reply("EXISTS job", 0);
}

#[test]
fn a_holder_and_a_waiter_follow_a_failover_from_one_address() {
    let mut group = Group::founded();
    let [leader, follower, _] = group.roles();
    let address = group.addresses[leader].clone();
    let mut holder = Job::start(&mut script(&address, "", HOLD));
    let token = holder.number();
    let mut waiter = Job::start(&mut script(&address, "", HOLD));
    group.client(leader).wait_for_waiters(1);
    group.take(leader).kill();
    wait_for_renewal(&mut group.client(group.leader()));
    let listed = list(&group.addresses[follower], "");
    assert_eq!(listed[0]["holders"][0]["token"], token.to_string());
    assert_eq!(holder.finish(), 0);
    assert!(waiter.number() > token, "I2");
    assert_eq!(waiter.finish(), 0);
}

#[test]
fn passwords_tls_and_unix_sockets_work() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    for name in ["own", "other"] {
        issue(&directory.path().join(name));
    }
    fs::write(path("password"), "second\r\n").expect("written");
    let (certificate, key, socket) = (path("own/cert.pem"), path("own/key.pem"), path("socket"));
    let tls = ["--tls-cert", &certificate, "--tls-key", &key];
    let users = ["--password", "first", "--user", "ann:second"];
    let options = [&tls[..], &users, &["--in-memory", "--unix-socket", &socket]].concat();
    let server = Server::temporary(&options);
    let other_name = format!(
        "--ca-file own/cert.pem --server localhost:{}",
        server.address.port()
    );
    for (options, code) in [
        ("--ca-file own/cert.pem", 0),
        (
            "--ca-file own/cert.pem --user ann --password-file password",
            0,
        ),
        ("--server ./socket --user ann:second", 0),
        ("--server ./socket --user ann", UNAVAILABLE),
        ("--ca-file other/cert.pem", UNAVAILABLE),
        (&other_name, UNAVAILABLE),
    ] {
        let mut run = script(&server.address, &format!("-n {options}"), "true");
        expect(
            run.env("TENURE_PASSWORD", "first").current_dir(&directory),
            code,
        );
    }
    let (_, error) = expect(&mut script(&socket, "", "true"), UNAVAILABLE);
    assert!(error.contains("TENURE_PASSWORD"), "{error}");
}

#[test]
fn a_variable_names_the_file_of_the_password_unless_another_way_gives_one() {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, content) in [
        ("right", "\u{feff}hunter2\r\n"),
        ("wrong", "other"),
        ("empty", "\n"),
    ] {
        fs::write(directory.path().join(name), content).expect("written");
    }
    let server = Server::temporary(&["--in-memory", "--password", "hunter2"]);
    for (file, options, code, expected) in [
        ("right", "", 0, ""),
        ("wrong", "--password hunter2", 0, ""),
        ("wrong", "--password-file right", 0, ""),
        ("wrong", "", UNAVAILABLE, "WRONGPASS"),
        ("empty", "", UNAVAILABLE, "not empty"),
        (
            "hunter2",
            "",
            UNAVAILABLE,
            "TENURE_PASSWORD_FILE: can't read",
        ),
    ] {
        let mut run = script(&server.address, options, "true");
        let (_, error) = expect(
            run.env("TENURE_PASSWORD_FILE", file)
                .current_dir(&directory),
            code,
        );
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{error}"
        );
    }
}

/// The runs don't linger: each would take an hour.
#[test]
fn a_short_job_runs_once_within_its_minimum_hold_even_if_it_fails() {
    for code in [0, 7] {
        let server = Server::in_memory();
        let client = &mut server.client();
        let (options, job) = ("-n --min-hold 1h", format!("echo ran; exit {code}"));
        let mut first = start(&server, options, &job);
        assert_eq!((first.code(), &*first.line()), (code, "ran"));
        assert_eq!(run_script(&server, options, &job, BUSY).0, "");
        assert!((3_000_000..=3_600_000).contains(&client.token("PTTL job")));
    }
}

#[test]
fn a_minimum_hold_counts_from_the_grant_and_replaces_the_ttl_at_the_end() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let at = &server.address;
    expect(&mut script(at, "--ttl 1h --min-hold 50ms", "sleep 0.1"), 0);
    client.assert_reply("EXISTS job", 0);
    client.token("TENURE.LOCK job other PX 600000");
    let mut job = Job::start(&mut script(at, "--ttl 1h --min-hold 10m", "sleep 1"));
    client.wait_for_waiters(1);
    client.ask("DEL job");
    assert_eq!(job.code(), 0);
    assert!((300_000..=599_500).contains(&client.token("PTTL job")));
}

/// If the machine failed at any of these moments, the lock would still last.
#[test]
fn no_grant_or_renewal_is_shorter_than_the_minimum_hold() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let mut job = start(&server, "--min-hold 1h", HOLD);
    job.number();
    let commands = |client: &mut Client| {
        assert!(client.token("PTTL job") > 3_000_000);
        format!("{:?}", client.ask("CLIENT LIST"))
    };
    wait_until(|| commands(client).contains("cmd=tenure.renew"));
    commands(client);
    client.ask("DEL job");
    assert_eq!(job.code(), LOST);
    client.assert_reply("EXISTS job", 0);
}

fn list(server: &impl ToString, pattern: &str) -> Value {
    let (out, _) = expect(&mut tenure(server, &format!("locks --json {pattern}")), 0);
    serde_json::from_str(&out).expect("valid JSON")
}

#[test]
fn locks_are_listed_by_name_with_holders_and_waiters() {
    let server = Server::in_memory();
    let client = &mut server.client();
    assert_eq!(list(&server.address, ""), json!([]));
    let readers =
        ["x", "y"].map(|reader| client.token(&format!("TENURE.LOCK b {reader} PX 7230000 SHARED")));
    client.ask("SET a me");
    client.token("TENURE.LOCK c me PX 60000");
    let token = client.token("TENURE.TOKEN a me");
    let mut waiter = server.client();
    waiter.send("TENURE.LOCK a you PX 1000 WAIT 600000");
    client.wait_for_waiters(1);

    let holder = json!({"holder": "me", "token": token.to_string(), "left_ms": null});
    let entry = json!({"name": "a", "kind": "exclusive", "waiters": 1, "holders": [holder]});
    assert_eq!(list(&server.address, "a*"), json!([entry]));

    let (table, _) = expect(&mut tenure(&server.address, "locks [ab]"), 0);
    let rows = table
        .lines()
        .map(|row| row.split_whitespace().collect::<Vec<_>>().join(" "));
    let expected = [
        "NAME KIND HOLDER TOKEN LEFT WAITERS".to_owned(),
        format!("a exclusive me {token} forever 1"),
        format!("b shared x {} 2h00m 0", readers[0]),
        format!("b shared y {} 2h00m 0", readers[1]),
    ];
    assert_eq!(rows.collect::<Vec<_>>(), expected);
}

#[test]
fn a_token_above_two_to_the_53_is_exact() {
    let (directory, high) = (tempfile::tempdir().expect("a directory"), 1_i64 << 60);
    let mut repair = Command::new(PROGRAM);
    repair.args(["serve", "--repair", "1ms", "--tokens-above"]);
    repair.args([&high.to_string(), "--data"]);
    expect(repair.arg(directory.path()), 0);
    let server = Server::start(directory.path(), &[]);
    let mut job = start(&server, "", HOLD);
    let token = job.number();
    assert!(token > high);
    assert_eq!(
        list(&server.address, "")[0]["holders"][0]["token"],
        token.to_string()
    );
    assert_eq!(job.finish(), 0);
}

#[test]
fn names_and_arguments_are_bytes_and_no_control_character_is_printed() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let text = "\u{1b}[2J\u{7f}\u{9b}\u{202e}\"\\\né😀";
    client.ask(&format!("SET {text} {text}"));
    let bytes = OsStr::from_bytes(b"z\xff\x1b");
    let compares = r#"[ "$TENURE_LOCK" = "$0" ] && for json in '' --json; do "$TENURE_TEST_PROGRAM" locks $json; done"#;
    let mut run = tenure(&server.address, "run");
    let (out, error) = expect(
        run.arg(bytes).args(["--", "sh", "-c", compares]).arg(bytes),
        0,
    );
    let is_unsafe =
        |character: char| character != '\n' && character.is_control() || character == '\u{202e}';
    assert!(!format!("{out}{error}").contains(is_unsafe), "{out:?}");
    let (table, json) = out.split_at(out.find("\n[\n").expect("both forms"));
    assert_eq!(table.lines().count(), 3);
    assert!(table.contains(r#""z\xff\u{1b}""#), "{table}");
    let json: Value = serde_json::from_str(json).expect("valid JSON");
    assert_eq!(
        [&json[0]["name"], &json[0]["holders"][0]["holder"]],
        [text; 2]
    );
    assert_eq!(json[1]["name_hex"], "7aff1b");
}

#[test]
fn a_list_of_many_pages_is_complete_and_may_be_cut_short() {
    let server = Server::in_memory();
    let client = &mut server.client();
    let names: Vec<String> = (0..4000)
        .map(|number| format!("lock:{number:04}"))
        .collect();
    client.pipeline(names.iter().map(|name| format!("SET {name} holder")));
    let listed = list(&server.address, "");
    let listed = listed.as_array().expect("an array").iter();
    assert!(listed.map(|entry| &entry["name"]).eq(&names));

    let mut locks = tenure(&server.address, "locks");
    let mut process = locks.stdout(Stdio::piped()).spawn().expect("it starts");
    let mut out = process.stdout.take().expect("it is piped");
    out.read_exact(&mut [0; 4]).expect("the header");
    drop(out);
    assert!(process.wait().expect("it has ended").success());
}
