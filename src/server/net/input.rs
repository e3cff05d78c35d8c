//! The requests of one connection, from their first byte until they run, and the limits of their
//! memory.
//!
//! The limits count bytes, never arguments: a library renews any number of locks in one request.
//!
//! Large buffers that grow side by side leave holes in the heap, which no budget counts. So only
//! the bytes at the parser are contiguous. Those before and after them are kept in small pieces,
//! and a large command is joined when it is complete.

use std::collections::VecDeque;
use std::mem::take;
use std::ops::Range;

use crate::server::budget::trim;
use crate::server::node::{ServerNode, max_request};
use crate::server::resp::{CommandLimits, RespParser};

/// How far a connection reads ahead, unless the budget is tight.
const READ_AHEAD: usize = 1 << 20;
/// The size of a piece, in bytes.
const PIECE: usize = 16 << 10;
/// Before authentication, an argument has the limit of Redis, and a command may be as large as
/// `HELLO` with all its options.
const UNAUTHENTICATED: CommandLimits = CommandLimits {
    argument: 16 << 10,
    command: 64 << 10,
};

/// A queue of bytes. All pieces but the last are full.
#[derive(Default)]
struct ByteQueue(VecDeque<Vec<u8>>);

impl ByteQueue {
    fn len(&self) -> usize {
        let last = self.0.back();
        last.map_or(0, |last| (self.0.len() - 1) * PIECE + last.len())
    }

    fn extend(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if let Some(last) = self.0.back_mut().filter(|last| last.len() < PIECE) {
                let (fitting, rest) = bytes.split_at(bytes.len().min(PIECE - last.len()));
                last.extend_from_slice(fitting);
                bytes = rest;
            } else {
                self.0.push_back(Vec::with_capacity(PIECE));
            }
        }
    }
}

/// The bytes of a large input that are not at the parser.
#[derive(Default)]
struct Aside {
    /// The part of the next command that the parser has skipped.
    skipped: ByteQueue,
    /// The bytes that were read ahead.
    later: ByteQueue,
}

impl Aside {
    fn memory(&self) -> usize {
        (self.skipped.0.len() + self.later.0.len()) * PIECE
    }
}

pub(super) struct Input<'n> {
    node: &'n ServerNode,
    /// The bytes at the parser, and how many of them the next command needs at least.
    bytes: Vec<u8>,
    pub(super) needed: usize,
    aside: Option<Box<Aside>>,
    /// Keeps its state while the next command is incomplete.
    parser: RespParser,
    /// The size limit of a request.
    max_request: usize,
    /// The memory of the bytes and the parser, while they are lent out.
    lent: usize,
}

impl<'n> Input<'n> {
    pub(super) fn new(node: &'n ServerNode) -> Self {
        Self {
            node,
            bytes: vec![],
            needed: 1,
            aside: None,
            parser: RespParser::default(),
            max_request: max_request(&node.config),
            lent: 0,
        }
    }

    pub(super) fn limits(&self, is_authenticated: bool) -> CommandLimits {
        let argument = self.node.config.max_argument;
        if is_authenticated {
            CommandLimits {
                argument,
                command: self.max_request,
            }
        } else {
            CommandLimits {
                argument: argument.min(UNAUTHENTICATED.argument),
                ..UNAUTHENTICATED
            }
        }
    }

    /// Adds bytes that were read.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        if self.bytes.len() > PIECE && self.may_be_complete() || self.later() > 0 {
            self.aside.get_or_insert_default().later.extend(bytes);
        } else {
            self.bytes.extend_from_slice(bytes);
            trim(&mut self.bytes);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The number of bytes from the parser on.
    fn len(&self) -> usize {
        self.bytes.len() + self.later()
    }

    fn later(&self) -> usize {
        self.aside.as_ref().map_or(0, |aside| aside.later.len())
    }

    /// Whether the next command is worth parsing.
    pub(super) fn may_be_complete(&self) -> bool {
        self.bytes.len() >= self.needed
    }

    /// Whether the connection should read more.
    pub(super) fn can_read(&self, is_authenticated: bool) -> bool {
        let ahead = self.limits(is_authenticated).command.min(READ_AHEAD);
        !self.may_be_complete() || self.len() < ahead && !self.node.budget.is_tight()
    }

    /// Whether a connection that reads on during a wait has got too much.
    pub(super) fn is_overflowing(&self) -> bool {
        self.len() + self.parser.skipped > self.max_request
    }

    /// Whether the next command lacks bytes, as far as the parser knows.
    pub(super) fn is_unfinished(&self) -> bool {
        self.parser.skipped > 0 || !self.is_empty() && !self.may_be_complete()
    }

    pub(super) fn memory(&self) -> usize {
        // Skipped arguments count with the overhead that they will have when the command runs.
        let aside = self.aside.as_ref().map_or(0, |aside| {
            aside.memory() + self.parser.skipped.saturating_sub(aside.skipped.len())
        });
        self.contiguous_memory() + aside + self.lent
    }

    fn contiguous_memory(&self) -> usize {
        self.bytes.capacity() + self.parser.arguments.capacity() * size_of::<Range<usize>>()
    }

    /// Lends out the bytes and the parser, for the commands that run.
    pub(super) fn take(&mut self) -> (Vec<u8>, RespParser) {
        self.lent = self.contiguous_memory();
        (take(&mut self.bytes), take(&mut self.parser))
    }

    /// Puts the skipped part of a command back into the lent bytes, to be parsed again.
    #[cold]
    pub(super) fn join(&mut self, bytes: &mut Vec<u8>, parser: &mut RespParser) {
        let skipped = take(&mut self.aside.get_or_insert_default().skipped);
        let mut whole = Vec::with_capacity(bytes.len() + skipped.len());
        whole.push(bytes[0]);
        for piece in skipped.0 {
            whole.extend_from_slice(&piece);
        }
        whole.extend_from_slice(&bytes[1..]);
        *bytes = whole;
        self.lent += parser.skipped;
        parser.reset();
    }

    /// Takes them back, without the first `done` bytes. An idle client holds no buffer. True if
    /// more bytes have come to the parser.
    pub(super) fn put_back(
        &mut self,
        mut bytes: Vec<u8>,
        done: usize,
        mut parser: RespParser,
    ) -> bool {
        self.lent = 0;
        if done < bytes.len() {
            if done > 0 {
                bytes.drain(..done);
                trim(&mut bytes);
                parser.arguments.shrink_to(8);
            }
            self.bytes = bytes;
            self.parser = parser;
        }
        let is_large = self.aside.is_some() || self.bytes.len() > PIECE;
        is_large && !self.may_be_complete() && self.move_on()
    }

    /// Sets the complete arguments aside, and brings later bytes to the parser. True if there were
    /// any.
    #[cold]
    fn move_on(&mut self) -> bool {
        let aside = self.aside.get_or_insert_default();
        if self.bytes.len() > PIECE {
            let range = self.parser.skip();
            self.needed -= range.len();
            aside.skipped.extend(self.bytes.drain(range).as_slice());
        }
        let before = self.bytes.len();
        while self.bytes.len() < self.needed
            && let Some(piece) = aside.later.0.pop_front()
        {
            self.bytes.extend_from_slice(&piece);
        }
        trim(&mut self.bytes);
        self.aside.take_if(|aside| aside.memory() == 0);
        self.bytes.len() > before
    }
}
