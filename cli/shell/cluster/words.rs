//! The words that tables and JSON share.

use std::borrow::Cow;
use std::time::Duration;

use tenure::Mode;
use tenure::node::inspect::{Ended, KeyName, Lock, MemberState, ShardStatus};

/// The name of a key. One without a name comes as it prints, and a cut is marked as it prints.
pub(super) fn name(key: &KeyName) -> Cow<'_, [u8]> {
    match &key.name {
        Some(name) if key.is_cut => {
            let suffix = format!("...{:#034x}", key.key.as_raw());
            [name, suffix.as_bytes()].concat().into()
        }
        Some(name) => name.into(),
        None => key.to_string().into_bytes().into(),
    }
}

/// A permit has the limit that counts, and the number of permits if there are several.
pub(super) fn mode(lock: &Lock) -> String {
    match lock.mode {
        Mode::Exclusive => "exclusive".into(),
        Mode::Shared => "shared".into(),
        Mode::Permit { of } => {
            let of = lock.limit.unwrap_or(of);
            match lock.permits {
                1 => format!("permit-of-{of}"),
                count => format!("{count}-permits-of-{of}"),
            }
        }
        Mode::IntentionShared => "intention-shared".into(),
        Mode::IntentionExclusive => "intention-exclusive".into(),
        Mode::SharedIntentionExclusive => "shared-intention-exclusive".into(),
        other => format!("{other:?}").to_lowercase(),
    }
}

pub(super) fn state(lock: &Lock) -> &'static str {
    match (lock.is_held(), lock.is_prepared) {
        (false, _) => "waiting",
        (true, false) => "held",
        (true, true) => "prepared",
    }
}

pub(super) fn member_state(state: MemberState) -> String {
    match state {
        MemberState::RoutesOnly => "routes-only".into(),
        other => format!("{other:?}").to_lowercase(),
    }
}

pub(super) fn shard_status(status: ShardStatus) -> String {
    format!("{status:?}").to_lowercase()
}

/// `None` if a silent shard may have it as prepared, or if no shard has had anything of it.
pub(super) fn was_prepared(ended: &Ended) -> Option<bool> {
    let is_known = ended.is_complete() && (ended.locks > 0 || ended.waits > 0);
    (ended.was_prepared || is_known).then_some(ended.was_prepared)
}

pub(super) fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
