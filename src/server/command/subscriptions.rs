//! The subscriptions of one connection.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::server::clients::Profile;
use crate::server::keyspace::{ChannelDelivery, ChannelKind, SharedKeyspaces};
use crate::server::resp::Replies;

/// The memory of a subscription beside the two copies of its name.
const OVERHEAD: usize = 400;

/// The subscriptions end when this is dropped.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    shards: Arc<SharedKeyspaces>,
    profile: Arc<Profile>,
    names: [BTreeSet<Vec<u8>>; 3],
}

impl Subscriptions {
    pub(super) fn new(shards: &Arc<SharedKeyspaces>, profile: &Arc<Profile>) -> Self {
        Self {
            shards: Arc::clone(shards),
            profile: Arc::clone(profile),
            names: Default::default(),
        }
    }

    /// Subscriptions count against the memory limit.
    pub(super) fn memory(name: &[u8]) -> u64 {
        (2 * name.len() + OVERHEAD) as u64
    }

    pub(super) fn counts(&self) -> [usize; 3] {
        self.names.each_ref().map(BTreeSet::len)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.counts() == [0; 3]
    }

    pub(super) fn names(&self, space: ChannelKind) -> Vec<Vec<u8>> {
        self.names[space as usize].iter().cloned().collect()
    }

    pub(super) fn add(&mut self, space: ChannelKind, name: &[u8]) {
        if self.names[space as usize].insert(name.to_vec()) {
            self.shards
                .channels
                .subscribe(space, name, self.profile.id, &self.profile.inbox);
            self.shards.stats.memory.add(Self::memory(name));
        }
    }

    pub(super) fn remove(&mut self, space: ChannelKind, name: &[u8]) {
        if self.names[space as usize].remove(name) {
            self.shards
                .channels
                .unsubscribe(space, name, self.profile.id);
            self.shards.stats.memory.subtract(Self::memory(name));
        }
    }

    /// Writes a message, unless its subscription has ended meanwhile: the client would take it for
    /// a reply.
    pub(crate) fn write(&self, delivery: &ChannelDelivery, replies: &mut Replies) {
        let (space, name) = delivery.subscription();
        if !self.names[space as usize].contains(name) {
            return;
        }
        replies.push(3 + usize::from(space == ChannelKind::Patterns));
        replies.text(["message", "pmessage", "smessage"][space as usize]);
        if space == ChannelKind::Patterns {
            replies.bulk(name);
        }
        replies.bulk(&delivery.message.channel);
        replies.bulk(&delivery.message.text);
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        for space in [
            ChannelKind::Channels,
            ChannelKind::Patterns,
            ChannelKind::ShardChannels,
        ] {
            for name in self.names(space) {
                self.remove(space, &name);
            }
        }
    }
}
