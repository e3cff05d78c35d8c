//! The limits that the permits of one key have named.

/// The number of leases with each limit. Nearly all keys have one limit, which takes no memory.
#[derive(Debug, Default)]
pub(super) struct PermitLimits {
    lowest: u32,
    /// The leases with that limit. If there is none, the key has no permits.
    count: u32,
    /// The other limits, each with its leases. The highest comes first.
    higher: Vec<(u32, u32)>,
}

impl PermitLimits {
    #[inline]
    pub(super) fn lowest(&self) -> Option<u32> {
        (self.count > 0).then_some(self.lowest)
    }

    #[inline]
    pub(super) fn add(&mut self, limit: u32) {
        if limit == self.lowest || self.count == 0 {
            self.lowest = limit;
            self.count += 1;
        } else {
            self.add_other(limit);
        }
    }

    #[cold]
    fn add_other(&mut self, limit: u32) {
        if limit < self.lowest {
            self.higher.push((self.lowest, self.count));
            (self.lowest, self.count) = (limit, 1);
            return;
        }
        match self.place_of(limit) {
            Ok(at) => self.higher[at].1 += 1,
            Err(at) => self.higher.insert(at, (limit, 1)),
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, limit: u32) {
        if limit != self.lowest {
            return self.remove_higher(limit);
        }
        self.count -= 1;
        if self.count == 0
            && let Some(next) = self.higher.pop()
        {
            (self.lowest, self.count) = next;
        }
    }

    #[cold]
    fn remove_higher(&mut self, limit: u32) {
        if let Ok(at) = self.place_of(limit) {
            self.higher[at].1 -= 1;
            if self.higher[at].1 == 0 {
                self.higher.remove(at);
            }
        }
    }

    fn place_of(&self, limit: u32) -> Result<usize, usize> {
        self.higher.binary_search_by(|own| limit.cmp(&own.0))
    }
}
