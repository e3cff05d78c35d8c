//! A reply as it was sent, and the parts of it that two servers need not agree on.

use std::fmt;
use std::io::BufRead;

/// The TTLs of the tests are multiples of this many seconds, and no test takes half as long.
pub(super) const TTL_STEP: i64 = 10_000;

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Frame {
    /// The first line, with its type.
    pub(super) head: String,
    /// The bytes of a string, escaped.
    pub(super) body: String,
    pub(super) parts: Vec<Frame>,
}

impl Frame {
    pub(super) fn read(input: &mut impl BufRead) -> Self {
        let mut line = vec![];
        input.read_until(b'\n', &mut line).expect("a reply");
        let line = line.strip_suffix(b"\r\n").expect("the connection is open");
        let mut frame = Self {
            head: line.escape_ascii().to_string(),
            ..Self::default()
        };
        match (line[0], frame.head[1..].parse::<usize>()) {
            (b'$' | b'=', Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                input.read_exact(&mut bytes).expect("the rest");
                let bytes = bytes.strip_suffix(b"\r\n").expect("the end of a line");
                frame.body = bytes.escape_ascii().to_string();
            }
            (kind @ (b'*' | b'~' | b'>' | b'%'), Ok(length)) => {
                let count = if kind == b'%' { 2 * length } else { length };
                frame.parts = (0..count).map(|_| Self::read(input)).collect();
            }
            _ => {}
        }
        frame
    }

    /// Removes what may differ from the reply to this command.
    pub(super) fn normalize(&mut self, words: &[&str]) {
        match words {
            // A script of `random.rs`, which runs its arguments.
            ["EVAL" | "EVAL_RO", script, "0", command @ ..] if script.contains("unpack(ARGV)") => {
                // A map has passed through a Lua table.
                if self.head.starts_with('%') || command.first() == Some(&"HGETALL") {
                    self.sort_pairs();
                }
                self.normalize(command);
            }
            ["TTL", ..] => self.round(TTL_STEP),
            ["PTTL", ..] => self.round(1000 * TTL_STEP),
            ["KEYS" | "SMEMBERS", ..] | ["PUBSUB", "CHANNELS" | "SHARDCHANNELS", ..] => {
                self.parts.sort();
            }
            ["SCAN" | "SSCAN", ..] if self.parts.len() == 2 => self.parts[1].parts.sort(),
            ["CONFIG", "GET", ..] => self.sort_pairs(),
            // The version and the client's ID.
            ["HELLO", ..] if self.parts.len() == 14 => {
                (self.parts[3], self.parts[7]) = Default::default();
            }
            // The name, the arity, and the positions of the keys remain.
            ["COMMAND", "INFO", ..] => {
                for row in self.parts.iter_mut().filter(|row| row.parts.len() == 10) {
                    row.parts.truncate(6);
                    row.parts.remove(2);
                }
            }
            _ => {}
        }
    }

    fn round(&mut self, step: i64) {
        if let Some(Ok(number @ 0..)) = self.head.strip_prefix(':').map(str::parse::<i64>) {
            self.body = format!("about {}", number.saturating_add(step / 2) / step);
            self.head.truncate(1);
        }
    }

    fn sort_pairs(&mut self) {
        self.parts.as_chunks_mut::<2>().0.sort();
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.head)?;
        if !self.body.is_empty() {
            write!(f, " {}", self.body)?;
        }
        if !self.parts.is_empty() {
            write!(f, " {:?}", self.parts)?;
        }
        Ok(())
    }
}
