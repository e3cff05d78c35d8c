//! Tests of the engine that the public interface cannot reach.

#[cfg(feature = "node")]
mod epochs;
mod pauses;
mod races;
mod stress;
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
mod suspend;
mod thread_state;
mod trim;
