//! A field whose drop is compiled only once.

use std::mem::{self, ManuallyDrop};
use std::ops::{Deref, DerefMut};

/// A `T` that is dropped by a function call. Access to it costs nothing.
///
/// The compiler copies the drop glue of a type into each codegen unit that drops it, or that makes
/// a trait object of it. The copies leave out the fields that have this wrapper.
///
/// The drop leaves `T::default()` behind, so that value must own no memory.
#[derive(Debug, Default)]
pub(crate) struct ColdDrop<T: Default>(ManuallyDrop<T>);

impl<T: Default> Deref for ColdDrop<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T: Default> DerefMut for ColdDrop<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Default> Drop for ColdDrop<T> {
    #[inline(never)]
    fn drop(&mut self) {
        drop(mem::take(&mut *self.0));
    }
}
