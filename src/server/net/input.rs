//! The requests of one connection, from their first byte until they run, and the limits of their
//! memory.
//!
//! The limits count bytes, never arguments: a library renews any number of locks in one request.

use std::mem::take;
use std::ops::Range;

use crate::server::budget::trim;
use crate::server::node::{Node, max_request};
use crate::server::resp::{Limits, Parser};

/// How far a connection reads ahead, unless the budget is tight.
const READ_AHEAD: usize = 1 << 20;
/// Before authentication, an argument has the limit of Redis, and a command may be as large as
/// `HELLO` with all its options.
const UNAUTHENTICATED: Limits = Limits {
    argument: 16 << 10,
    command: 64 << 10,
};

pub(super) struct Input<'n> {
    node: &'n Node,
    /// Bytes that were read and not yet executed, and how many of them the next command needs at
    /// least.
    pub(super) bytes: Vec<u8>,
    pub(super) needed: usize,
    /// Keeps its state while the next command is incomplete.
    parser: Parser,
    /// The size limit of a request.
    max_request: usize,
    /// The memory of the bytes and the parser, while they are lent out.
    lent: usize,
}

impl<'n> Input<'n> {
    pub(super) fn new(node: &'n Node) -> Self {
        Self {
            node,
            bytes: vec![],
            needed: 1,
            parser: Parser::default(),
            max_request: max_request(&node.config),
            lent: 0,
        }
    }

    pub(super) fn limits(&self, is_authenticated: bool) -> Limits {
        let argument = self.node.config.max_argument;
        if is_authenticated {
            Limits {
                argument,
                command: self.max_request,
            }
        } else {
            Limits {
                argument: argument.min(UNAUTHENTICATED.argument),
                ..UNAUTHENTICATED
            }
        }
    }

    /// Whether the next command is worth parsing.
    pub(super) fn may_be_complete(&self) -> bool {
        self.bytes.len() >= self.needed
    }

    /// Whether the connection should read more.
    pub(super) fn can_read(&self, is_authenticated: bool) -> bool {
        let ahead = self.limits(is_authenticated).command.min(READ_AHEAD);
        !self.may_be_complete() || self.bytes.len() < ahead && !self.node.budget.is_tight()
    }

    /// Whether a connection that reads on during a wait has got too much.
    pub(super) fn is_overflowing(&self) -> bool {
        self.bytes.len() > self.max_request
    }

    pub(super) fn memory(&self) -> usize {
        let arguments = self.parser.arguments.capacity() * size_of::<Range<usize>>();
        self.bytes.capacity() + arguments + self.lent
    }

    /// Lends out the bytes and the parser, for the commands that run.
    pub(super) fn take(&mut self) -> (Vec<u8>, Parser) {
        self.lent = self.memory();
        (take(&mut self.bytes), take(&mut self.parser))
    }

    /// Takes them back, without the first `done` bytes. An idle client holds no buffer.
    pub(super) fn put_back(&mut self, mut bytes: Vec<u8>, done: usize, mut parser: Parser) {
        self.lent = 0;
        if done == bytes.len() {
            return;
        }
        if done > 0 {
            bytes.drain(..done);
            trim(&mut bytes);
            parser.arguments.shrink_to(8);
        }
        self.bytes = bytes;
        self.parser = parser;
    }
}
