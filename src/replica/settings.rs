//! Checks that all replicas of a log have the same settings.
//!
//! Other commands can't show a difference: they have keys, and a key does not say which hash made
//! it.

use super::{Command, Replica, ReplicaError};
use crate::types::KeyHash;

impl Replica {
    /// Logs store it, so it must not change between versions.
    pub(super) fn fingerprint(&self) -> u64 {
        let seed = self.engine().seed;
        let label: &[u8] = match seed.key_hash() {
            KeyHash::SipHash => b"tenure: replica",
            KeyHash::Xxh3 => b"tenure: XXH3",
        };
        // No key is hashed from so short a message.
        seed.derive(label).get() as u64
    }

    /// The error stays, because a caller may skip an index and go on.
    pub(super) fn check_settings(&mut self, command: &Command) -> Result<(), ReplicaError> {
        if let Command::CheckSettings {
            keys,
            tick,
            max_leases,
        } = *command
        {
            if keys != self.fingerprint() {
                self.mismatch = Some("seed or key hash");
            } else if tick != self.locks.tick() {
                self.mismatch = Some("`tick`");
            } else if max_leases != self.max_leases as u64 {
                self.mismatch = Some("`max_leases`");
            }
        }
        match self.mismatch {
            Some(setting) => Err(ReplicaError::Mismatch { setting }),
            None => Ok(()),
        }
    }
}
