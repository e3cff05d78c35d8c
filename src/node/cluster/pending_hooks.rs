//! The hooks that the worker has asked for, and keeps waiting.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::SessionId;
use super::hooks::{Answer, Hook, HookKind};
use super::map::Map;
use super::record::{Phase, Record};
use super::shared::Shared;
use crate::collections::SortedMap;
use crate::node::Span;

/// The pause before a hook is asked for again. It doubles with each try.
pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(50);

pub(super) const DOUBLINGS: u32 = 7;

/// One for each shard at most.
#[derive(Default)]
pub(super) struct PendingHooks {
    pub(super) by_span: SortedMap<Span, PendingHook>,
    /// The addresses of the sessions that have handed a shard over, while it is in transit. An
    /// outage of the store ends a session, but its member still has the data.
    pub(super) senders: SortedMap<SessionId, String>,
}

impl PendingHooks {
    /// Forgets the hooks of shards that wait for this session no longer.
    pub(super) fn follow(&mut self, map: &Map, session: SessionId) {
        let sender = |record: &Record| {
            let listed = record
                .blob_range()
                .and_then(|blob_range| map.address_of(blob_range.sender));
            let address = listed.or_else(|| Some(self.senders.get(&record.stream())?));
            Some((record.stream(), address?.to_owned()))
        };
        self.senders = map.shards.unsettled().filter_map(sender).collect();
        self.by_span.retain(|span, pending| {
            map.shards.get(span).is_some_and(|record| {
                (record.owner, record.epoch) == (session, pending.epoch)
                    && record.phase != Phase::Served
            })
        });
    }

    /// Whether the application is ready for the shard to be served. Queues a hook if needed.
    pub(super) fn may_serve(&mut self, shared: &Arc<Shared>, map: &Map, record: &Record) -> bool {
        self.ask(shared, map, record) == Some(Answer::Completed)
    }

    /// The answer to the hook that the shard's phase needs: `Completed`, or for a hand-over also
    /// `Failed`.
    pub(super) fn ask(
        &mut self,
        shared: &Arc<Shared>,
        map: &Map,
        record: &Record,
    ) -> Option<Answer> {
        let Some(hooks) = &shared.hooks else {
            return Some(Answer::Completed);
        };
        let epoch = record.epoch;
        let now = Instant::now();
        let is_hand_over = matches!(record.phase, Phase::Departing(_));
        let new = || PendingHook {
            epoch,
            is_hand_over,
            answer: Arc::default(),
            tries: 0,
            due: Some(now),
        };
        let pending = self.by_span.entry(record.span.clone()).or_insert_with(new);
        if (pending.epoch, pending.is_hand_over) != (epoch, is_hand_over) {
            *pending = new();
        }
        match pending.answer.get() {
            Some(Answer::Completed) => return Some(Answer::Completed),
            Some(Answer::Failed) if is_hand_over => return Some(Answer::Failed),
            Some(_) => {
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
                member: Arc::<Shared>::downgrade(shared),
            });
        }
        None
    }
}

pub(super) struct PendingHook {
    pub(super) epoch: u64,
    pub(super) is_hand_over: bool,
    pub(super) answer: Arc<OnceLock<Answer>>,
    pub(super) tries: u32,
    /// When to ask. `None` while the hook is with the application.
    pub(super) due: Option<Instant>,
}

pub(super) fn kind_of(
    map: &Map,
    senders: &SortedMap<SessionId, String>,
    record: &Record,
) -> HookKind {
    let address = |session| map.address_of(session).map(str::to_owned);
    match record.phase {
        Phase::Departing(target) => HookKind::HandOver {
            to: address(target).unwrap_or_default(),
        },
        Phase::Opening => HookKind::Serve { from: None },
        _ => HookKind::Serve {
            from: address(record.stream()).or_else(|| {
                let is_back = |sender: &&String| {
                    map.members
                        .values()
                        .any(|member| member.address == **sender)
                };
                senders.get(&record.stream()).filter(is_back).cloned()
            }),
        },
    }
}
