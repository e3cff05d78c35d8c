//! Where and how a run took place.

use std::num::NonZeroUsize;
use std::process::Command;
use std::{env, fs, thread};

use jiff::Timestamp;
use serde::Serialize;

use super::format::table;

/// The machine of a run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Machine {
    pub(crate) processor: Option<String>,
    /// How many threads of it this process may use.
    pub(crate) cores: usize,
    pub(crate) memory_gib: Option<f64>,
    pub(crate) kernel: Option<String>,
    /// The present compiler, which is most likely the one that built the benchmark.
    pub(crate) rustc: Option<String>,
}

/// The circumstances of a run.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Run {
    /// When it ended, in UTC.
    pub(crate) date: String,
    pub(crate) command: String,
    /// The present commit of the sources; `-dirty` if they are changed.
    pub(crate) commit: Option<String>,
    pub(crate) machine: Machine,
}

impl Run {
    pub(crate) fn this() -> Self {
        let commit = "describe --always --dirty --exclude=* --abbrev=12";
        // Cargo adds `--bench`.
        let arguments = env::args().skip(1).filter(|one| one != "--bench");
        let quote = |one: String| {
            if one.contains(' ') {
                format!("'{one}'")
            } else {
                one
            }
        };
        let features = if cfg!(feature = "rocksdb") {
            " --features rocksdb"
        } else {
            ""
        };
        let name = env!("CARGO_CRATE_NAME");
        let command = [format!(
            "cargo bench -p tenure-benches{features} --bench {name} --"
        )];
        let command: Vec<_> = command.into_iter().chain(arguments.map(quote)).collect();
        Self {
            date: Timestamp::now().strftime("%FT%TZ").to_string(),
            command: command.join(" "),
            commit: output("git", commit),
            machine: Machine::this(),
        }
    }

    /// The command and the hardware, as the head of a report.
    pub(crate) fn markdown(&self) -> String {
        let facts = self.facts().map(|(label, value)| vec![label.into(), value]);
        format!(
            "```sh\n{}\n```\n\n{}",
            self.command,
            table(&["", ""], &facts)
        )
    }

    /// Its labels and values.
    fn facts(&self) -> [(&'static str, String); 7] {
        let machine = &self.machine;
        let known = |fact: &Option<String>| fact.clone().unwrap_or_else(|| "not known".into());
        let memory = machine.memory_gib.map(|gib| format!("{gib:.1} GiB"));
        [
            ("Processor", known(&machine.processor)),
            ("Hardware threads", machine.cores.to_string()),
            ("Memory", known(&memory)),
            ("Kernel", known(&machine.kernel)),
            ("Compiler", known(&machine.rustc)),
            ("Commit", known(&self.commit)),
            ("Date", self.date.clone()),
        ]
    }
}

impl Machine {
    fn this() -> Self {
        let memory = field("/proc/meminfo", "MemTotal");
        let kib = memory.and_then(|text| text.strip_suffix(" kB")?.parse::<f64>().ok());
        Self {
            processor: field("/proc/cpuinfo", "model name"),
            cores: thread::available_parallelism().map_or(1, NonZeroUsize::get),
            memory_gib: kib.map(|kib| kib / f64::from(1 << 20)),
            kernel: output("uname", "-r"),
            rustc: output("rustc", "--version"),
        }
    }
}

/// The first value of that name in a file of `name : value` lines.
fn field(file: &str, name: &str) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = lines.find(|(key, _)| key.trim() == name)?;
    Some(value.trim().to_owned())
}

/// The output of a command, if it is there and succeeds.
fn output(program: &str, arguments: &str) -> Option<String> {
    let output = Command::new(program)
        .args(arguments.split(' '))
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
