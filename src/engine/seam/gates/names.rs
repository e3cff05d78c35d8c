//! The name of a key on its way from the caller to the table, which keeps it for routing or for
//! introspection (`table/names`).

use crate::engine::seam::{LONGEST_TOLD, ShardHandler};
use crate::routing::NotServed;
use crate::table::{Given, Layout, Pin};
use crate::types::{Key, ToKey};

impl<L: Layout> ShardHandler<'_, L> {
    /// Whether the coordinator tells the name of that key to its node, for operators.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn tells_name_of(self, key: Key) -> bool {
        self.table.tells_name_of(key)
    }

    /// Whether the table keeps the names of any keys, or the coordinator may tell them.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn wants_names(self) -> bool {
        self.table.wants_names()
    }

    /// Whether it keeps the name of that key.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn wants_name_of(self, key: Key) -> bool {
        self.table.labels_all() || self.table.needs_name(key)
    }

    /// Whether the table may want the bytes of that name. For an integer the check is free.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn may_pin(self, named: &impl ToKey) -> bool {
        (named.key_bytes().is_some() || named.is_key_identity()) && self.wants_names()
    }

    /// Runs `f` on the name that the table or the coordinator wants of this key. It never gets
    /// [`Given::Pinned`].
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn with_name<R>(
        self,
        key: Key,
        named: &impl ToKey,
        f: impl FnOnce(Given<'_>) -> R,
    ) -> R {
        let table = self.table;
        let text;
        let bytes = if table.needs_name(key) || named.is_own_name() && table.labels_all() {
            named.key_bytes()
        } else if table.labels_all() {
            text = named.name();
            text.as_deref().map(str::as_bytes)
        } else if self.tells_name_of(key) {
            text = named.key_bytes().is_none().then(|| named.name()).flatten();
            let bytes = named.key_bytes().or(text.as_deref().map(str::as_bytes));
            bytes.map(|bytes| &bytes[..bytes.len().min(LONGEST_TOLD)])
        } else {
            None
        };
        f(bytes.map_or(Given::Nameless, Given::Bytes))
    }

    /// The pin that a request for this key has to carry, if any.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn name_of(self, key: Key, named: &impl ToKey) -> Option<Pin> {
        if !self.wants_names() {
            return None;
        }
        self.name_of_slow(key, named)
    }

    #[cold]
    #[inline(never)]
    fn name_of_slow(self, key: Key, named: &impl ToKey) -> Option<Pin> {
        self.with_name(key, named, |given| self.pin_given(key, given))
    }

    /// The same, for a request that the coordinator may get later.
    pub(crate) fn name_to_keep(self, key: Key, named: &impl ToKey) -> Option<Pin> {
        self.with_name(key, named, |given| match given {
            Given::Bytes(name) if !self.wants_name_of(key) => self.table.pin_to_tell(key, name),
            _ => self.pin_given(key, given),
        })
    }

    /// The pin that a request has to carry, for a name from [`with_name`](Self::with_name).
    pub(crate) fn pin_given(self, key: Key, given: Given<'_>) -> Option<Pin> {
        match given {
            Given::Bytes(name) => self.table.pin(key, Some(name)),
            Given::Nameless | Given::Pinned => self.pin_slow(key, None),
        }
    }

    /// Lets the key be routed as long as the result lives.
    #[inline]
    pub(crate) fn pin(self, key: Key, named: &impl ToKey) -> Option<Pin> {
        if !self.may_pin(named) {
            return None;
        }
        self.pin_slow(key, named.key_bytes())
    }

    #[inline(never)]
    fn pin_slow(self, key: Key, bytes: Option<&[u8]>) -> Option<Pin> {
        if !self.table.needs_name(key) {
            return None;
        }
        self.table.pin(key, bytes)
    }

    /// Pins the name for a call by token, or fails if the key needs a name and has none. Without
    /// its name, this node can't tell whether another one has the key's lease.
    #[inline]
    pub(crate) fn pin_or_refuse(
        self,
        key: Key,
        named: &impl ToKey,
    ) -> Result<Option<Pin>, NotServed> {
        let pin = self.pin(key, named);
        if pin.is_none()
            && self.wants_names()
            && named.is_key_identity()
            && self.routes().is_some_and(|routes| {
                (routes.has_ranges() || self.table.labels_all()) && !routes.serves_all_keys()
            })
        {
            self.check(key)?;
        }
        Ok(pin)
    }
}
