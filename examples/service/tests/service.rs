//! Three processes of the service on a real `PostgreSQL`, in real time.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};
use tenure::recipes::Election;
use tenure_test_support::servers::{Control, Postgres, unique};
use tenure_test_support::timeout::TIMEOUT;

const PROGRAM: &str = env!("CARGO_BIN_EXE_tenure-service");
const PAGE: &str = include_str!("../../../docs/operators/kubernetes.md");

/// Keeps each value that is written. A fenced read changes only the fence, so it leaves no row.
const AUDIT: &str = "
CREATE TABLE writes (number bigserial, key text, value text, fence bigint);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO writes (key, value, fence) VALUES (NEW.key, NEW.value, NEW.fence);
    RETURN NULL;
END $$;
CREATE TRIGGER updated AFTER UPDATE OF value ON fenced_values
    FOR EACH ROW EXECUTE FUNCTION audit();
CREATE TRIGGER inserted AFTER INSERT ON fenced_values
    FOR EACH ROW WHEN (NEW.value IS NOT NULL) EXECUTE FUNCTION audit()";

/// Waits for a value. Each look starts a process or opens a connection, so they are few.
#[track_caller]
fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(start.elapsed() < TIMEOUT, "waited in vain for {what}");
        thread::sleep(Duration::from_millis(100));
    }
}

/// The job runs each second, so this is also the number of a run.
fn second_now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// A founded cluster.
struct Site {
    postgres: Postgres,
    directory: TempDir,
    secret: String,
}

impl Site {
    fn new() -> Self {
        let site = Self {
            postgres: Postgres::start(),
            directory: TempDir::new().unwrap(),
            secret: unique("secret"),
        };
        fs::write(site.directory.path().join("secret"), &site.secret).unwrap();
        fs::write(site.directory.path().join("password"), "old\n").unwrap();
        let rules = site.postgres.psql(&["SHOW hba_file"]);
        let trusting = fs::read_to_string(&rules).unwrap();
        fs::write(rules, format!("host all jobs all password\n{trusting}")).unwrap();
        let role = "CREATE ROLE jobs SUPERUSER LOGIN PASSWORD 'old'";
        site.postgres.psql(&[role, "SELECT pg_reload_conf()"]);
        assert!(site.command("found").status().unwrap().success());
        site.postgres.psql(&[AUDIT]);
        site
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        let database = format!("{} user=jobs", self.postgres.config());
        command.arg(name).env("DATABASE", database);
        command.env("PASSWORD_FILE", self.directory.path().join("password"));
        command.env("NO_COLOR", "1");
        command
    }

    fn start(&self, name: &'static str) -> Replica {
        let log = self.directory.path().join(name);
        let output = File::create(&log).unwrap();
        let mut command = self.command("serve");
        command.envs([("REPLICA_NAME", name), ("REPLICA_IP", "127.0.0.1")]);
        command.envs([("MEMBER_PORT", "0"), ("HTTP_PORT", "0")]);
        command.env("JOB_SECONDS", "1");
        command.env("SECRET_FILE", self.directory.path().join("secret"));
        command.stderr(output.try_clone().unwrap()).stdout(output);
        let child = command.spawn().unwrap();
        Replica { name, child, log }
    }

    fn numbers(&self, query: &str) -> Vec<u64> {
        let rows = self.postgres.psql(&[query]);
        rows.lines().map(|row| row.parse().unwrap()).collect()
    }

    /// Waits for a further write by one of these replicas. Takes out the writer, with its token.
    fn take_leader(&self, replicas: &mut Vec<Replica>) -> (Replica, u64) {
        let last = self.numbers("SELECT coalesce(max(number), 0) FROM writes")[0];
        let query = format!("SELECT fence FROM writes WHERE key = 'position' AND number > {last}");
        wait_for("a leader's write", || {
            let token = self.numbers(&query).into_iter().max()?;
            let line = format!("leading token={token}");
            let leader = replicas.iter().position(|own| own.log().contains(&line))?;
            Some((replicas.remove(leader), token))
        })
    }
}

struct Replica {
    name: &'static str,
    child: Child,
    log: PathBuf,
}

impl Replica {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// The address that it has logged with that message.
    fn address(&self, message: &str) -> String {
        wait_for(message, || {
            let log = self.log();
            let (_, rest) = log.split_once(&format!("{message} address="))?;
            Some(rest.split_once('\n')?.0.trim_matches('"').to_owned())
        })
    }

    fn get(&self, path: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(self.address("serving HTTP")).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let request = format!("GET {path} HTTP/1.0\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let status = head.split(' ').nth(1).unwrap();
        (status.parse().unwrap(), body.to_owned())
    }

    /// Waits until it is ready, or not ready. It has to be live all the time.
    #[track_caller]
    fn await_readiness(&self, status: u16) {
        wait_for(&format!("{status} from {}", self.name), || {
            assert_eq!(self.get("/livez").0, 200);
            (self.get("/readyz").0 == status).then_some(())
        });
    }

    fn end_by(&mut self, signal: Signal) -> ExitStatus {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
        wait_for("its exit", || self.child.try_wait().unwrap())
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
        // Only a test that fails shows this.
        println!("-- {}\n{}", self.name, self.log());
    }
}

#[test]
fn no_update_is_lost_or_doubled_when_one_leader_is_terminated_and_the_next_is_killed() {
    let site = Site::new();
    let mut replicas = Vec::from(["a", "b", "c"].map(|name| site.start(name)));
    for replica in &replicas {
        replica.await_readiness(200);
    }

    let (mut first, first_token) = site.take_leader(&mut replicas);
    let network = Network::new(Security::secret(&site.secret).unwrap());
    let node = Node::builder("jobs", Routing::Hashed { slots: 1024 });
    let client = network.connect(node, [replicas[0].address("serving locks")]);
    let client = client.wait().unwrap();
    let election = Election::new(&client, "leader");
    let began = second_now();
    assert!(first.end_by(Signal::TERM).success());
    // It has resigned: its lead does not last for the rest of the TTL.
    let leader = election.leader().unwrap();
    assert!(leader.is_none_or(|leader| leader.token.get() > first_token));
    assert!(first.log().contains("cause=left"));

    let (mut second, second_token) = site.take_leader(&mut replicas);
    second.end_by(Signal::KILL);
    let (mut third, third_token) = site.take_leader(&mut replicas);
    assert!(first_token < second_token && second_token < third_token);
    third.await_readiness(200);
    let joined = format!(r#"_status{{node="{}",status="joined"}} 1"#, third.name);
    assert!(third.get("/metrics").1.contains(&joined));

    let runs = "SELECT substr(key, 8) FROM writes WHERE key LIKE 'report/%' ORDER BY 1";
    let now = second_now();
    wait_for("the run that is due", || {
        site.numbers(runs).contains(&now).then_some(())
    });
    assert!(third.end_by(Signal::TERM).success());

    let positions = site.numbers("SELECT value FROM writes WHERE key = 'position' ORDER BY number");
    assert_eq!(positions, Vec::from_iter(1..=positions.len() as u64));
    let mut runs = site.numbers(runs);
    assert!(runs.is_sorted_by(|one, next| one < next), "{runs:?}");
    runs.retain(|run| (began..=now).contains(run));
    assert_eq!(runs, Vec::from_iter(began..=now));
}

#[test]
fn a_replica_is_not_ready_without_its_store_and_not_live_once_that_has_lost_its_data() {
    let site = Site::new();
    site.postgres.pause();
    let replica = site.start("a");
    assert_eq!(replica.get("/readyz").0, 503);
    assert_eq!(replica.get("/livez").0, 200);
    site.postgres.resume();
    replica.await_readiness(200);

    site.postgres.pause();
    replica.await_readiness(503);
    site.postgres.resume();
    replica.await_readiness(200);
    let (replica, _) = site.take_leader(&mut vec![replica]);

    let tables = "SELECT string_agg(tablename, ',') FROM pg_tables WHERE tablename ~ '^tenure_'";
    let tables = site.postgres.psql(&[tables]);
    site.postgres.restart();
    site.postgres.psql(&[&format!("TRUNCATE {tables}")]);
    wait_for("a failed liveness probe", || {
        (replica.get("/livez").0 == 503).then_some(())
    });
    assert_eq!(replica.get("/readyz").0, 503);
}

#[test]
fn a_replica_goes_on_with_a_new_password() {
    let site = Site::new();
    let (replica, _) = site.take_leader(&mut vec![site.start("a")]);
    fs::write(site.directory.path().join("password"), "old\nnew\n").unwrap();
    site.postgres.psql(&["ALTER ROLE jobs PASSWORD 'new'"]);
    // This ends all connections.
    site.postgres.restart();
    let (replica, _) = site.take_leader(&mut vec![replica]);
    replica.await_readiness(200);
}

#[test]
fn the_manifest_sets_only_variables_that_the_service_reads() {
    let help = |arguments: &[&str]| Command::new(PROGRAM).args(arguments).output().unwrap();
    let help = [help(&["--help"]).stdout, help(&["serve", "--help"]).stdout].concat();
    let help = String::from_utf8(help).unwrap();
    let words = help.split(|letter: char| !letter.is_ascii_uppercase() && letter != '_');
    let known: Vec<_> = words.collect();
    // The manifest of a group runs another program.
    let (of_service, _) = PAGE.split_once("\n## A group\n").unwrap();
    let names = of_service.split("- {name: ").skip(1);
    let variables: Vec<_> = names
        .filter_map(|rest| rest.split_once(", value")?.0.lines().next())
        .filter(|name| name.starts_with(char::is_uppercase))
        .collect();
    for required in ["DATABASE", "REPLICA_IP", "REPLICA_NAME", "SECRET_FILE"] {
        assert!(variables.contains(&required), "{required}");
    }
    for variable in variables {
        assert!(known.contains(&variable), "{variable}");
    }
}
