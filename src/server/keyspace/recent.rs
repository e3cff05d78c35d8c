//! The latest messages of scripts, for subscribers that move to this node of a group.
//!
//! A lock library releases by a script, which publishes a message for the waiters. A waiter whose
//! node goes away subscribes again at another one, but does not look at its lock again. If it has
//! missed the message, it sleeps for a TTL, or for ever on a semaphore. So for a while after such
//! an event, a new subscriber first gets the messages that scripts have published since. A waiter
//! takes a needless one for a reason to try again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::server::table::ChannelMessage;

/// The time that clients have to subscribe again.
const WINDOW: Duration = Duration::from_secs(30);
/// A node may have taken messages of this age with it.
const UNSENT: Duration = Duration::from_secs(1);
/// The bytes of a generation. Equal messages count once.
const GENERATION: usize = 2 << 20;

#[derive(Debug, Default)]
pub(super) struct RecentMessages {
    /// Two generations of messages, each with the time at which it was last published.
    young: BTreeMap<ChannelMessage, Instant>,
    old: BTreeMap<ChannelMessage, Instant>,
    young_size: usize,
    gap: Option<Gap>,
}

#[derive(Clone, Copy, Debug)]
struct Gap {
    /// Subscribers may have missed the messages from this time on.
    since: Instant,
    /// They have come back by this time.
    until: Instant,
}

impl RecentMessages {
    pub(super) fn add(&mut self, message: ChannelMessage, now: Instant) {
        if self.young_size > GENERATION {
            self.old = std::mem::take(&mut self.young);
            self.young_size = 0;
        }
        let size = message.size();
        if self.young.insert(message, now).is_none() {
            self.young_size += size;
        }
    }

    /// Records that subscribers may have got no messages for the time `silence`.
    pub(super) fn open_gap(&mut self, silence: Duration, now: Instant) {
        let since = now.checked_sub(silence + UNSENT).unwrap_or(now);
        let open = self.gap.filter(|gap| now < gap.until);
        self.gap = Some(Gap {
            since: open.map_or(since, |gap| gap.since.min(since)),
            until: now + WINDOW,
        });
    }

    /// The messages that a new subscriber of the channel may have missed, the oldest first.
    pub(super) fn missed(
        &self,
        is_sharded: bool,
        channel: &[u8],
        now: Instant,
    ) -> Vec<&ChannelMessage> {
        let Some(gap) = self.gap.filter(|gap| now < gap.until) else {
            return vec![];
        };
        let first = ChannelMessage {
            is_sharded,
            channel: channel.to_vec(),
            ..ChannelMessage::default()
        };
        let mut missed = vec![];
        for generation in [&self.old, &self.young] {
            let of_channel = generation.range(&first..).take_while(|(message, _)| {
                message.is_sharded == is_sharded && message.channel == channel
            });
            missed
                .extend(of_channel.filter(|(_, at)| **at >= gap.since && now - **at < 2 * WINDOW));
        }
        missed.sort_by_key(|(_, at)| **at);
        missed.into_iter().map(|(message, _)| message).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(channel: &str, text: &str) -> ChannelMessage {
        ChannelMessage {
            channel: channel.into(),
            text: text.into(),
            ..ChannelMessage::default()
        }
    }

    #[test]
    fn only_the_messages_of_a_gap_are_repeated_and_only_for_a_while() {
        let origin = Instant::now();
        let at = |seconds| origin + Duration::from_secs(seconds);
        let mut recent = RecentMessages::default();
        recent.add(message("a", "before"), at(0));
        for (second, text) in [(8, "0"), (9, "1"), (10, "0")] {
            recent.add(message("a", text), at(second));
            recent.add(message("ab", text), at(second));
        }
        assert!(recent.missed(false, b"a", at(10)).is_empty());
        recent.open_gap(Duration::from_secs(2), at(10));
        assert_eq!(
            recent.missed(false, b"a", at(39)),
            [&message("a", "1"), &message("a", "0")]
        );
        assert!(recent.missed(true, b"a", at(39)).is_empty());
        assert!(recent.missed(false, b"a", at(40)).is_empty());
    }

    #[test]
    fn old_messages_make_room_for_new_ones() {
        let mut recent = RecentMessages::default();
        for number in 0..1000 {
            recent.add(
                message(&number.to_string(), &"x".repeat(60_000)),
                Instant::now(),
            );
        }
        assert!(recent.old.len() + recent.young.len() < 80);
    }
}
