//! A log gets only the format of this version. `tests/data` has the logs of earlier ones.

use std::collections::BTreeSet;

use super::*;

#[test]
fn deltas_snapshots_and_moving_shards_have_format_4() {
    let mut logs = Logs::new();
    logs.hold_durably(0);
    let change = logs.replica(0).move_to(right(), 1);
    logs.settle();
    assert_eq!(change.now(), Some(Ok(())));
    let snapshots = [1, 3].map(|at| logs.replica(at).snapshot().unwrap());
    let entries = logs.entries.each_ref().map(|log| log.concat());
    for bytes in snapshots.iter().chain(&entries) {
        let heads = bytes.windows(9).filter(|it| it.starts_with(b"tenureJD"));
        let formats: BTreeSet<_> = heads.map(|head| head[8]).collect();
        assert_eq!(formats, [4, 101].into());
    }
}
