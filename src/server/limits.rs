//! The limits that the system sets for this process.

use std::fs;
use std::path::Path;

/// Descriptors for the log, for other nodes and stores, for probes, and for clients that are being
/// refused.
const RESERVED_DESCRIPTORS: u64 = 128;

/// The limits of open files, of the address space and of the data segment, where there are any.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn of_process() -> [Option<u64>; 3] {
    use rustix::process::{Resource, getrlimit};
    [Resource::Nofile, Resource::As, Resource::Data].map(|resource| getrlimit(resource).current)
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn of_process() -> [Option<u64>; 3] {
    [None; 3]
}

/// The descriptors that clients may take.
pub(super) fn spare_descriptors() -> u64 {
    of_process()[0].map_or(u64::MAX, |limit| {
        limit - RESERVED_DESCRIPTORS.min(limit / 2)
    })
}

/// Half of the memory of the machine or the container, which leaves the rest to buffers and
/// recovery. Of a limit of the address space it is a quarter, since threads reserve much of that.
pub(super) fn default_memory() -> usize {
    let number = |text: &str| text.split_whitespace().next()?.parse::<u64>().ok();
    let text = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let machine = text(Path::new("/proc/meminfo"))
        .strip_prefix("MemTotal:")
        .and_then(number)
        .map(|kib| kib << 10);
    let mut limits = vec![machine];
    for line in text(Path::new("/proc/self/cgroup")).lines() {
        let (root, file, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        limits.extend(groups.map(|group| number(&text(&Path::new(root).join(group).join(file)))));
    }
    limits.extend(
        of_process()[1..]
            .iter()
            .map(|limit| limit.map(|bytes| bytes / 2)),
    );
    let smallest = limits.into_iter().flatten().min().unwrap_or(u64::MAX);
    usize::try_from(smallest / 2).unwrap_or(usize::MAX / 2)
}
