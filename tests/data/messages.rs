//! A reader of a coordinator's messages of format 1. It is independent of the library's, and panics
//! at bytes that d0c58f8f could not read.

use std::ops::Range;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

/// The magic and the format.
pub(crate) const FORMAT_1: &[u8] = b"tenureCO\x01\0\0\0";
const KEY_BYTES: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// The bytes that its replies begin with: the format, the cluster, and the request's id.
    pub(crate) head: Vec<u8>,
    pub(crate) operation: u64,
    pub(crate) items: Vec<Item>,
    content: Vec<u8>,
}

#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) owner: u64,
    pub(crate) key: Vec<u8>,
    pub(crate) span: Vec<u8>,
    pub(crate) token: u64,
    token_at: Range<usize>,
}

#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) head: Vec<u8>,
    /// The server, its spans, and the leaders that it knows.
    routes: Vec<u8>,
    /// None while the request is under way.
    pub(crate) verdicts: Vec<Verdict>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) kind: &'static str,
    /// The result's fields, other than tokens, times and the members of a cycle.
    pub(crate) fields: Vec<u8>,
    pub(crate) token: Option<u64>,
    /// How long the lock lasts, or the obstacle.
    pub(crate) lasts: Duration,
    pub(crate) is_durable: bool,
    /// The position at which a range goes on.
    pub(crate) next: Vec<u8>,
    bytes: Vec<u8>,
}

impl Request {
    pub(crate) fn read(bytes: &[u8]) -> Self {
        let (mut reader, head) = Reader::open(bytes, 0);
        reader.option(|it| it.numbers(1));
        let operation = reader.number();
        match operation {
            0 => {
                reader.flag();
                reader.option(|it| it.numbers(1));
                reader.option(|it| it.numbers(3));
            }
            1 | 9 => reader.option(|it| it.numbers(1)),
            5 => reader.numbers(2),
            6 => reader.waits(),
            2..=4 | 7 | 8 => {}
            other => panic!("operation {other}"),
        }
        let items = reader.list(Reader::item);
        assert_eq!(reader.at, reader.bytes.len());
        Self {
            head,
            operation,
            items,
            content: reader.bytes.to_vec(),
        }
    }

    /// The same request with other tokens.
    pub(crate) fn with_tokens(&self, token_of: impl Fn(&Item) -> u64) -> Vec<u8> {
        let mut content = self.content.clone();
        for item in self.items.iter().rev() {
            content.splice(item.token_at.clone(), leb128(token_of(item)));
        }
        sealed(content)
    }
}

impl Reply {
    pub(crate) fn read(bytes: &[u8]) -> Self {
        let (mut reader, head) = Reader::open(bytes, 1);
        let routes = reader.bytes_of(|it| {
            it.number();
            it.list(Reader::span);
            it.list(|it| {
                it.span();
                it.number()
            });
        });
        let verdicts = reader.list(Reader::verdict);
        assert_eq!(reader.at, reader.bytes.len());
        Self {
            head,
            routes,
            verdicts,
        }
    }

    pub(crate) fn is_final(&self) -> bool {
        self.verdicts.iter().any(|it| it.kind != "later")
    }

    /// The reply of the same server to another request.
    pub(crate) fn to(&self, request: &Request, verdicts: &[Verdict]) -> Vec<u8> {
        let mut content = [&request.head[..], &[1], &self.routes].concat();
        content.extend(leb128(verdicts.len() as u64));
        content.extend(verdicts.iter().flat_map(|it| &it.bytes));
        sealed(content)
    }
}

fn leb128(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

fn sealed(mut content: Vec<u8>) -> Vec<u8> {
    content.extend(xxh3_64(&content).to_le_bytes());
    content
}

/// A method without a result skips its part.
struct Reader<'b> {
    bytes: &'b [u8],
    at: usize,
}

impl<'b> Reader<'b> {
    /// Checks the frame, and reads the head.
    fn open(frame: &'b [u8], kind: u64) -> (Self, Vec<u8>) {
        assert!(frame.starts_with(FORMAT_1), "{frame:?}");
        let (bytes, checksum) = frame.split_last_chunk().unwrap();
        assert_eq!(xxh3_64(bytes).to_le_bytes(), *checksum);
        let at = FORMAT_1.len() + size_of::<u128>();
        let mut reader = Self { bytes, at };
        reader.numbers(3);
        let head = bytes[..reader.at].to_vec();
        assert_eq!(reader.number(), kind);
        (reader, head)
    }

    fn bytes_of(&mut self, skip: impl FnOnce(&mut Self)) -> Vec<u8> {
        let start = self.at;
        skip(self);
        self.bytes[start..self.at].to_vec()
    }

    fn number(&mut self) -> u64 {
        let byte = u64::from(self.bytes[self.at]);
        self.at += 1;
        if byte < 0x80 {
            byte
        } else {
            (byte & 0x7f) | (self.number() << 7)
        }
    }

    fn numbers(&mut self, count: usize) {
        for _ in 0..count {
            self.number();
        }
    }

    fn time(&mut self) -> Duration {
        Duration::from_nanos(self.number())
    }

    fn flag(&mut self) -> bool {
        [false, true][self.number() as usize]
    }

    fn option(&mut self, skip: impl FnOnce(&mut Self)) {
        if self.flag() {
            skip(self);
        }
    }

    fn list<T>(&mut self, read: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.number()).map(|_| read(self)).collect()
    }

    fn key(&mut self) {
        self.at += KEY_BYTES;
    }

    fn string(&mut self) {
        let length = self.number();
        self.at += length as usize;
    }

    fn mode(&mut self) {
        const PERMIT: u64 = 2;
        if self.number() == PERMIT {
            self.at += size_of::<u32>();
        }
    }

    fn waits(&mut self) {
        self.list(|it| it.numbers(4));
    }

    fn span(&mut self) {
        match self.number() {
            0 => self.numbers(2),
            strings @ (1 | 2) => (0..strings).for_each(|_| self.string()),
            other => panic!("span {other}"),
        }
    }

    fn item(&mut self) -> Item {
        let owner = self.number();
        // The rest of the id, and the TTL.
        self.numbers(2);
        let key = self.bytes_of(Self::key);
        let span = self.bytes_of(Self::span);
        match self.number() {
            0 => {}
            1 => self.string(),
            2 => {
                self.key();
                self.string();
                self.option(Self::string);
                self.flag();
            }
            other => panic!("detail {other}"),
        }
        let _step = self.number();
        self.mode();
        let start = self.at;
        let token = self.number();
        let token_at = start..self.at;
        self.flag();
        Item {
            owner,
            key,
            span,
            token,
            token_at,
        }
    }

    fn verdict(&mut self) -> Verdict {
        let mut verdict = Verdict::default();
        verdict.bytes = self.bytes_of(|it| match it.number() {
            0 => verdict.kind = "elsewhere",
            1 => verdict.kind = "later",
            2 => it.result(&mut verdict),
            other => panic!("verdict {other}"),
        });
        verdict
    }

    fn result(&mut self, verdict: &mut Verdict) {
        let (kind, fields): (_, fn(&mut Self)) = match self.number() {
            0 => ("done", |_| ()),
            1 => ("granted", Self::key),
            2 => ("border", Self::string),
            3 => ("waits", Self::waits),
            4 => ("lease", |it| {
                it.number();
                it.mode();
            }),
            5 => ("epoch", |it| it.numbers(1)),
            16 => ("held", |it| it.numbers(1)),
            17 => ("delayed", |_| ()),
            18 => ("lapsed", |_| ()),
            19 => ("aborted", |it| it.option(|it| it.numbers(1))),
            20 => ("too young", |it| it.numbers(1)),
            21 => ("deadlock", |_| ()),
            22 => ("TTL too short", |it| it.numbers(2)),
            23 => ("TTL too long", |it| it.numbers(2)),
            24 => ("capacity exceeded", |it| it.numbers(1)),
            25 => ("queue full", |it| it.numbers(1)),
            26 => ("shard full", |it| it.numbers(1)),
            27 => ("tokens exhausted", |it| it.numbers(1)),
            28 => ("epoch exhausted", |it| it.numbers(1)),
            29 => ("not in a space", |_| ()),
            30 => ("prepared", |_| ()),
            31 => ("unroutable", |_| ()),
            32 => ("unanswered", |_| ()),
            other => panic!("result {other}"),
        };
        verdict.kind = kind;
        verdict.fields = self.bytes_of(fields);
        if matches!(kind, "granted" | "held" | "lapsed") {
            verdict.token = Some(self.number());
        }
        if matches!(kind, "held" | "delayed") {
            verdict.lasts = self.time();
        }
        if kind == "deadlock" {
            self.list(|it| {
                it.number();
                it.key();
            });
        }
        verdict.lasts += self.time();
        verdict.is_durable = self.flag();
        verdict.next = self.bytes_of(|it| it.option(Self::string));
    }
}
