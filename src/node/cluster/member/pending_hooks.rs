//! The hooks that the worker has asked for, and keeps waiting.

use std::mem;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::shared::SharedMember;
use crate::node::Span;
use crate::node::cluster::SessionId;
use crate::node::cluster::hooks::{Hook, HookAnswer, HookKind};
use crate::node::cluster::map::Map;
use crate::node::cluster::map::record::{MapRecord, ShardPhase};
use crate::types::{Epoch, SlabMap};

/// The pause before a hook is asked for again. It doubles with each try.
const FIRST_PAUSE: Duration = Duration::from_millis(50);

const DOUBLINGS: u32 = 7;

/// One for each shard at most.
#[derive(Default)]
pub(super) struct PendingHooks {
    by_span: SlabMap<Span, PendingHook>,
    /// The addresses of the sessions that have handed a shard over, while it is in transit. An
    /// outage of the store ends a session, but its member still has the data.
    senders: SlabMap<SessionId, String>,
}

impl PendingHooks {
    /// Forgets the hooks of shards that wait for this session no longer.
    pub(super) fn follow(&mut self, map: &Map, session: SessionId) {
        let known = mem::take(&mut self.senders);
        for record in map.shards.unsettled() {
            let stream = record.stream();
            if let ShardPhase::Arriving(_) = record.phase
                && let Some(address) = map.address_of(stream)
            {
                self.senders.insert(stream, address.to_owned());
            } else if let Some(address) = known.get(&stream) {
                self.senders.insert(stream, address.clone());
            }
        }
        self.by_span.retain(|span, pending| {
            map.shards.get(span).is_some_and(|record| {
                record.owner == session
                    && record.epoch == pending.epoch
                    && record.phase != ShardPhase::Served
            })
        });
    }

    /// Whether the application is ready for the shard to be served. Queues a hook if needed.
    pub(super) fn may_serve(
        &mut self,
        shared: &Arc<SharedMember>,
        map: &Map,
        record: &MapRecord,
    ) -> bool {
        self.ask(shared, map, record) == Some(HookAnswer::Completed)
    }

    /// The answer to the hook that the shard's phase needs: `Completed`, or for a hand-over also
    /// `Failed`.
    pub(super) fn ask(
        &mut self,
        shared: &Arc<SharedMember>,
        map: &Map,
        record: &MapRecord,
    ) -> Option<HookAnswer> {
        let Some(hooks) = &shared.hooks else {
            return Some(HookAnswer::Completed);
        };
        let epoch = record.epoch;
        let now = Instant::now();
        let is_hand_over = matches!(record.phase, ShardPhase::Departing(_));
        let entry = self.by_span.entry(record.span.clone());
        let pending = entry.or_insert_with(|| PendingHook::new(epoch, is_hand_over, now));
        if pending.epoch != epoch || pending.is_hand_over != is_hand_over {
            *pending = PendingHook::new(epoch, is_hand_over, now);
        }
        match pending.answer.get() {
            Some(HookAnswer::Completed) => return Some(HookAnswer::Completed),
            Some(HookAnswer::Failed) if is_hand_over => return Some(HookAnswer::Failed),
            Some(_) => {
                debug_assert!(pending.due.is_none(), "an answer comes before its hook");
                pending.due = Some(now + FIRST_PAUSE * (1 << pending.tries));
                pending.tries = DOUBLINGS.min(pending.tries + 1);
                pending.answer = Arc::default();
            }
            None => {}
        }
        if pending.due.take_if(|due| *due <= now).is_some() {
            hooks.push(Hook {
                kind: kind_of(map, &self.senders, record),
                span: record.span.clone(),
                epoch,
                answer: Arc::downgrade(&pending.answer),
                member: Arc::<SharedMember>::downgrade(shared),
            });
        }
        None
    }
}

struct PendingHook {
    epoch: Epoch,
    is_hand_over: bool,
    answer: Arc<OnceLock<HookAnswer>>,
    tries: u32,
    /// When to ask. `None` while the hook is with the application.
    due: Option<Instant>,
}

impl PendingHook {
    fn new(epoch: Epoch, is_hand_over: bool, due: Instant) -> Self {
        Self {
            epoch,
            is_hand_over,
            answer: Arc::default(),
            tries: 0,
            due: Some(due),
        }
    }
}

fn kind_of(map: &Map, senders: &SlabMap<SessionId, String>, record: &MapRecord) -> HookKind {
    match record.phase {
        ShardPhase::Departing(target) => HookKind::HandOver {
            to: map.address_of(target).unwrap_or_default().to_owned(),
        },
        ShardPhase::Opening => HookKind::Serve { from: None },
        _ => HookKind::Serve {
            from: address_of_sender(map, senders, record.stream()),
        },
    }
}

/// The address of the sender, if it is still a member, or is back there with another session.
fn address_of_sender(
    map: &Map,
    senders: &SlabMap<SessionId, String>,
    sender: SessionId,
) -> Option<String> {
    if let Some(address) = map.address_of(sender) {
        return Some(address.to_owned());
    }
    let address = senders.get(&sender)?;
    let is_back = map
        .members
        .values()
        .any(|member| member.address == *address);
    is_back.then(|| address.clone())
}
