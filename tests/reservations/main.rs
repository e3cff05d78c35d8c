//! Managers with a reservation, under a manual clock: blocks of tokens, and an authority with a
//! term; and the reservation in a file. (Those on servers are in `tests/etcd_and_postgres`.)

mod authority;
mod blocks;
mod contest;
mod edges;
#[cfg(unix)]
mod file;
mod long_ttls;
mod resigning;
// Only there is a clock that goes on while the machine is suspended.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
mod suspend;
mod threads;
mod wakers;
