//! Signals, and a terminal that closes. Real time.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::Child;

use rustix::process::{Pid, Signal, kill_process};

use super::eventually;
use super::options::{Launch, flags};
use super::{Server, assert_error_has};

fn send(process: &Child, signal: Signal) {
    kill_process(Pid::from_child(process), signal).expect("it was not waited for");
}

fn start_with_a_lock(launch: &mut Launch) -> Server {
    let server = launch.start();
    server.client().assert_ok("SET lock mine PX 600000");
    server
}

/// The next server has the lock, and does not wait as after a crash.
fn check_saved(launch: &mut Launch) {
    let server = launch.start();
    server.client().assert_reply("GET lock", "mine");
    server.client().assert_ok("SET new mine NX PX 1000");
}

/// Every write to it fails.
fn closed_pipe() -> io::PipeWriter {
    io::pipe().expect("a pipe").1
}

#[test]
fn a_server_survives_a_hangup_and_the_signals_of_users() {
    let mut launch = flags(&[]);
    let mut server = start_with_a_lock(&mut launch);
    for (signal, name) in [
        (Signal::HUP, "SIGHUP"),
        (Signal::USR1, "SIGUSR1"),
        (Signal::USR2, "SIGUSR2"),
        (Signal::ALARM, "SIGALRM"),
    ] {
        send(&server.process, signal);
        eventually(|| {
            assert_eq!(server.process.try_wait().expect("a child"), None);
            launch.log().find(name)
        });
        server.client().assert_reply("GET lock", "mine");
    }
    send(&server.process, Signal::XFSZ);
    server.end();
    check_saved(&mut launch);
}

#[test]
fn a_shutdown_saves_the_locks_whatever_signals_follow() {
    for signal in [Signal::TERM, Signal::INT, Signal::QUIT, Signal::XCPU] {
        let mut launch = flags(&[]);
        let mut server = start_with_a_lock(&mut launch);
        let status = eventually(|| {
            send(&server.process, signal);
            send(&server.process, Signal::HUP);
            server.process.try_wait().expect("a child")
        });
        assert!(status.success(), "{status}");
        check_saved(&mut launch);
    }
}

/// The start-up is paused while it reads its certificate from a named pipe.
#[test]
fn a_signal_during_the_start_takes_effect_after_it() {
    let prelude = "set -e; openssl req -x509 -newkey ed25519 -nodes -subj /CN=localhost -keyout key -out cert; mkfifo pipe";
    let mut launch = Launch::after(prelude).flags(&["--tls-cert", "pipe", "--tls-key", "key"]);
    let mut process = launch.command.spawn().expect("a shell");
    let mut pipe = eventually(|| {
        fs::File::options()
            .write(true)
            .open(launch.path("pipe"))
            .ok()
    });
    send(&process, Signal::HUP);
    send(&process, Signal::TERM);
    let written = pipe.write_all(&fs::read(launch.path("cert")).expect("a certificate"));
    drop(pipe);
    let status = process.wait().expect("it has ended");
    assert!(
        status.success() && written.is_ok(),
        "{status}: {}",
        launch.log()
    );
}

#[test]
fn a_server_starts_with_its_standard_output_closed() {
    let mut launch = flags(&["--unix-socket", "socket"]);
    let mut process = launch
        .command
        .stdout(closed_pipe())
        .spawn()
        .expect("a shell");
    let mut client = eventually(|| {
        assert_eq!(process.try_wait().expect("a child"), None);
        UnixStream::connect(launch.path("socket")).ok()
    });
    let mut reply = [0; 5];
    let answered = client
        .write_all(b"PING\r\n")
        .and_then(|()| client.read_exact(&mut reply));
    send(&process, Signal::TERM);
    assert!(process.wait().expect("it has ended").success());
    assert_eq!(&reply, b"+PONG", "{answered:?}");
}

#[test]
fn a_log_that_cannot_be_written_stops_no_work() {
    let mut launch = flags(&["--max-clients", "1"]);
    launch.command.stderr(closed_pipe());
    let server = launch.start();
    let mut first = server.client();
    first.assert_reply("PING", "PONG");
    // This refusal is logged before it is sent.
    assert_error_has(&server.client().read(), "max number");
    server.end();
}
