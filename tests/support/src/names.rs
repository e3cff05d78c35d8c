//! A slow name server for the names under `.test` (`names.c`).

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs, thread};

const ANSWERS: &str = "TENURE_TEST_NAMES";

pub struct NameServer(PathBuf);

impl NameServer {
    /// Runs the current test again in a process of its own, and calls `body` there.
    pub fn run(body: impl FnOnce(&Self)) {
        if let Some(file) = env::var_os(ANSWERS) {
            return body(&Self(file.into()));
        }
        let program = env::current_exe().unwrap();
        let directory = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let [source, library, answers] =
            ["names.c", "names.so", "answers"].map(|name| directory.path().join(name));
        fs::write(&source, include_str!("names.c")).unwrap();
        let mut compiler = Command::new("cc");
        compiler
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source]);
        assert!(compiler.status().unwrap().success());
        let output = Command::new(program)
            .args(["--exact", thread::current().name().unwrap()])
            .env("LD_PRELOAD", library)
            .env(ANSWERS, answers)
            .output();
        let report = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(report.contains("ok. 1 passed"), "{report}");
    }

    /// Makes a command with a cleared environment use it too.
    pub fn serve(&self, command: &mut Command) {
        command.env(ANSWERS, &self.0);
        command.env("LD_PRELOAD", self.0.with_file_name("names.so"));
    }

    /// Each lookup takes so long, and finds that address.
    pub fn answer(&self, seconds: u32, ip: &str) {
        fs::write(&self.0, format!("{seconds} {ip}")).unwrap();
    }

    /// Each lookup fails at once.
    pub fn fail(&self) {
        self.answer(0, "none");
    }

    /// No lookup ends until the next call.
    pub fn hang(&self) {
        self.answer(86_400, "none");
    }
}
