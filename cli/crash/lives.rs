//! The processes of one shard: each is started and killed, and every token that any of them printed
//! is checked. The time from the start of a process to its end is a *life*.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// Violations that are described in words.
const DETAILS: usize = 20;

/// The end of a process.
#[derive(Clone, Copy, Debug)]
pub(crate) enum End {
    /// Killed so long after its start.
    KillAfterStart(Duration),
    /// Killed so long after its first grant.
    KillAfterGrant(Duration),
    /// Not killed: asked to end so long after its first grant.
    Ask(Duration),
}

/// The output of all processes, checked.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The last token of each key.
    last: HashMap<u64, u64>,
    /// The highest token of all.
    highest: u64,
    /// Whether this process has printed its block.
    begun: bool,
    pub(crate) lives: u64,
    pub(crate) grants: u64,
    /// Lives that ended before a grant.
    pub(crate) barren_lives: u64,
    /// Lines that a kill truncated.
    pub(crate) torn_lines: u64,
    pub(crate) token_regressions: u64,
    pub(crate) unexpected_errors: u64,
    /// The most leases of a crowd that were held at once, and the fewest and the most buckets of
    /// the table then.
    pub(crate) crowd: u64,
    pub(crate) buckets: Option<(u64, u64)>,
    /// Lives that granted and did not print their block. Without it, their first token is unknown.
    pub(crate) unbegun_lives: u64,
    /// Tokens that were reserved and never granted, from one life that printed its block to the
    /// next.
    pub(crate) skipped: Vec<u64>,
    /// From the start of a process to its first grant.
    pub(crate) first_grants: Vec<Duration>,
    pub(crate) details: Vec<String>,
}

impl Ledger {
    /// Whether no violation was found.
    pub(crate) fn is_clean(&self) -> bool {
        self.token_regressions == 0 && self.unexpected_errors == 0
    }

    /// Starts a process and ends it. All of its output is in the ledger when this returns.
    ///
    /// `timeout` is the time that the process has for its first grant.
    pub(crate) fn live(
        &mut self,
        command: &mut Command,
        end: End,
        timeout: Duration,
    ) -> io::Result<()> {
        self.lives += 1;
        self.begun = false;
        let grants = self.grants;
        let started = Instant::now();
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let out = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let (granted, first_grant) = mpsc::channel();
        let ended = thread::scope(|scope| {
            let reader = scope.spawn(|| self.read_output(out, granted));
            let ended = finish(&mut child, end, timeout, &first_grant);
            if ended.is_err() {
                let _ = child.kill();
                let _ = child.wait();
            }
            match reader.join() {
                Ok(Ok(first)) => ended.map(|ended| (ended, first)),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(io::Error::other("the reader panicked")),
            }
        });
        let (ended, first) = ended?;
        if let Ended::Badly(how) = ended {
            self.unexpected_errors += 1;
            self.detail(|life| format!("life {life}: {how}"));
        }
        if let Some(first) = first {
            self.first_grants.push(first.duration_since(started));
        }
        if self.grants == grants {
            self.barren_lives += 1;
        } else if !self.begun {
            self.unbegun_lives += 1;
        }
        Ok(())
    }

    /// Reads the output of a process to its end. Returns the time of the first grant.
    fn read_output(
        &mut self,
        out: ChildStdout,
        granted: mpsc::Sender<()>,
    ) -> io::Result<Option<Instant>> {
        let mut out = BufReader::new(out);
        let mut line = Vec::new();
        let mut first = None;
        while out.read_until(b'\n', &mut line)? > 0 {
            let before = self.grants;
            self.hear(&line);
            if self.grants > before && first.is_none() {
                first = Some(Instant::now());
                let _ = granted.send(());
            }
            line.clear();
        }
        // This ends the wait for a first grant, which can no longer come.
        drop(granted);
        Ok(first)
    }

    /// Checks a line. It has its line break, unless the kill truncated it.
    pub(crate) fn hear(&mut self, line: &[u8]) {
        let Some(line) = line.strip_suffix(b"\n") else {
            self.torn_lines += 1;
            return;
        };
        let line = String::from_utf8_lossy(line);
        let words: Vec<&str> = line.split(' ').collect();
        let numbers = |words: &[&str]| -> Option<[u64; 2]> {
            let [one, other] = words else { return None };
            Some([one.parse().ok()?, other.parse().ok()?])
        };
        match (words[0], numbers(&words[1..])) {
            ("grant", Some([key, token])) => self.granted(key, token),
            ("block", Some([first, _])) => self.begins(first),
            ("crowd", Some([leases, buckets])) => {
                self.crowd = self.crowd.max(leases);
                let (fewest, most) = self.buckets.unwrap_or((buckets, buckets));
                self.buckets = Some((fewest.min(buckets), most.max(buckets)));
            }
            // A test harness prints other lines around these.
            _ if !line.contains("grant") && !line.contains("block") => {}
            _ => {
                self.unexpected_errors += 1;
                self.detail(|life| format!("life {life} printed {line:?}"));
            }
        }
    }

    fn granted(&mut self, key: u64, token: u64) {
        self.grants += 1;
        let last = self.last.insert(key, token).unwrap_or(0);
        if token <= last {
            self.token_regressions += 1;
            self.detail(|life| {
                format!("life {life} granted token {token} of key {key}, which had {last} already")
            });
        }
        self.highest = self.highest.max(token);
    }

    /// No token of the block was granted before, of any key.
    fn begins(&mut self, first: u64) {
        if self.begun {
            return;
        }
        self.begun = true;
        match first.checked_sub(self.highest + 1) {
            // No process has reserved the tokens below the first life.
            Some(skipped) if self.lives > 1 => self.skipped.push(skipped),
            Some(_) => {}
            None => {
                let highest = self.highest;
                self.token_regressions += 1;
                self.detail(|life| {
                    format!("life {life} begins at {first}, and {highest} was granted already")
                });
            }
        }
    }

    fn detail(&mut self, what: impl FnOnce(u64) -> String) {
        if self.details.len() < DETAILS {
            self.details.push(what(self.lives));
        }
    }
}

enum Ended {
    AsExpected,
    Badly(String),
}

fn finish(
    child: &mut Child,
    end: End,
    timeout: Duration,
    granted: &mpsc::Receiver<()>,
) -> io::Result<Ended> {
    // Its input stays open until the process is asked to end. If the parent dies, the input closes
    // and the process ends.
    let input = child.stdin.take();
    let waited = match end {
        End::KillAfterStart(after) => {
            thread::sleep(after);
            Ok(())
        }
        End::KillAfterGrant(after) | End::Ask(after) => {
            let waited = granted.recv_timeout(timeout);
            thread::sleep(after);
            waited
        }
    };
    let asked = matches!(end, End::Ask(_)) && waited.is_ok();
    if asked {
        drop(input);
    } else {
        child.kill()?;
    }
    let status = child.wait()?;
    Ok(match waited {
        Err(mpsc::RecvTimeoutError::Timeout) => {
            Ended::Badly(format!("granted nothing within {timeout:?}"))
        }
        Ok(()) if status.success() == asked && status.code().is_some() == asked => {
            Ended::AsExpected
        }
        _ => Ended::Badly(format!("exited unexpectedly: {status}")),
    })
}

#[cfg(all(test, unix))]
mod tests;
