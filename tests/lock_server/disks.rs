//! Servers on small volumes, which their own locks fill. Real time. It needs root, or user
//! namespaces.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::group::Group;
use super::{
    Client, Nil, Number, PROGRAM, Reply, Server, is_error, metric, own_address, text, wait_until,
};

const MIB: u64 = 1 << 20;

/// A file system in a namespace of its own.
struct Volume {
    /// It keeps the namespace, and ends with its input.
    process: Child,
    path: PathBuf,
    /// The mount point, if it is removed with the volume.
    directory: Option<tempfile::TempDir>,
}

impl Volume {
    fn new(mebibytes: u64) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let mut volume = Self::mount(directory.path(), mebibytes);
        volume.directory = Some(directory);
        volume
    }

    fn mount(path: &Path, mebibytes: u64) -> Self {
        fs::create_dir_all(path).expect("a directory");
        let script =
            format!("mount -t tmpfs -o size={mebibytes}m tmpfs \"$0\" && echo mounted && exec cat");
        let mut process = Command::new("unshare")
            .args(["--map-root-user", "--mount", "sh", "-c", &script])
            .arg(path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("unshare is there");
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        assert!(output.lines().next().is_some(), "no volume can be mounted");
        Self {
            process,
            path: path.to_owned(),
            directory: None,
        }
    }

    /// The command line that runs the program in the volume's namespace.
    fn enter(&self, program: &str) -> Vec<String> {
        let enter = "nsenter --preserve-credentials --user --mount --target".split(' ');
        let process = self.process.id().to_string();
        enter
            .chain([&*process, program])
            .map(String::from)
            .collect()
    }

    fn command(&self, program: &str) -> Command {
        let words = self.enter(program);
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command
    }

    fn start(&self) -> Server {
        Server::start_by(self.command(PROGRAM), &self.path, &[])
    }

    /// A file of the volume, as this process reaches it.
    fn file(&self, name: &str) -> PathBuf {
        format!(
            "/proc/{}/root{}/{name}",
            self.process.id(),
            self.path.display()
        )
        .into()
    }

    fn used(&self) -> u64 {
        let files = fs::read_dir(self.file("log")).expect("a directory");
        files
            .filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len()))
            .sum()
    }

    fn resize(&self, mebibytes: u64) {
        let mut mount = self.command("mount");
        mount.args(["--options-mode", "ignore", "-o"]);
        mount
            .arg(format!("remount,size={mebibytes}m"))
            .arg(&self.path);
        assert!(mount.status().expect("mount is there").success());
    }

    /// Another program takes all free space.
    fn fill(&self) {
        let ballast = fs::File::options()
            .create(true)
            .append(true)
            .open(self.file("ballast"));
        let mut ballast = ballast.expect("a file");
        while ballast.write_all(&[1; 4096]).is_ok() {}
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A release writes the name, so long names make it as large as the grant.
fn name(number: usize) -> String {
    format!("{number:04000}")
}

/// Takes locks, `step` at a time, until the disk is full. Returns their number.
fn lock_until_full(client: &mut Client, step: usize) -> usize {
    let mut count = 0;
    loop {
        let replies = client
            .pipeline((count..count + step).map(|number| format!("SET {} a NX", name(number))));
        let granted = replies
            .iter()
            .take_while(|reply| **reply == text("OK"))
            .count();
        count += granted;
        if let Some(refusal) = replies.get(granted) {
            assert!(is_error(refusal, "MISCONF"), "{refusal:?}");
            return count;
        }
    }
}

fn await_space(mut ask: impl FnMut(&str) -> Reply) {
    wait_until(|| ask("SET new a PX 1000") == text("OK"));
}

#[test]
fn the_space_of_flushed_locks_is_reclaimed() {
    let volume = Volume::new(48);
    let server = volume.start();
    let mut client = server.client();
    for step in [250, 10] {
        assert!(lock_until_full(&mut client, step) > 2500);
        client.assert_ok("FLUSHALL");
        await_space(|command| client.ask(command));
        wait_until(|| volume.used() < 16 * MIB);
    }
}

#[test]
fn the_file_shrinks_on_a_disk_with_plenty_of_space_too() {
    let volume = Volume::new(400);
    let server = volume.start();
    let mut client = server.client();
    client.pipeline((0..10_000).map(|number| format!("SET {} a", name(number))));
    assert!(volume.used() > 40 * MIB);
    client.assert_ok("FLUSHALL");
    wait_until(|| volume.used() < 16 * MIB);
}

#[test]
fn on_a_full_disk_locks_are_renewed_without_end_and_released_one_by_one() {
    let volume = Volume::new(48);
    let server = volume.start();
    let mut client = server.client();
    let count = lock_until_full(&mut client, 100);
    let for_each = |client: &mut Client, command: &str, numbers: std::ops::Range<usize>| {
        let replies = client.pipeline(numbers.map(|number| command.replace('@', &name(number))));
        assert_eq!(
            replies.iter().find(|reply| **reply != Number(1)),
            None,
            "{command}"
        );
    };
    for _ in 0..4 {
        volume.fill();
        for_each(&mut client, "TENURE.RENEW @ a PX 3600000", 0..count);
    }
    server.kill();
    let server = volume.start();
    let mut client = server.client();
    for_each(&mut client, "TENURE.UNLOCK @ a", 0..count / 2);
    await_space(|command| client.ask(command));
    assert_eq!(
        client.ask(&format!("SET {} b NX", name(count - 1))),
        Nil,
        "I1"
    );
    for_each(&mut client, "TENURE.UNLOCK @ a", count / 2..count);
}

#[test]
fn a_program_that_takes_all_free_space_at_once_does_not_drain_the_reserve() {
    let volume = Volume::new(16);
    let server = volume.start();
    let mut client = server.client();
    let command = |verb: &str, number| format!("TENURE.{verb} {number:040} a PX 600000");
    client.pipeline((0..200).map(|number| command("LOCK", number)));
    for round in 0..3000 {
        volume.fill();
        let renewed =
            client.pipeline((0..20).map(|number| command("RENEW", (round + number) % 200)));
        assert_eq!(renewed, vec![Number(1); 20], "round {round}");
    }
}

#[test]
fn commands_that_a_disk_without_any_space_refuses_are_counted() {
    let volume = Volume::new(16);
    let metrics = own_address();
    let server = Server::start_by(
        volume.command(PROGRAM),
        &volume.path,
        &["--metrics", &metrics, "--max-memory", "1g"],
    );
    volume.fill();
    let (mut large, value) = (server.client(), "v".repeat(60_000));
    let pairs: Vec<_> = (0..150).map(|number| format!("{number} {value}")).collect();
    large.send(&format!("MSET {}", pairs.join(" ")));
    wait_until(|| metric(&metrics, "tenure_disk_low") > 0.0);
    server.client().assert_error("DEL job", "MISCONF");
    assert!(metric(&metrics, "tenure_refusals_total{limit=\"disk\"}") > 0.0);
    // The command that has filled the disk is stored once there is space.
    volume.resize(64);
    assert_eq!(large.read(), text("OK"));
}

#[test]
fn the_space_of_expired_locks_is_reclaimed_without_any_command() {
    let volume = Volume::new(48);
    let server = volume.start();
    let mut client = server.client();
    let count = lock_until_full(&mut client, 100);
    client.pipeline((0..count).map(|number| format!("PEXPIRE {} {}", name(number), 1000 + number)));
    wait_until(|| volume.used() < 16 * MIB);
    await_space(|command| client.ask(command));
    assert!(lock_until_full(&mut client, 100) > count / 10 * 8);
}

fn group_on(sizes: [u64; 3]) -> (Group, Vec<Volume>) {
    let mut group = Group::new();
    let volumes: Vec<_> = (0..3)
        .map(|node| Volume::mount(&group.data(node), sizes[node]))
        .collect();
    for (node, volume) in volumes.iter().enumerate() {
        group.programs[node] = volume.enter(PROGRAM);
    }
    (group.found(), volumes)
}

/// Takes that many locks with large values, or fewer if the disks fill. A leader may hand over
/// meanwhile.
fn lock_in_group(group: &Group, count: usize) -> usize {
    let value = "v".repeat(60_000);
    let lock = |number: &usize| group.ask(0, &format!("SET lock{number} {value}"));
    (0..count)
        .take_while(|number| !is_error(&lock(number), "MISCONF"))
        .count()
}

fn await_space_at_all_nodes(group: &Group) {
    await_space(|command| group.ask(0, command));
    for node in 0..3 {
        wait_until(|| group.metric(node, "tenure_disk_low") < 1.0);
        group.wait_until_ready(node);
    }
}

#[test]
fn the_space_of_a_group_is_reclaimed() {
    let (group, _volumes) = group_on([24; 3]);
    assert!(lock_in_group(&group, 1000) < 1000);
    group.assert_ok(0, "FLUSHALL");
    await_space_at_all_nodes(&group);
}

#[test]
fn a_follower_whose_disk_was_too_small_for_the_locks_catches_up_when_they_have_ended() {
    let (mut group, _volumes) = group_on([200, 200, 16]);
    group.elect(0);
    assert_eq!(lock_in_group(&group, 400), 400);
    group.assert_ok(0, "FLUSHALL");
    await_space_at_all_nodes(&group);
    group.assert_ok(0, "SET job a");
    group.take(0).kill();
    group.assert_reply(2, "GET job", "a");
}

/// File systems with quotas can't be mounted everywhere. This reports a full volume as they do.
const QUOTA: &str = r"
    #include <errno.h>
    #include <sys/syscall.h>
    #include <unistd.h>
    static long quota(long result) { if (result < 0 && errno == ENOSPC) errno = EDQUOT; return result; }
    ssize_t write(int fd, const void *bytes, size_t size) { return quota(syscall(SYS_write, fd, bytes, size)); }
    ssize_t pwrite(int fd, const void *bytes, size_t size, off_t at) { return quota(syscall(SYS_pwrite64, fd, bytes, size, at)); }
    ssize_t pwrite64(int fd, const void *bytes, size_t size, off_t at) { return pwrite(fd, bytes, size, at); }";

#[test]
fn an_exhausted_quota_is_a_full_disk_and_does_not_stop_the_server() {
    let directory = tempfile::tempdir().expect("a directory");
    let source = directory.path().join("quota.c");
    let library = directory.path().join("quota.so");
    fs::write(&source, QUOTA).expect("written");
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source])
        .status();
    assert!(built.expect("a C compiler is there").success());
    let volume = Volume::new(24);
    let mut program = volume.command(PROGRAM);
    program.env("LD_PRELOAD", &library);
    let server = Server::start_by(program, &volume.path, &[]);
    let mut client = server.client();
    volume.fill();
    let count = lock_until_full(&mut client, 10);
    client.assert_reply(&format!("TENURE.UNLOCK {} a", name(count - 1)), 1);
    fs::remove_file(volume.file("ballast")).expect("removed");
    await_space(|command| client.ask(command));
}
