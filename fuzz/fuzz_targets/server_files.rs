//! Any bytes in the data directory of `tenure serve`: nothing panics, and a synced change is read or reported as damage.
//!
//! `bash .ci/fuzz 60 server_files`

#![no_main]

use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "no server runs")]
#[path = "../../cli/serve/durable/format.rs"]
mod format;

use format::{Change, HEADER, Manifest, Replay, Snapshot, frame, header};

fuzz_target!(|input: (u8, &[u8])| {
    let (offset, data) = input;
    let _ = (
        Snapshot::read(data),
        Manifest::read(data),
        Replay::read(data),
    );

    let changes = [Change::Gone {
        db: 1,
        name: b"name".into(),
        value: b"value".into(),
    }];
    let frame = frame(&changes).expect("in memory");
    let header = header((HEADER + frame.len()) as u64).expect("in memory");
    let kept = &frame[..frame.len().min(offset.into())];
    let replay = Replay::read(&[&header, kept, data].concat());
    assert!(replay.changes.starts_with(&changes) || replay.damage == Some(HEADER));
    assert!(kept != frame || replay.damage.is_none());
});
