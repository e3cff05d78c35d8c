//! Modes of leases, and which of them a key may have at the same time.

/// Which other leases a key may have at the same time.
///
/// Most users need [`Exclusive`](Self::Exclusive) and [`Shared`](Self::Shared). The three
/// *intention* modes, which databases call IS, IX and SIX, are for locks at several levels, such as
/// a table and its rows. Before an owner leases a row, it leases the table in an intention mode. So
/// an owner that leases the whole table conflicts with the owners of its rows there, and need not
/// check each row. With S for `Shared` and X for `Exclusive`:
///
/// | may be held beside | IS | IX | S | SIX | X |
/// |---|:---:|:---:|:---:|:---:|:---:|
/// | `IntentionShared` (IS) | yes | yes | yes | yes | |
/// | `IntentionExclusive` (IX) | yes | yes | | | |
/// | `Shared` (S) | yes | | yes | | |
/// | `SharedIntentionExclusive` (SIX) | yes | | | | |
/// | `Exclusive` (X) | | | | | |
///
/// A [`Permit`](Self::Permit) may be held beside other permits only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(
    feature = "serde",
    derive(serde::Serialize, serde::Deserialize),
    serde(rename_all = "snake_case")
)]
#[non_exhaustive]
pub enum Mode {
    /// No other lease.
    #[default]
    Exclusive,
    /// Other shared leases.
    Shared,
    /// Other permits, up to `of` in all. One lease may hold [several](crate::Acquire::permits).
    Permit {
        /// The number of permits of the key. If its holders differ, the lowest one counts.
        of: u32,
    },
    /// Every lease that is not exclusive. For an owner that will lease parts of this key in shared
    /// mode.
    IntentionShared,
    /// Leases in the modes `IntentionShared` and `IntentionExclusive`. For an owner that will lease
    /// parts of this key exclusively.
    IntentionExclusive,
    /// Leases in the mode `IntentionShared`. For an owner that reads all of this key, and will
    /// lease parts of it exclusively.
    SharedIntentionExclusive,
    // New variants go at the end: logs and checkpoints store modes by their position in this enum.
}

/// The greatest number of permits.
pub(crate) const MAX_PERMITS: u32 = (1 << 30) - 1;

/// The number of kinds of modes.
pub(crate) const KINDS: usize = 6;

const EXCLUSIVE: u64 = 0;
const SHARED: u64 = 1;
const PERMIT: u64 = 2;
const INTENTION_SHARED: u64 = 3;
const INTENTION_EXCLUSIVE: u64 = 4;
const SHARED_INTENTION_EXCLUSIVE: u64 = 5;

/// For each kind, the kinds in which others may hold the key, as bits.
const COMPATIBLE: u64 = row(SHARED, &[SHARED, INTENTION_SHARED])
    | row(PERMIT, &[PERMIT])
    | row(
        INTENTION_SHARED,
        &[
            SHARED,
            INTENTION_SHARED,
            INTENTION_EXCLUSIVE,
            SHARED_INTENTION_EXCLUSIVE,
        ],
    )
    | row(
        INTENTION_EXCLUSIVE,
        &[INTENTION_SHARED, INTENTION_EXCLUSIVE],
    )
    | row(SHARED_INTENTION_EXCLUSIVE, &[INTENTION_SHARED]);

/// The bits of one kind.
const fn row(kind: u64, others: &[u64]) -> u64 {
    let mut bits = 0;
    let mut at = 0;
    while at < others.len() {
        bits |= 1 << (kind * 8 + others[at]);
        at += 1;
    }
    bits
}

/// Whether different owners may hold a key in these kinds at the same time. The number of permits
/// is ignored.
#[inline]
pub(crate) const fn are_compatible(kind: u64, other: u64) -> bool {
    COMPATIBLE >> (kind * 8 + other) & 1 == 1
}

impl Mode {
    /// Its number, without the number of permits: below [`KINDS`].
    #[inline]
    pub(crate) const fn kind(self) -> u64 {
        match self {
            Self::Exclusive => EXCLUSIVE,
            Self::Shared => SHARED,
            Self::Permit { .. } => PERMIT,
            Self::IntentionShared => INTENTION_SHARED,
            Self::IntentionExclusive => INTENTION_EXCLUSIVE,
            Self::SharedIntentionExclusive => SHARED_INTENTION_EXCLUSIVE,
        }
    }

    /// The mode of that kind, with `of` permits if it is a permit.
    #[inline]
    pub(crate) const fn of_kind(kind: u64, of: u32) -> Self {
        match kind {
            SHARED => Self::Shared,
            PERMIT => Self::Permit { of },
            INTENTION_SHARED => Self::IntentionShared,
            INTENTION_EXCLUSIVE => Self::IntentionExclusive,
            SHARED_INTENTION_EXCLUSIVE => Self::SharedIntentionExclusive,
            _ => Self::Exclusive,
        }
    }

    /// False for a number of permits that no key can have.
    #[inline]
    pub(crate) fn is_valid(self) -> bool {
        !matches!(self, Self::Permit { of } if of == 0 || of > MAX_PERMITS)
    }

    /// Whether a request in this mode may ask for so many permits.
    #[inline]
    pub(crate) fn allows(self, count: u32) -> bool {
        !matches!(self, Self::Permit { of } if count == 0 || count > of || of > MAX_PERMITS)
    }

    /// The number of permits, if it is a permit.
    #[inline]
    pub(crate) const fn permit_limit(self) -> Option<u32> {
        match self {
            Self::Permit { of } => Some(of),
            _ => None,
        }
    }

    /// Whether it is one of the two modes that exclude no other intention.
    #[inline]
    pub(crate) const fn is_intention(self) -> bool {
        matches!(self, Self::IntentionShared | Self::IntentionExclusive)
    }

    /// In 32 bits, for a guard. All but those of permits fit into the lowest five.
    pub(crate) fn code(self) -> u64 {
        match self {
            Self::Permit { of } => PERMIT | u64::from(of) << 2,
            Self::Exclusive | Self::Shared => self.kind(),
            _ => 3 | self.kind() << 2,
        }
    }

    pub(crate) fn from_code(code: u64) -> Self {
        let rest = code >> 2;
        match code & 3 {
            // A handle may have more above it.
            3 => Self::of_kind(rest & 7, 0),
            kind => Self::of_kind(kind, rest as u32),
        }
    }

    /// Whether different owners may hold a key in these modes at the same time, as long as there
    /// are permits.
    #[inline]
    pub(crate) const fn is_compatible(self, other: Self) -> bool {
        are_compatible(self.kind(), other.kind())
    }

    /// The kinds in which no other owner may hold the key, as bits.
    pub(crate) const fn excluded_kinds(self) -> u64 {
        !(COMPATIBLE >> (self.kind() * 8)) & ((1 << KINDS) - 1)
    }

    /// Whether a lease in this mode allows its holder all that one in the other mode does.
    pub(crate) fn covers(self, other: Self) -> bool {
        match (self, other) {
            (Self::Exclusive, _)
            | (Self::SharedIntentionExclusive, Self::Shared | Self::IntentionExclusive)
            | (
                Self::Shared | Self::IntentionExclusive | Self::SharedIntentionExclusive,
                Self::IntentionShared,
            ) => true,
            _ => self == other,
        }
    }

    /// The weakest mode that covers both.
    #[must_use]
    pub(crate) fn join(self, other: Self) -> Self {
        match (self, other) {
            _ if self.covers(other) => self,
            _ if other.covers(self) => other,
            (Self::Shared, Self::IntentionExclusive) | (Self::IntentionExclusive, Self::Shared) => {
                Self::SharedIntentionExclusive
            }
            _ => Self::Exclusive,
        }
    }
}

/// A mode in one word, which is written faster than it is read: `[number of permits | kind : 3]`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ModeBits(u64);

impl ModeBits {
    #[inline]
    pub(crate) const fn new(kind: u64, of: u64) -> Self {
        Self(of << 3 | kind)
    }

    #[inline]
    pub(crate) fn get(self) -> Mode {
        Mode::of_kind(self.kind(), (self.0 >> 3) as u32)
    }

    #[inline]
    pub(crate) fn kind(self) -> u64 {
        self.0 & 7
    }
}

impl From<Mode> for ModeBits {
    #[inline]
    fn from(mode: Mode) -> Self {
        let of = match mode {
            Mode::Permit { of } => of,
            _ => 0,
        };
        Self::new(mode.kind(), u64::from(of))
    }
}

impl std::fmt::Debug for ModeBits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.get().fmt(f)
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
