//! The nodes that have written `tests/data/8bd0bbba`. Those files are seeds of the targets
//! `export`, `forwarded` and `journal`. Only such a node gives their names the same keys and slots.

use std::ops::Range;
use std::sync::LazyLock;

use tenure::node::{Node, NodeBuilder, Routing};
use tenure::{KeyHash, LockManager, ManualClock};

/// Where an export and a delta have this field.
pub(crate) const FINGERPRINT: Range<usize> = 12..28;
const SLOTS: u32 = 1024;

#[derive(Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) name: &'static str,
    pub(crate) routing: Routing,
    pub(crate) hash: KeyHash,
}

impl Setup {
    /// The nodes of the release, if the bytes have their fingerprint.
    pub(crate) fn released(bytes: &[u8]) -> Option<Self> {
        static SETUPS: LazyLock<[(u128, Setup); 4]> = LazyLock::new(|| {
            let setups = [
                (Routing::Hashed { slots: SLOTS }, KeyHash::default()),
                (Routing::Hashed { slots: SLOTS }, KeyHash::Xxh3),
                (Routing::Caller { slots: SLOTS }, KeyHash::default()),
                (Routing::Ranges, KeyHash::default()),
            ];
            setups.map(|(routing, hash)| {
                let name = "bank";
                let setup = Setup {
                    name,
                    routing,
                    hash,
                };
                let node = setup.builder(&ManualClock::new()).build();
                (
                    node.expect("these options are in order").fingerprint(),
                    setup,
                )
            })
        });
        let fingerprint = u128::from_le_bytes(bytes.get(FINGERPRINT)?.try_into().ok()?);
        let found = SETUPS.iter().find(|(known, _)| *known == fingerprint);
        found.map(|(_, setup)| *setup)
    }

    pub(crate) fn builder(self, clock: &ManualClock) -> NodeBuilder {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        Node::builder(self.name, self.routing).locks(locks.key_hash(self.hash))
    }
}
