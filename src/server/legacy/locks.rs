//! The locks of an old directory. An unconfirmed one becomes [blocked](BLOCKED).
//!
//! - A saved lock with a TTL stays held only after a graceful shutdown. After a crash it is
//!   unconfirmed: it may have got another holder since the snapshot.
//! - A lock without a TTL stays held after a crash too: the journal has every change.
//! - After a repair of the snapshot or a journal, all locks are unconfirmed.
//! - An unconfirmed lock stays unconfirmed.

use std::collections::HashMap;
use std::mem::{discriminant, take};

use super::contents::{LegacyContents, LostData};
use super::format::{LegacyChange, LegacyLock, LegacyLocks, SavedMode};
use crate::server::table::{
    BLOCKED, Db, NEVER, NameRecord, RecordKind, STRIPES, ServerTable, millis_up,
};

/// The old formats have no tokens of locks. So each lock gets a new one, above `contents.tokens`.
pub(crate) fn to_table(contents: &mut LegacyContents) -> ServerTable {
    let mut table = ServerTable::new(STRIPES);
    let locks = recover(contents);
    table.header.last_token = contents.tokens;
    table.header.recovery_end = millis_up(contents.recovery_wait);
    restore(&mut table, &locks.held);
    for lock in &locks.unconfirmed {
        put(&mut table, BLOCKED, lock);
    }
    table
}

/// Adds locks with their remaining times, and with the table's next tokens.
pub(crate) fn restore(table: &mut ServerTable, locks: &[LegacyLock]) {
    for lock in locks {
        put(table, 0, lock);
    }
}

fn put(table: &mut ServerTable, flag: Db, lock: &LegacyLock) {
    let kind = match lock.mode {
        SavedMode::Exclusive => RecordKind::Exclusive,
        SavedMode::Shared => RecordKind::Shared,
        SavedMode::Permit(of) => RecordKind::Permit(of),
    };
    let deadline = lock.left.map_or(NEVER, |left| {
        table.header.time.saturating_add(left).min(NEVER - 1)
    });
    table.header.last_token += 1;
    let record = NameRecord::new(
        &lock.name,
        &lock.value,
        kind,
        table.header.last_token,
        deadline,
    );
    table.put(Db::from(lock.db) | flag, record);
}

/// Applies the journal to the snapshot, and sorts the locks by the rules above.
fn recover(contents: &mut LegacyContents) -> LegacyLocks {
    let is_intact = !contents.has_lost(LostData::Locks);
    let LegacyLocks { held, unconfirmed } = take(&mut contents.locks);
    let held = held.into_iter().map(|lock| {
        (
            is_intact && (contents.is_final || lock.left.is_none()),
            lock,
        )
    });
    // The locks of each name, and whether each is confirmed.
    let mut names = HashMap::<_, Vec<(bool, LegacyLock)>>::new();
    for (is_confirmed, lock) in held.chain(unconfirmed.into_iter().map(|lock| (false, lock))) {
        let locks = names
            .entry((lock.db, lock.name.clone()))
            .or_insert_with(|| Vec::with_capacity(1));
        locks.push((is_confirmed, lock));
    }
    for change in take(&mut contents.changes) {
        match change {
            LegacyChange::Taken(new) => {
                let locks = names.entry((new.db, new.name.clone())).or_default();
                let shares = |mode| {
                    mode != SavedMode::Exclusive && discriminant(&mode) == discriminant(&new.mode)
                };
                locks.retain(|(_, old)| old.value != new.value && shares(old.mode));
                locks.push((is_intact, new));
            }
            LegacyChange::Gone { db, name, value } => {
                // The change may have given it a TTL, and the snapshot may have seen that already.
                let locks = names.entry((db, name)).or_default();
                locks.retain(|(_, old)| old.value != value || old.left.is_some());
            }
        }
    }
    let mut locks = LegacyLocks::default();
    for (is_confirmed, lock) in names.into_values().flatten() {
        if is_confirmed {
            locks.held.push(lock);
        } else {
            locks.unconfirmed.push(lock);
        }
    }
    locks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_got_its_ttl_during_a_snapshot_is_not_forgotten() {
        let db = 0;
        let name = b"name".to_vec();
        let value = b"value".to_vec();
        let lock = LegacyLock {
            db,
            name: name.clone(),
            value: value.clone(),
            left: Some(60_000),
            mode: SavedMode::Exclusive,
        };
        let mut contents = LegacyContents::default();
        contents.locks.held.push(lock.clone());
        contents
            .changes
            .push(LegacyChange::Gone { db, name, value });
        assert_eq!(recover(&mut contents).unconfirmed, [lock]);
    }
}
