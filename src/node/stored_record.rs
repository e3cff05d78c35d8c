//! The typed part of a holder's record. Books, deltas and exports have it in one form.
//!
//! A record is that of a transaction, a set, a lease, a call or a session. Sessions have their
//! state in the engine, so only the stored forms have a variant for them.
//!
//! # Bytes
//!
//! A record's *tag* is a byte: 0 a transaction; 1 a session without an id; 2 one with an id; 3 a
//! set; 4 a call; 5 a lease; 6 a call and its receipt; 7 a lease and its facts. A field with a flag
//! is left out unless that flag is set. A reader refuses the flags that it does not know.
//!
//! - receipt: token `u64` or 0, owner `u64`, mode, time. If 128 is added to its mode, attributes
//!   follow
//! - facts: flags `u8`; the last change `u64`; the lock that it has entered, and its hold `u64`
//! - details: flags `u8`; name; time of the grant `u64`; client
//! - client: its origin in eight bytes, option of its label
//!
//! The name and the label are strings that share no bytes.

use std::sync::Arc;

use super::bytes::{ByteReader, ByteWriter, flag};
use super::label::{ClientRun, label_of};
use crate::queue::LockName;
use crate::types::{Attributes, Mode, Nanos, OwnerId, Token};

// The tags of records.
pub(super) const TRANSACTION: u8 = 0;
pub(super) const LOCAL_SESSION: u8 = 1;
pub(super) const SESSION: u8 = 2;
const SET: u8 = 3;
const CALL: u8 = 4;
const LEASE: u8 = 5;
const CALL_WITH_RECEIPT: u8 = 6;
const LEASE_WITH_FACTS: u8 = 7;

// The flags of facts.
const HAS_CHANGE: u64 = 1;
const HAS_ENTRY: u64 = 2;
const DEFERS_RELEASE: u64 = 4;
const IS_RELEASED: u64 = 8;
const IS_UNCOUNTED: u64 = 16;

// The flags of details.
const HAS_NAME: u64 = 1;
const HAS_GRANT_TIME: u64 = 2;
const HAS_CLIENT: u64 = 4;

/// A flag in the mode of a receipt.
const HAS_ATTRIBUTES: u8 = 128;

/// What a holder is. Each item of a request says so.
///
/// A record that no request has told its kind is that of a transaction. So the greater one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HolderKind {
    #[default]
    Transaction,
    /// The leases of one `acquire_all`.
    Set,
    /// One call by key or token.
    Call,
    /// One hold of a lease.
    Lease,
}

/// The kind of a record, with what its shard has decided for a holder of that kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum RecordRole {
    #[default]
    Transaction,
    Set,
    /// It has a receipt once it has taken effect.
    Call(Option<Box<CallReceipt>>),
    /// Most leases are only granted, renewed and released, and have no facts.
    Lease(Option<Box<Facts>>),
}

/// The result of a call that must take effect once. Its retries get this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CallReceipt {
    /// The lease that it has changed. `NONE` if the key had nothing to revoke or lift.
    pub(crate) token: Token,
    pub(crate) owner: OwnerId,
    pub(crate) mode: Mode,
    /// The time that was left of a revoked lease, or of a lifted lock-delay.
    pub(crate) left: Nanos,
    /// Those of a revoked lease.
    pub(crate) attributes: Attributes,
}

/// What has happened to the hold of a guard. None of it is ever taken back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Facts {
    /// The order of the last change of its mode that has taken effect, or was given up.
    pub(crate) last_change: Option<u64>,
    /// Set if it is a further hold. Then its record has no lock.
    pub(crate) entry: Option<FurtherHold>,
    /// A release by token waits for this guard (`holder_records/reentries.rs`).
    pub(crate) defers_release: bool,
    /// The guard has left its hold while that was in force.
    pub(crate) is_released: bool,
    /// The lease has an unknown number of further holds (`migrate/records.rs`).
    pub(crate) is_uncounted: bool,
}

/// A further hold in a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FurtherHold {
    /// With the token that the lease had then.
    pub(crate) lease: LockName,
    pub(crate) hold: u64,
}

/// What a record may have of a lock besides its key, token and steps. No grant depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LockDetails {
    /// The name of its key, for operators.
    pub(crate) name: Option<Arc<[u8]>>,
    /// The time of day of its grant, since the Unix epoch. So no move has to convert it.
    pub(crate) granted_at: Option<Nanos>,
    /// The coordinator that has asked for it.
    pub(crate) client: Option<Arc<ClientRun>>,
}

impl LockDetails {
    /// `None` if it says nothing.
    pub(crate) fn boxed(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }
}

impl HolderKind {
    /// The index of each is its code.
    const ALL: [Self; 4] = [Self::Transaction, Self::Set, Self::Call, Self::Lease];

    #[inline]
    pub(super) fn from_code(code: u64) -> Option<Self> {
        Self::ALL.get(usize::try_from(code).ok()?).copied()
    }
}

impl From<HolderKind> for RecordRole {
    #[inline]
    fn from(kind: HolderKind) -> Self {
        match kind {
            HolderKind::Transaction => Self::Transaction,
            HolderKind::Set => Self::Set,
            HolderKind::Call => Self::Call(None),
            HolderKind::Lease => Self::Lease(None),
        }
    }
}

impl RecordRole {
    #[inline]
    pub(crate) fn kind(&self) -> HolderKind {
        match self {
            Self::Transaction => HolderKind::Transaction,
            Self::Set => HolderKind::Set,
            Self::Call(_) => HolderKind::Call,
            Self::Lease(_) => HolderKind::Lease,
        }
    }

    /// Whether it has a receipt or facts.
    #[inline]
    pub(crate) fn has_decisions(&self) -> bool {
        matches!(self, Self::Call(Some(_)) | Self::Lease(Some(_)))
    }

    #[inline]
    pub(crate) fn facts(&self) -> Option<&Facts> {
        match self {
            Self::Lease(facts) => facts.as_deref(),
            _ => None,
        }
    }

    pub(crate) fn receipt(&self) -> Option<CallReceipt> {
        match self {
            Self::Call(receipt) => receipt.as_deref().cloned(),
            _ => None,
        }
    }

    /// Takes the kind that a request has told.
    #[inline]
    pub(crate) fn add_kind(&mut self, kind: HolderKind) {
        if kind > self.kind() {
            *self = kind.into();
        }
    }

    /// Only the guard of a hold has facts, so this makes it the role of a lease.
    pub(crate) fn add_facts(&mut self, new: &Facts) {
        self.add_kind(HolderKind::Lease);
        if let Self::Lease(facts) = self {
            let own = facts.get_or_insert_default();
            own.last_change = own.last_change.max(new.last_change);
            own.entry = new.entry.or(own.entry);
            own.defers_release |= new.defers_release;
            own.is_released |= new.is_released;
            own.is_uncounted |= new.is_uncounted;
        }
    }

    pub(crate) fn add_receipt(&mut self, receipt: CallReceipt) {
        self.add_kind(HolderKind::Call);
        if let Self::Call(own) = self {
            *own = Some(Box::new(receipt));
        }
    }

    /// Adds a later state of the same record, or that in a neighboring shard.
    #[inline]
    pub(crate) fn join(&mut self, other: &Self) {
        match other {
            Self::Call(Some(receipt)) => self.add_receipt(CallReceipt::clone(receipt)),
            Self::Lease(Some(facts)) => self.add_facts(facts),
            _ => self.add_kind(other.kind()),
        }
    }
}

impl Facts {
    /// Whether that change of the guard's mode, or a later one, has taken effect.
    pub(crate) fn has_passed(&self, order: u64) -> bool {
        self.last_change >= Some(order)
    }

    /// Whether the guard has changed or left its hold. Its token may be out of date then.
    pub(crate) fn has_changed(&self) -> bool {
        self.last_change.is_some()
    }
}

impl ByteWriter {
    #[inline]
    pub(super) fn kind(&mut self, kind: HolderKind) {
        self.put([kind as u8]);
    }

    /// `flags` are added to its tag.
    pub(super) fn role(&mut self, role: &RecordRole, flags: u8) {
        match role {
            RecordRole::Transaction => self.put([TRANSACTION | flags]),
            RecordRole::Set => self.put([SET | flags]),
            RecordRole::Call(None) => self.put([CALL | flags]),
            RecordRole::Lease(None) => self.put([LEASE | flags]),
            RecordRole::Call(Some(receipt)) => {
                self.put([CALL_WITH_RECEIPT | flags]);
                self.token(receipt.token);
                self.number(receipt.owner.0);
                let has_attributes = !receipt.attributes.is_default();
                self.mode(receipt.mode, u8::from(has_attributes) * HAS_ATTRIBUTES);
                self.nanos(receipt.left);
                if has_attributes {
                    self.attributes(&receipt.attributes);
                }
            }
            RecordRole::Lease(Some(facts)) => {
                self.put([LEASE_WITH_FACTS | flags]);
                self.facts(facts);
            }
        }
    }

    fn facts(&mut self, facts: &Facts) {
        let flags = flag(HAS_CHANGE, facts.last_change.is_some())
            | flag(HAS_ENTRY, facts.entry.is_some())
            | flag(DEFERS_RELEASE, facts.defers_release)
            | flag(IS_RELEASED, facts.is_released)
            | flag(IS_UNCOUNTED, facts.is_uncounted);
        self.put([flags as u8]);
        if let Some(order) = facts.last_change {
            self.number(order);
        }
        if let Some(entry) = facts.entry {
            self.lock(entry.lease);
            self.number(entry.hold);
        }
    }

    pub(super) fn client(&mut self, client: &ClientRun) {
        self.put(client.origin.to_le_bytes());
        let label = client.given_label.as_deref().map(str::as_bytes);
        self.option(label, Self::whole_string);
    }

    pub(super) fn details(&mut self, details: &LockDetails) {
        let flags = flag(HAS_NAME, details.name.is_some())
            | flag(HAS_GRANT_TIME, details.granted_at.is_some())
            | flag(HAS_CLIENT, details.client.is_some());
        self.put([flags as u8]);
        if let Some(name) = &details.name {
            self.whole_string(name);
        }
        if let Some(time) = details.granted_at {
            self.nanos(time);
        }
        if let Some(client) = &details.client {
            self.client(client);
        }
    }
}

impl ByteReader<'_> {
    #[inline]
    pub(super) fn kind(&mut self) -> Option<HolderKind> {
        let [code] = self.take()?;
        HolderKind::from_code(code.into())
    }

    /// The rest of a role whose tag was read.
    pub(super) fn role(&mut self, tag: u8) -> Option<RecordRole> {
        Some(match tag {
            TRANSACTION => RecordRole::Transaction,
            SET => RecordRole::Set,
            CALL => RecordRole::Call(None),
            LEASE => RecordRole::Lease(None),
            CALL_WITH_RECEIPT => RecordRole::Call(Some(Box::new(self.receipt()?))),
            LEASE_WITH_FACTS => RecordRole::Lease(Some(Box::new(self.facts()?))),
            _ => return None,
        })
    }

    fn receipt(&mut self) -> Option<CallReceipt> {
        let token = Token(self.number()?);
        let owner = OwnerId(self.number()?);
        let [index] = self.take()?;
        Some(CallReceipt {
            token,
            owner,
            mode: (self.mode_at(index % HAS_ATTRIBUTES)).filter(|mode| mode.is_valid())?,
            left: self.nanos()?,
            attributes: match index & HAS_ATTRIBUTES {
                0 => Attributes::default(),
                _ => self.attributes()?,
            },
        })
    }

    fn facts(&mut self) -> Option<Facts> {
        let flags = self.flags_up_to(IS_UNCOUNTED)?;
        Some(Facts {
            last_change: self.if_flagged(flags & HAS_CHANGE, Self::number)?,
            entry: self.if_flagged(flags & HAS_ENTRY, |reader| {
                Some(FurtherHold {
                    lease: reader.lock()?,
                    hold: reader.number()?,
                })
            })?,
            defers_release: flags & DEFERS_RELEASE != 0,
            is_released: flags & IS_RELEASED != 0,
            is_uncounted: flags & IS_UNCOUNTED != 0,
        })
    }

    /// Most locks have the client of the one before. They share that `last` one.
    pub(super) fn client(&mut self, last: &mut Option<Arc<ClientRun>>) -> Option<Arc<ClientRun>> {
        let origin = self.hash()?;
        let label = self.option(|reader| label_of(reader.whole_string()?))?;
        last.take_if(|last| last.origin != origin || last.given_label.as_deref() != label);
        let client = last.get_or_insert_with(|| Arc::new(ClientRun::new(origin, label)));
        Some(Arc::clone(client))
    }

    pub(super) fn details(
        &mut self,
        last: &mut Option<Arc<ClientRun>>,
    ) -> Option<Box<LockDetails>> {
        let flags = self.flags_up_to(HAS_CLIENT)?;
        let bytes = |reader: &mut Self| reader.whole_string().map(Arc::from);
        Some(Box::new(LockDetails {
            name: self.if_flagged(flags & HAS_NAME, bytes)?,
            granted_at: self.if_flagged(flags & HAS_GRANT_TIME, Self::nanos)?,
            client: self.if_flagged(flags & HAS_CLIENT, |reader| reader.client(last))?,
        }))
    }
}
