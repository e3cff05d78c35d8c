//! The reply to `TENURE.LOCKS`.

use crate::shell::client::Frame::{self, Array, BulkString, Integer};

/// A name that is held or waited for.
pub(super) struct Entry {
    pub(super) name: Vec<u8>,
    pub(super) kind: Vec<u8>,
    pub(super) waiters: i64,
    /// In the order of their tokens.
    pub(super) holders: Vec<Holder>,
}

pub(super) struct Holder {
    pub(super) value: Vec<u8>,
    pub(super) token: u64,
    /// `None` without a TTL.
    pub(super) millis_left: Option<u64>,
}

/// Adds the entries of a page, and returns the next cursor; `None` if the reply has another shape.
pub(super) fn parse_page(reply: Frame, entries: &mut Vec<Entry>) -> Option<Vec<u8>> {
    let [BulkString(cursor), Array(page)] = fields(reply)? else {
        return None;
    };
    for entry in page {
        entries.push(parse_entry(entry)?);
    }
    Some(cursor)
}

fn parse_entry(entry: Frame) -> Option<Entry> {
    let [
        BulkString(name),
        BulkString(kind),
        Integer(waiters),
        Array(list),
    ] = fields(entry)?
    else {
        return None;
    };
    // With the exact capacity: most names have one holder, and there may be millions.
    let mut holders = Vec::with_capacity(list.len());
    for holder in list {
        let [BulkString(value), Integer(token), Integer(left)] = fields(holder)? else {
            return None;
        };
        holders.push(Holder {
            value,
            token: token.cast_unsigned(),
            millis_left: left.try_into().ok(),
        });
    }
    holders.sort_by_key(|holder| holder.token);
    Some(Entry {
        name,
        kind,
        waiters,
        holders,
    })
}

/// The first elements of an array. A later server may append more.
fn fields<const N: usize>(frame: Frame) -> Option<[Frame; N]> {
    let Array(mut fields) = frame else {
        return None;
    };
    fields.truncate(N);
    fields.try_into().ok()
}
