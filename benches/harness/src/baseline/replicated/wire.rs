//! The bytes of messages and entries. The reader panics if they are damaged.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;

pub(super) const LOCK: u8 = 0;
pub(super) const PREPARE: u8 = 1;
pub(super) const COMMIT: u8 = 2;

fn checksum(bytes: &[u8]) -> [u8; 8] {
    FixedState::default().hash_one(bytes).to_le_bytes()
}

#[derive(Default)]
pub(super) struct Writer(pub(super) Vec<u8>);

impl Writer {
    pub(super) fn message(operation: u8, holder: u64) -> Self {
        let mut message = Self(Vec::with_capacity(if operation == LOCK { 256 } else { 32 }));
        message.head(operation, holder);
        message
    }

    pub(super) fn head(&mut self, operation: u8, holder: u64) {
        self.0.push(operation);
        self.number(holder);
    }

    pub(super) fn number(&mut self, number: u64) {
        self.0.extend(number.to_le_bytes());
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend((bytes.len() as u16).to_le_bytes());
        self.0.extend(bytes);
    }

    /// Appends the checksum.
    pub(super) fn seal(mut self) -> Vec<u8> {
        self.0.extend(checksum(&self.0));
        self.0
    }
}

/// The bytes that are not yet read.
pub(super) struct Reader<'b>(pub(super) &'b [u8]);

impl<'b> Reader<'b> {
    /// Verifies the checksum.
    pub(super) fn open(sealed: &'b [u8]) -> Self {
        let (bytes, sum) = sealed.split_last_chunk().expect("a checksum");
        assert_eq!(checksum(bytes), *sum);
        Self(bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads an operation and its holder.
    pub(super) fn head(&mut self) -> (u8, u64) {
        let [operation] = self.array();
        (operation, self.number())
    }

    pub(super) fn number(&mut self) -> u64 {
        u64::from_le_bytes(self.array())
    }

    pub(super) fn bytes(&mut self) -> &'b [u8] {
        let length = usize::from(u16::from_le_bytes(self.array()));
        self.0.split_off(..length).expect("enough bytes")
    }

    fn array<const N: usize>(&mut self) -> [u8; N] {
        let (array, rest) = self.0.split_first_chunk().expect("enough bytes");
        self.0 = rest;
        *array
    }
}
