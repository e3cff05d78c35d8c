//! Carries out the frames of coordinators, and sends the answers of their links (`link.rs`).
//!
//! The requests of a frame are evaluated at once, in their order. A reply then goes to its link,
//! or first waits for its journals (`flushes.rs`). A request that waits becomes a task of its link.
//! One that comes again is carried out again, which is harmless, unless it still waits.
//!
//! No other lock is taken under that of a link. Tasks are dropped, and answers sent, outside of it.

use std::sync::Weak;
use std::time::Duration;

use super::NodeServer;
use super::credits::Credits;
use super::draft::ReplyDraft;
use super::link::{AnswerStream, CoordinatorLink, KeptRequest, LinkEnds, ReturnPath};
use super::serve::ServedRequest;
use super::task::InlineTask;
use crate::engine::Engine;
use crate::node::wire::link::{Allowance, LinkFrame};
use crate::node::wire::waits::WaitAcknowledgement;
use crate::node::wire::{LinkReply, LinkRequest, ShardVerdict};
use crate::sync::shrink::shrink;
use crate::sync::wake::{catch_panic, postpone, run_unless_postponed};
use crate::sync::{Arc, Mutex, Ordering};
use crate::types::{SharedSort, Timestamp};

/// For so long, the node remembers the turn of a wait that has left.
const TURN_MEMORY: Duration = Duration::from_secs(5);
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct CoordinatorLinks {
    /// By the origins of their coordinators.
    by_origin: foldhash::HashMap<u64, Arc<SharedLink>>,
    credits: Credits,
    incarnations: u64,
    is_closed: bool,
}

pub(super) struct SharedLink {
    ends: LinkEnds,
    state: Mutex<SharedLinkState>,
}

struct SharedLinkState {
    link: CoordinatorLink,
    /// The earliest one that is set.
    alarm: Option<Timestamp>,
}

impl SharedLink {
    /// A change that needs neither an answer nor an alarm yet.
    #[inline]
    pub(super) fn note<T>(&self, change: impl FnOnce(&mut CoordinatorLink) -> T) -> T {
        change(&mut self.state.lock().link)
    }
}

impl NodeServer {
    /// Carries out a frame. Without an outlet, it returns the answer.
    pub(in crate::node) fn receive(
        self: &Arc<Self>,
        engine: &Engine,
        frame: &LinkFrame<'_>,
        outlet: Option<ReturnPath>,
    ) -> Option<Vec<u8>> {
        // So a journal is woken once for all requests.
        let _postponed = postpone();
        let head = &frame.head;
        let now = engine.time.precise_now();
        let is_polled = outlet.is_none();
        let is_empty = frame.requests.is_empty() && frame.cancelled.is_empty();
        let (link, allowance) = self.link_of(engine, frame, now);
        let (replaced, cancelled) = self.change(engine, &link, now, |link| {
            let replaced = link.begin_frame(head, outlet, allowance, now);
            if !is_empty {
                link.note_taken(head, now);
            }
            let names = frame.cancelled.iter();
            let cancelled = names.filter_map(|name| link.withdraw(name.serial, now));
            (replaced, cancelled.collect::<Vec<_>>())
        });
        drop((replaced, cancelled));
        let mut routes = self.routes_for(engine, head);
        let expected = head.expected.map(|expected| expected.node);
        frame.requests.each(head.origin, expected, |request| {
            let is_misrouted = self.carry_out(engine, &link, request, now);
            if is_misrouted && let Some(item) = request.items.first() {
                self.add_all_routes(engine, item.target.place.start(), &mut routes);
            }
        });
        self.change(engine, &link, now, |link| {
            link.end_frame(is_empty, routes.map(|routes| (head.lane, routes)));
            is_polled.then(|| link.answer(false, now))
        })
    }

    /// The link of the frame's coordinator, and its credits.
    fn link_of(
        &self,
        engine: &Engine,
        frame: &LinkFrame<'_>,
        now: Timestamp,
    ) -> (Arc<SharedLink>, Allowance) {
        let head = &frame.head;
        let mut links = self.links.lock();
        if head.origin != engine.origin {
            (links.credits).note_frame(head, frame.requests.len(), now);
        }
        let allowance = links.credits.allowance(links.by_origin.len());
        let known = links.by_origin.get(&head.origin).cloned();
        // Now and then too, so that the label is not forgotten.
        let notes_label = known.is_none() || head.number.is_multiple_of(61);
        let link = known.unwrap_or_else(|| {
            links.incarnations += 1;
            let ends = LinkEnds {
                fingerprint: self.fingerprint,
                coordinator: head.origin,
                node: engine.origin,
                incarnation: links.incarnations,
            };
            let mut link = CoordinatorLink::new(ends, now);
            link.is_forgotten = links.is_closed;
            let state = Mutex::new(SharedLinkState { link, alarm: None });
            let link = Arc::new(SharedLink { ends, state });
            if !links.is_closed {
                links.by_origin.insert(head.origin, Arc::clone(&link));
            }
            link
        });
        drop(links);
        if notes_label {
            let names = &engine.node_state().names;
            names.lock().note_frame(head.origin, head.label, now);
        }
        (link, allowance)
    }

    /// Returns whether the request has come to a wrong node.
    #[inline]
    fn carry_out(
        self: &Arc<Self>,
        engine: &Engine,
        link: &Arc<SharedLink>,
        request: &LinkRequest<'_>,
        now: Timestamp,
    ) -> bool {
        if request.op.waits() && link.note(|link| link.has_wait(request.id.name)) {
            if let Some(queued) = self.acknowledgement_of(request) {
                self.acknowledge(engine, request, queued);
            }
            return false;
        }
        let mut draft = ReplyDraft::new(request);
        let is_refused = self.limit.is_reached() && self.refuse(engine, request, &mut draft.reply);
        if !is_refused && !ServedRequest::new(self, engine, request, &mut draft).carry_out() {
            self.begin_wait(engine, link, request, now);
            return false;
        }
        let mut verdicts = draft.reply.verdicts.iter();
        let is_misrouted = verdicts.any(|verdict| matches!(verdict, ShardVerdict::Elsewhere));
        self.reply_when_durable(engine, link, draft, now);
        is_misrouted
    }

    #[inline(never)]
    fn begin_wait(
        self: &Arc<Self>,
        engine: &Engine,
        link: &Arc<SharedLink>,
        request: &LinkRequest<'_>,
        now: Timestamp,
    ) {
        let name = request.id.name;
        let is_watch = request.op.is_watch();
        let position = request.items[0].target.place.start();
        let shard = (!is_watch).then(|| self.holders.shard_at(position));
        let task = InlineTask::new(self.wait(engine, link, request));
        let start = task.waker();
        let wait = KeptRequest {
            slot: name.slot,
            holder: request.items[0].id,
            logged: shard.flatten().filter(|shard| shard.logged().is_some()),
            _task: task,
        };
        let surplus = self.change(engine, link, now, |link| {
            if link.is_forgotten || link.has_wait(name) {
                return Some(wait);
            }
            link.add_wait(name.serial, wait, is_watch);
            None
        });
        drop(surplus);
        start.wake();
        self.sweep_later(engine);
    }

    /// Waits for the verdict on a request, and hands it to its link.
    fn wait(
        self: &Arc<Self>,
        engine: &Engine,
        link: &Arc<SharedLink>,
        request: &LinkRequest<'_>,
    ) -> impl Future<Output = ()> + use<> {
        let server = Arc::clone(self);
        let engine = engine.share();
        let link = Arc::clone(link);
        let LinkRequest { id, expected, .. } = *request;
        let op = request.op.clone();
        let item = request.items[0].clone();
        async move {
            let request = LinkRequest {
                id,
                expected,
                op: &op,
                earlier: None,
                items: &[&item],
                summaries: &[],
            };
            let mut draft = ReplyDraft::new(&request);
            ServedRequest::new(&server, &engine, &request, &mut draft)
                .wait()
                .await;
            let now = engine.time.precise_now();
            // A copy that comes after this is carried out again, and gets a reply of its own.
            let wait = server.change(&engine, &link, now, |link| {
                link.drafts += 1;
                link.take_wait(id.name.serial)
            });
            drop(wait);
            server.reply_when_durable(&engine, &link, draft, now);
            server.change(&engine, &link, now, |link| link.drafts -= 1);
        }
    }

    /// Tells the coordinator of a request that it waits here.
    pub(super) fn acknowledge(
        self: &Arc<Self>,
        engine: &Engine,
        request: &LinkRequest<'_>,
        queued: WaitAcknowledgement,
    ) {
        let link = self.links.lock().by_origin.get(&request.id.origin).cloned();
        if let Some(link) = link {
            let mut reply = LinkReply::pending(request.id.name);
            reply.queued = Some(Box::new(queued));
            let now = engine.time.precise_now();
            self.change(engine, &link, now, |link| link.add_reply(&reply, now));
        }
    }

    /// Changes a link, sends the answers that are due, and sets its alarm.
    pub(super) fn change<T>(
        self: &Arc<Self>,
        engine: &Engine,
        link: &Arc<SharedLink>,
        now: Timestamp,
        change: impl FnOnce(&mut CoordinatorLink) -> T,
    ) -> T {
        let mut change = Some(change);
        let mut result = None;
        self.change_shared(engine, link, now, &mut |link| {
            result = change.take().map(|change| change(link));
        });
        result.expect("the change has run")
    }

    /// The code that all callers of `change` share.
    fn change_shared(
        self: &Arc<Self>,
        engine: &Engine,
        link: &Arc<SharedLink>,
        now: Timestamp,
        change: &mut dyn FnMut(&mut CoordinatorLink),
    ) {
        let mut state = link.state.lock();
        let waits = state.link.count_waits();
        change(&mut state.link);
        self.limit.replace(waits, state.link.count_waits());
        let answers = state.link.take_answers(now);
        let due = state.link.due();
        let needs_alarm = state.alarm.is_none_or(|alarm| due < alarm);
        if needs_alarm {
            state.alarm = Some(due);
        }
        drop(state);
        if needs_alarm {
            let server = Arc::clone(self);
            let link = Arc::downgrade(link);
            super::set_alarm(engine, due, move |engine| server.tend(engine, &link, due));
        }
        for (outlet, answer) in answers {
            run_unless_postponed(move || catch_panic(|| outlet.send(answer)));
        }
    }

    /// Does the duties of a link whose alarm has gone off.
    fn tend(self: &Arc<Self>, engine: &Engine, link: &Weak<SharedLink>, alarm: Timestamp) {
        let Some(link) = link.upgrade() else { return };
        let _postponed = postpone();
        let now = engine.time.precise_now().max(alarm);
        let mut state = link.state.lock();
        if state.alarm.take_if(|set| *set == alarm).is_none() {
            return;
        }
        let is_over = state.link.end() <= now;
        let heard = state.link.heard();
        let mut doubtful = state.link.waits_to_check(now);
        drop(state);
        doubtful.retain(|(_, shard)| self.proofs.is_in_doubt(engine, shard));
        if is_over {
            let names = &engine.node_state().names;
            names.lock().note_last_frame(link.ends.coordinator, heard);
            let mut links = self.links.lock();
            links.by_origin.remove(&link.ends.coordinator);
            shrink(&mut links.by_origin);
        }
        let ended = self.change(engine, &link, now, |link| {
            if is_over {
                return link.forget();
            }
            if link.is_silent(now) {
                return link.withdraw_all(now);
            }
            for &(name, _) in &doubtful {
                link.add_doubt(name, now);
            }
            vec![]
        });
        self.drop_withdrawn(ended);
    }

    /// Drops the waits of a coordinator that may only be cut off, and keeps their turns.
    fn drop_withdrawn(&self, withdrawn: Vec<KeptRequest>) {
        let mut waits = self.waits.lock();
        for wait in &withdrawn {
            waits.note_withdrawn(wait.holder);
        }
        drop(waits);
        drop(withdrawn);
    }

    /// Withdraws the waits of a coordinator whose connection has closed, unless it has a new one.
    #[cfg(feature = "network")]
    pub(in crate::node) fn disconnect(
        self: &Arc<Self>,
        engine: &Engine,
        origin: u64,
        stream: &AnswerStream,
    ) {
        let link = self.links.lock().by_origin.get(&origin).cloned();
        let Some(link) = link else { return };
        let _postponed = postpone();
        let now = engine.time.precise_now();
        self.drop_withdrawn(self.change(engine, &link, now, |link| link.close_stream(stream, now)));
    }

    /// The time of a coordinator's last frame, if it has a link.
    pub(in crate::node) fn heard_from(&self, origin: u64) -> Option<Timestamp> {
        let link = self.links.lock().by_origin.get(&origin).cloned()?;
        Some(link.note(|link| link.heard()))
    }

    /// Drops all links. The node was dropped.
    pub(super) fn close_links(&self) {
        let mut links = self.links.lock();
        links.is_closed = true;
        let mut all: Vec<_> = links.by_origin.drain().map(|(_, link)| link).collect();
        drop(links);
        // Origins are random, and a simulation has to replay.
        all.order_by_key(|link| link.ends.incarnation);
        for link in all {
            let parts: (_, Option<AnswerStream>) =
                link.note(|link| (link.forget(), link.take_stream()));
            drop(parts);
        }
    }

    /// Makes sure that what is known of old waits is dropped.
    #[inline]
    pub(super) fn sweep_later(self: &Arc<Self>, engine: &Engine) {
        if !self.has_sweep.load(Ordering::SeqCst) && !self.has_sweep.swap(true, Ordering::SeqCst) {
            let server = Arc::clone(self);
            let due = engine.time.now().saturating_add(SWEEP_PAUSE);
            super::set_alarm(engine, due, move |engine| server.sweep(engine));
        }
    }

    fn sweep(self: &Arc<Self>, engine: &Engine) {
        let oldest = engine.time.now().saturating_sub(TURN_MEMORY);
        self.has_sweep.store(false, Ordering::SeqCst);
        if self.keep_waits_since(engine, oldest) || self.limit.count() > 0 {
            self.sweep_later(engine);
        }
        // After that check: if it has found no request, the next one sets an alarm.
        engine.telemetry().pending_requests(|| self.limit.count());
    }
}
