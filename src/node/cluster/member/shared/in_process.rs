//! Carries calls between the members on one [`Memory`], on the caller's thread.
//!
//! A call goes to the owner of its shard in the latest routes that any member has read. So it needs
//! no store, like a call over the network, and a member that has left still finds the others.
//!
//! No step has to succeed, since the node retries a call until it is answered. No node is called
//! under the lock of the list.

use std::sync::Arc;

use parking_lot::RwLock;

use super::SharedMember;
use crate::node::cluster::{Memory, SessionId};
use crate::node::{Forwarded, Span};
use crate::types::SlabMap;

/// The members that have a session.
#[derive(Default)]
pub(super) struct InProcessMembers(RwLock<SlabMap<SessionId, Arc<SharedMember>>>);

impl InProcessMembers {
    pub(super) fn of(memory: &Memory) -> &Self {
        let members = memory.members().get_or_init(|| Box::new(Self::default()));
        members.downcast_ref().expect("only this function sets it")
    }

    pub(super) fn owner_of(&self, span: &Span) -> Option<Arc<SharedMember>> {
        let members = self.0.read();
        let routes = members.values().map(|member| member.routes.load_full());
        let latest = routes.max_by_key(|routes| routes.version())?;
        members.get(&latest.map().shards.find(span)?.owner).cloned()
    }
}

/// Keeps a member among the [`InProcessMembers`] of its store, if that has any, until it is
/// dropped.
pub(crate) struct InProcessListing {
    memory: Option<Memory>,
    session: SessionId,
}

impl InProcessListing {
    pub(crate) fn new(member: &Arc<SharedMember>, session: SessionId) -> Self {
        let memory = member.memory.clone();
        if let Some(memory) = &memory {
            let members = InProcessMembers::of(memory);
            members.0.write().insert(session, Arc::clone(member));
        }
        Self { memory, session }
    }
}

impl Drop for InProcessListing {
    fn drop(&mut self) {
        if let Some(memory) = &self.memory {
            InProcessMembers::of(memory).0.write().remove(&self.session);
        }
    }
}

/// Brings a call to a member, and its answer back. Each is lost if one of the two is cut off then.
pub(super) fn deliver(call: Forwarded, from: &SharedMember, to: &SharedMember) {
    let is_own = std::ptr::eq(from, to);
    let ends = [from, to].map(|member| member.memory.clone());
    let are_connected = move || is_own || !ends.iter().flatten().any(Memory::is_cut_off);
    if !are_connected() {
        return;
    }
    let bytes = call.bytes().to_vec();
    // All members have one fingerprint, so no node refuses a message.
    _ = to.node.receive_with(&bytes, move |answer| {
        if are_connected() {
            _ = call.answer(&answer);
        }
    });
}
