//! The values that every layer uses.

#[cfg(feature = "leases")]
mod attributes;
mod date;
mod holder_id;
mod interval;
mod key;
mod loss;
mod mode;
mod numbers;
mod owner;
mod shared_sort;
#[cfg(feature = "leases")]
mod slab_map;
mod timestamp;
mod token;
#[cfg(feature = "leases")]
mod value;
mod victim;

#[cfg(feature = "leases")]
pub(crate) use self::attributes::{Amendment, Attributes};
pub(crate) use self::date::token_of_now;
pub use self::holder_id::{HolderId, ParseHolderIdError};
pub(crate) use self::interval::{Interval, Point};
pub(crate) use self::key::{BucketHasher, MAX_SLOTS, sort_by_key};
pub use self::key::{HashSeed, Key, KeyHash, RowKey, ToKey};
pub use self::loss::Loss;
pub use self::mode::Mode;
pub(crate) use self::mode::{KINDS, MAX_PERMITS, ModeBits, are_compatible};
pub(crate) use self::numbers::{Epoch, Nanos, Tick, Token};
pub use self::owner::OwnerId;
pub(crate) use self::shared_sort::SharedSort;
#[cfg(feature = "leases")]
pub(crate) use self::slab_map::SlabMap;
pub use self::timestamp::Timestamp;
pub use self::token::{FencingToken, TokenError};
#[cfg(feature = "leases")]
pub use self::value::Value;
#[cfg(feature = "leases")]
pub(crate) use self::value::write_as_text;
pub use self::victim::{Prevention, Victim};
