//! Snapshots of keys, with their holders and waiters.

use super::{Scan, Scanned};
use crate::engine::lease_times;
use crate::queue::KeyQueue;
use crate::snapshot::{HolderSnapshot, KeySnapshot, WaiterSnapshot};
use crate::table::{CellContents, Layout};
use crate::types::{Attributes, FencingToken, Key, SharedSort, SlabMap, Timestamp};

impl<L: Layout> Scan<'_, L> {
    /// Snapshots of all keys that are held, waited for or under a lock-delay, in their order.
    pub(crate) fn snapshot(self) -> Vec<KeySnapshot> {
        let mut keys: SlabMap<Key, KeySnapshot> = SlabMap::new();
        self.all(&mut |part, now| {
            let found = match part {
                Scanned::Lease(lease) => self.plain_snapshot(lease, now),
                Scanned::Queue(key, queue) => self.queue_snapshot(key, queue, now),
            };
            match keys.get_mut(&found.key) {
                None => _ = keys.insert(found.key, found),
                Some(key) => {
                    key.holders.extend(found.holders);
                    key.waiters.extend(found.waiters);
                    key.delayed = key.delayed.max(found.delayed);
                    key.limit = key.limit.or(found.limit);
                }
            }
        });
        self.engine.spaces().snapshot(&mut keys);
        let mut keys: Vec<KeySnapshot> = keys.into_values().collect();
        keys.retain(|key| !key.is_empty());
        for key in &mut keys {
            key.holders.order_by_key(|holder| holder.token);
        }
        keys
    }

    fn queue_snapshot(self, key: Key, queue: &KeyQueue, now: Timestamp) -> KeySnapshot {
        let tick = self.engine.time.tick_of(now);
        let (over, lock_delay_end) = lease_times::over_and_delayed(&self.engine.time, queue, tick);
        let mut holders = vec![];
        for holder in queue.holders.iter() {
            if over.contains_key(&holder.token) {
                continue;
            }
            holders.push(HolderSnapshot {
                owner: holder.owner,
                token: FencingToken::granted(holder.token),
                mode: holder.mode_at(tick),
                entries: holder.count(tick),
                age: holder
                    .granted
                    .map(|granted| now.saturating_duration_since(granted)),
                remaining: lease_times::remaining(&self.engine.time, holder, now).to_duration(),
                in_session: holder.session.is_some() && !holder.is_in_automatic_part(),
                permits: holder.attributes.permits_in(holder.mode_at(tick)),
                value: holder.attributes.value.clone(),
            });
        }
        let mut waiters = vec![];
        for waiter in queue.waiters() {
            waiters.push(WaiterSnapshot {
                owner: waiter.request.plain.owner,
                mode: waiter.request.mode,
                age: now.saturating_duration_since(waiter.since),
                upgrades: waiter.request.upgrade.is_some(),
                permits: waiter.request.attributes().permits_in(waiter.request.mode),
            });
        }
        KeySnapshot {
            key,
            name: self.engine.table.shown_name(key),
            range: None,
            holders,
            waiters,
            delayed: lock_delay_end.map(|until| self.engine.time.until(until, now)),
            limit: queue.holders.set_limit,
        }
    }

    /// A snapshot of one lease in the table. The key may have others.
    fn plain_snapshot(self, lease: &CellContents, now: Timestamp) -> KeySnapshot {
        let CellContents {
            key,
            token,
            owner,
            deadline,
            mode,
        } = *lease;
        let granted = self.engine.table.granted_at(key, token);
        let age = granted.map(|granted| now.saturating_duration_since(granted));
        KeySnapshot {
            key,
            name: self.engine.table.shown_name(key),
            range: None,
            holders: vec![HolderSnapshot {
                owner,
                token: FencingToken::granted(token),
                mode: mode.get(),
                entries: 1,
                age,
                remaining: self.engine.time.until(deadline, now),
                in_session: false,
                permits: Attributes::default().permits_in(mode.get()),
                value: None,
            }],
            waiters: vec![],
            delayed: None,
            limit: None,
        }
    }
}
