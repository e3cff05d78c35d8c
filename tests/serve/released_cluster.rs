//! The records that a released cluster left in its store.
