//! The search for a cycle as release 0.3.0 has it, by edge chasing. A wait uses it only once it has
//! met a node or a coordinator of that release. It is slow, and may find a cycle that has ended.
//!
//! A holder that waits sends *probes*. A probe tells the nodes of its locks on which waits it
//! depends, its own among them. It asks the node of its wait what the blockers there have said, and
//! the next probe passes that on. A holder that gets its own wait back is in a cycle.
//!
//! A holder passes on only waits that are greater than its own. So only the greatest of a cycle
//! comes back, and there is one victim: the youngest, or the one with the fewest restarts.

use std::time::Duration;

use super::holder::Holder;
use crate::error::{AcquireError, Cycle};
use crate::node::wire::{Found, Item, MOST_WAITS, Op, WaitId};
use crate::types::Token;

const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// A node that is silent must not delay the next probe until the others have dropped this one.
const LONGEST_PROBE: Duration = Duration::from_secs(2);

impl Holder {
    /// Resolves if the wait for that item has to give way.
    pub(super) async fn send_probes(&self, awaited: &Item) -> AcquireError {
        let age = {
            let state = self.state.lock();
            state.age.unwrap_or(u64::MAX - state.restarts)
        };
        let own = WaitId {
            age,
            id: awaited.id,
            step: awaited.step,
        };
        let coordinator = &self.coordinator;
        let mut waits = vec![own];
        let mut pause = FIRST_PAUSE;
        while coordinator
            .sleep_until(coordinator.now().saturating_add(pause))
            .await
        {
            debug_assert!(
                waits[0] == own && waits.len() <= MOST_WAITS,
                "a probe begins with its own wait, and fits into a message"
            );
            let items = self.probed(awaited);
            let probe = coordinator.call(
                Op::Probe(waits.clone()),
                None,
                &items,
                coordinator.call_timeout().min(LONGEST_PROBE),
            );
            pause = (pause * 5 / 4).min(LONGEST_PAUSE);
            let Some(Ok(Found::Waits(ahead))) = probe.await.pop().map(|outcome| outcome.result)
            else {
                continue;
            };
            if ahead.contains(&own) {
                let waits = vec![(self.owner, awaited.target.key)];
                return AcquireError::Deadlock {
                    cycle: Box::new(Cycle { waits }),
                };
            }
            waits.truncate(1);
            for wait in ahead {
                if wait > own && waits.len() < MOST_WAITS {
                    waits.push(wait);
                }
            }
        }
        AcquireError::Closed
    }

    /// An item for each span with a lock, and last the one that is awaited.
    fn probed(&self, awaited: &Item) -> Vec<Item> {
        let mut items = self.state.lock().locks.items();
        items.sort_by(|one, other| one.target.place.start().cmp(other.target.place.start()));
        items.dedup_by(|one, other| one.target.place == other.target.place);
        items.push(Item {
            token: Token::NONE,
            ..awaited.clone()
        });
        items
    }
}
