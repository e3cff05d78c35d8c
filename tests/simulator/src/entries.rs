//! Reads the heads of a log's entries and snapshots, by `src/node/log/format.rs`. A `LogReplica`
//! does not say what it proposes, and the specification has to know which entries carry locks.

/// The magic, the format and the cluster's fingerprint.
const HEAD: usize = 8 + 4 + 16;
const CHECKSUM: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Content {
    Claim,
    Delta,
    /// Gives shards higher epochs, and thaws them.
    Raise,
    OtherCommand,
    /// A shard for another log, whose locks take so many bytes.
    Piece(u64),
    OtherMessage,
}

struct Reader<'b>(&'b [u8]);

impl<'b> Reader<'b> {
    /// Begins after the id of the log.
    fn new(bytes: &'b [u8]) -> Self {
        let mut reader = Self(&bytes[HEAD..bytes.len() - CHECKSUM]);
        reader.number();
        reader
    }

    fn number(&mut self) -> u64 {
        let length = self.0.iter().take_while(|&&byte| byte >= 0x80).count() + 1;
        let (bytes, rest) = self.0.split_at(length);
        self.0 = rest;
        (bytes.iter().rev()).fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f))
    }

    fn number_after(&mut self, skipped: usize) -> u64 {
        (0..skipped).for_each(|_| _ = self.number());
        self.number()
    }
}

impl Content {
    pub(crate) fn of(entry: &[u8]) -> Self {
        let mut reader = Reader::new(entry);
        match reader.number() {
            0 => Self::Claim,
            2 => match reader.number_after(3) {
                1 => Self::Delta,
                4 => Self::Raise,
                _ => Self::OtherCommand,
            },
            3 => match reader.number_after(2) {
                2 => Self::Piece(reader.number_after(4)),
                _ => Self::OtherMessage,
            },
            kind => panic!("an entry of kind {kind} is proposed, and no replica stands by"),
        }
    }

    pub(crate) fn is_command(self) -> bool {
        matches!(self, Self::Delta | Self::Raise | Self::OtherCommand)
    }
}

/// All of a snapshot but the index of its last entry.
pub(crate) fn state_in(snapshot: &[u8]) -> &[u8] {
    let mut reader = Reader::new(snapshot);
    reader.number_after(1);
    reader.0
}
